package main

import (
	"context"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// certificateOutput is the JSON form of a certificate that clients get.
type certificateOutput struct {
	Names   []string `json:"names"`
	Issuer  string   `json:"issuer"`
	Serial  string   `json:"serial"`
	Expires string   `json:"expires"`
	Source  string   `json:"source"`
	State   string   `json:"state"`
	Reason  string   `json:"reason"`
	Nodes   []string `json:"nodes"`
}

func listCertificates(ctx context.Context, c *client) (all []certificateOutput, err error) {
	stream, err := c.ListCertificates(ctx, &operatorv1.ListCertificatesRequest{})
	return all, receiveAll(stream, err, func(m *operatorv1.ListCertificatesResponse) {
		for _, c := range m.GetCertificates() {
			row := certificateOutput{orEmpty(c.GetNames()), c.GetIssuer(), c.GetSerial(), "", c.GetSource(), c.GetState(), c.GetReason(), orEmpty(c.GetNodes())}
			if c.GetExpires() != nil {
				row.Expires = c.GetExpires().AsTime().Format(time.RFC3339)
			}
			all = append(all, row)
		}
	})
}

// certificateNames returns the host names for completion.
func certificateNames(ctx context.Context, c *client) (names []string, err error) {
	all, err := listCertificates(ctx, c)
	for _, c := range all {
		names = append(names, c.Names...)
	}
	slices.Sort(names)
	return slices.Compact(names), err
}

func getCertificates(ctx context.Context, f format, c *client, names []string) (view, error) {
	all, err := listCertificates(ctx, c)
	if err != nil {
		return view{}, err
	}
	all, err = selectByName("certificate", all, names, func(c certificateOutput, name string) bool {
		return slices.Contains(c.Names, strings.ToLower(name)) || c.Serial == name
	})
	if err != nil {
		return view{}, err
	}
	if all == nil {
		all = []certificateOutput{}
	}
	v := view{value: map[string]any{"certificates": all}}
	head, wide := []string{"NAMES", "ISSUER", "EXPIRES", "SOURCE", "STATE", "NODES", "REASON"}, f.wide()
	if wide {
		head = append(head, "SERIAL")
	}
	var rows [][]string
	for _, c := range all {
		v.names = append(v.names, strings.Join(c.Names, ","))
		date, _, _ := strings.Cut(c.Expires, "T")
		nodes := strconv.Itoa(len(c.Nodes))
		if wide {
			date, nodes = c.Expires, strings.Join(c.Nodes, ",")
		}
		row := []string{joinList(c.Names, wide), c.Issuer, date, c.Source, c.State, nodes, c.Reason}
		if wide {
			row = append(row, c.Serial)
		}
		rows = append(rows, row)
	}
	v.text = func(out io.Writer) error { return table(out, head, rows) }
	return v, nil
}
