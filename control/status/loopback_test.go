package status

import (
	"strings"
	"testing"

	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/store"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func TestLoopbackGossipBetweenMachinesIsNoted(t *testing.T) {
	controls := []store.Server{{Name: "c1", Endpoint: "10.0.0.1:7400", GossipAddress: "127.0.0.1:7402"}}
	for name, tt := range map[string]struct {
		hosts, gossip string
		nodes         string // with a note
		control       bool
	}{
		"one node":                    {"10.0.0.2", "127.0.0.1", "", false},
		"two nodes beside control":    {"10.0.0.1 10.0.0.1", "127.0.0.1", "", false},
		"two nodes on one machine":    {"10.0.0.2 10.0.0.2", "127.0.0.1", "", true},
		"two machines":                {"10.0.0.2 10.0.0.3", "127.0.0.1", "ab", true},
		"two machines over IPv6":      {"fd00::2 fd00::3", "[::1]", "ab", true},
		"two machines that are right": {"10.0.0.2 10.0.0.3", "10.0.0.2", "", true},
	} {
		t.Run(name, func(t *testing.T) {
			m, nodes := &operatorv1.GetStatusResponse{}, []fleet.Node{}
			for i, host := range strings.Fields(tt.hosts) {
				name := string(rune('a' + i))
				nodes = append(nodes, fleet.Node{
					Name: name, Connected: true, Host: host, Status: &fleetv1.Status{GossipAddress: tt.gossip + ":7946"},
				})
				m.Nodes = append(m.Nodes, &operatorv1.NodeStatus{Name: name, Note: notInGossip})
			}
			noteLoopbackGossip(m, nodes, controls)
			noted := ""
			for _, row := range m.GetNodes() {
				if strings.Contains(row.GetNote(), "--gossip HOST:PORT") {
					noted += row.GetName()
				}
			}
			if noted != tt.nodes || len(m.GetNotes()) > 0 != tt.control {
				t.Errorf("notes for nodes %q, for control %q", noted, m.GetNotes())
			}
		})
	}
}
