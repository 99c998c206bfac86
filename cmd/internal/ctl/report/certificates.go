package report

import (
	"context"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// Certificate is the JSON form of a certificate that clients get.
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
			row := Certificate{output.OrEmpty(c.GetNames()), c.GetIssuer(), c.GetSerial(), "", c.GetSource(), c.GetState(), c.GetReason(), output.OrEmpty(c.GetNodes())}
			if c.GetExpires() != nil {
				row.Expires = c.GetExpires().AsTime().Format(time.RFC3339)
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
	if err != nil {
		return output.View{}, err
	}
	if all == nil {
		all = []Certificate{}
	}
	v := output.View{Value: map[string]any{"certificates": all}}
	head, wide := []string{"NAMES", "ISSUER", "EXPIRES", "SOURCE", "STATE", "NODES", "REASON"}, f.Wide()
	if wide {
		head = append(head, "SERIAL")
	}
	var rows [][]string
	for _, c := range all {
		v.Names = append(v.Names, strings.Join(c.Names, ","))
		date, _, _ := strings.Cut(c.Expires, "T")
		nodes := strconv.Itoa(len(c.Nodes))
		if wide {
			date, nodes = c.Expires, strings.Join(c.Nodes, ",")
		}
		row := []string{output.JoinList(c.Names, wide), c.Issuer, date, c.Source, c.State, nodes, c.Reason}
		if wide {
			row = append(row, c.Serial)
		}
		rows = append(rows, row)
	}
	v.Table = func(out io.Writer) error { return output.Table(out, head, rows) }
	return v, nil
}
