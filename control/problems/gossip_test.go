package problems

import (
	"fmt"
	"testing"

	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func TestGossipNamesTheMemberThatMostCannotReach(t *testing.T) {
	for name, test := range map[string]struct {
		unreachable map[string][]string
		deadForC1   bool
		want        []string
	}{
		"one node's ports are blocked": {
			unreachable: map[string][]string{"n1": {"n3:1"}, "n2": {"n3:1"}, "n3": {"n1:1", "n2:1"}},
			want:        []string{"gossip n3"},
		},
		"no node reaches another": {
			unreachable: map[string][]string{"n1": {"n2:1", "n3:1"}, "n2": {"n1:1", "n3:1"}, "n3": {"n1:1", "n2:1"}},
			want:        []string{"gossip n1", "gossip n2"},
		},
		"the leader's ports are blocked": {
			unreachable: map[string][]string{"n1": {"c1:1"}, "n2": {"c1:1"}, "n3": {"c1:1"}},
			deadForC1:   true,
			want:        []string{"gossip c1"},
		},
		"the address is not a connected member's": {
			unreachable: map[string][]string{"n1": {"gone:1"}},
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSimulation(t)
			s.Controls = []*operatorv1.ControlSummary{{Name: "c1", Role: "leader", Reachable: true}}
			s.ControlGossip = map[string]string{"c1": "c1:1"}
			s.Status.Nodes = nil
			for i := range 3 {
				n := &operatorv1.NodeStatus{Name: fmt.Sprint("n", i+1), State: "ready", Gossip: "alive"}
				if n.GossipAddress = n.Name + ":1"; test.deadForC1 {
					n.Gossip = "dead"
				}
				s.Status.Nodes = append(s.Status.Nodes, n)
			}

			s.Unreachable = test.unreachable
			s.run(20)
			s.want()
			s.run(1)
			s.want(test.want...)
		})
	}
}
