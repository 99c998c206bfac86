package main

import (
	"context"
	"io"
	"slices"

	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// listenerOutput is the JSON form of a listener.
type listenerOutput struct {
	Name  string         `json:"name"`
	TLS   bool           `json:"tls"`
	Nodes []listenerNode `json:"nodes"`
}

type listenerNode struct {
	Name   string `json:"name"`
	Listen string `json:"listen"`
}

// listenersOf groups the listeners of all nodes by name, in order of first appearance.
func listenersOf(nodes []nodeOutput) []listenerOutput {
	all := []listenerOutput{}
	for _, n := range nodes {
		if n.State == "left" {
			continue
		}
		for _, l := range n.Listeners {
			at := slices.IndexFunc(all, func(known listenerOutput) bool { return known.Name == l.Name })
			if at < 0 {
				at = len(all)
				all = append(all, listenerOutput{Name: l.Name, TLS: l.TLS})
			}
			all[at].Nodes = append(all[at].Nodes, listenerNode{n.Name, l.Listen})
		}
	}
	return all
}

// rows returns one row per address, since most nodes share the same address.
func (l listenerOutput) rows(wide bool) (rows [][]string) {
	var addresses []string
	nodes := make(map[string][]string)
	for _, n := range l.Nodes {
		if nodes[n.Listen] == nil {
			addresses = append(addresses, n.Listen)
		}
		nodes[n.Listen] = append(nodes[n.Listen], n.Name)
	}
	for _, address := range addresses {
		rows = append(rows, []string{l.Name, yesNo(l.TLS), address, joinList(nodes[address], wide)})
	}
	return rows
}

func getListeners(ctx context.Context, f format, c *client, names []string) (view, error) {
	m, err := c.GetStatus(ctx, &operatorv1.GetStatusRequest{})
	if err != nil {
		return view{}, rpcError(err)
	}
	listeners, err := selectByName("listener", listenersOf(statusOf(m).Nodes), names, func(l listenerOutput, name string) bool { return l.Name == name })
	if err != nil {
		return view{}, err
	}
	v := view{value: map[string]any{"listeners": listeners}}
	var rows [][]string
	for _, l := range listeners {
		v.names = append(v.names, l.Name)
		rows = append(rows, l.rows(f.wide())...)
	}
	v.text = func(out io.Writer) error { return table(out, []string{"NAME", "TLS", "LISTEN", "NODES"}, rows) }
	return v, nil
}
