package report

import (
	"context"
	"slices"
	"strconv"
	"strings"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// Certificate is the JSON form of a certificate served to clients.
type Certificate struct {
	Names   []string `json:"names"`
	Issuer  string   `json:"issuer"`
	Serial  string   `json:"serial"`
	Expires string   `json:"expires"`
	Source  string   `json:"source"`
	State   string   `json:"state"`
	Reason  string   `json:"reason"`
	Nodes   []string `json:"nodes"`
}

func ListCertificates(ctx context.Context, c *client.Conn) (all []Certificate, err error) {
	stream, err := c.ListCertificates(ctx, &operatorv1.ListCertificatesRequest{})
	return all, client.ReceiveAll(stream, err, func(m *operatorv1.ListCertificatesResponse) {
		for _, c := range m.GetCertificates() {
			row := Certificate{
				output.OrEmpty(c.GetNames()), c.GetIssuer(), c.GetSerial(), output.RFC3339(c.GetExpires()),
				c.GetSource(), c.GetState(), c.GetReason(), output.OrEmpty(c.GetNodes()),
			}
			all = append(all, row)
		}
	})
}

func GetCertificates(ctx context.Context, f output.Format, c *client.Conn, names []string) (output.View, error) {
	all, err := ListCertificates(ctx, c)
	if err != nil {
		return output.View{}, err
	}
	all, err = selectByName("certificate", all, names, func(c Certificate, name string) bool {
		return slices.Contains(c.Names, strings.ToLower(name)) || c.Serial == name
	})
	head := "NAMES ISSUER EXPIRES SOURCE STATE NODES REASON" + f.IfWide(" SERIAL", "")
	name := func(c Certificate) string { return strings.Join(c.Names, ",") }
	return output.List("certificates", append([]Certificate{}, all...), name, head, func(c Certificate) []string {
		date, _, _ := strings.Cut(c.Expires, "T")
		return []string{
			output.JoinList(c.Names, f.Wide()), c.Issuer, f.IfWide(c.Expires, date), c.Source, c.State,
			f.IfWide(strings.Join(c.Nodes, ","), strconv.Itoa(len(c.Nodes))), c.Reason, c.Serial,
		}
	}), err
}
