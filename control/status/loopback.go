package status

import (
	"fmt"
	"net"
	"slices"

	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/store"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// noteLoopbackGossip warns if nodes or control nodes in a multi-machine cluster gossip on a loopback address,
// which is the default. A single node does not need gossip.
func noteLoopbackGossip(m *operatorv1.GetStatusResponse, nodes []fleet.Node, controls []store.Server) {
	nodes = slices.DeleteFunc(slices.Clone(nodes), func(n fleet.Node) bool { return !n.Connected || n.Host == "" })
	if len(nodes) < 2 && len(controls) < 2 {
		return
	}
	nodeHosts, hosts := map[string]bool{}, map[string]bool{}
	for _, n := range nodes {
		nodeHosts[n.Host], hosts[n.Host] = true, true
	}
	for _, c := range controls {
		host, _, _ := net.SplitHostPort(c.Endpoint)
		hosts[host] = true
	}
	const advice = "gossip address %s is unreachable from other machines; set --gossip HOST:PORT"
	for _, n := range nodes {
		address := n.Status.GetGossipAddress()
		i := slices.IndexFunc(m.GetNodes(), func(row *operatorv1.NodeStatus) bool { return row.GetName() == n.Name })
		if len(nodeHosts) < 2 || i < 0 || !isLoopback(address) {
			continue
		}
		row := m.GetNodes()[i]
		if row.GetNote() == notInGossip {
			row.Note = ""
		}
		row.Note = joinNotes(row.GetNote(), fmt.Sprintf(advice, address))
	}
	for _, c := range controls {
		if len(hosts) > 1 && isLoopback(c.GossipAddress) {
			m.Notes = append(m.Notes, "control node "+c.Name+": "+fmt.Sprintf(advice, c.GossipAddress))
		}
	}
}

func isLoopback(address string) bool {
	host, _, err := net.SplitHostPort(address)
	return err == nil && (host == "localhost" || net.ParseIP(host).IsLoopback())
}
