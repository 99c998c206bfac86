package certs

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/pyserve/pyserve/control/nodes/fleet"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

func TestPublicAddresses(t *testing.T) {
	for _, c := range []struct {
		status *fleetv1.Status
		host   string
		want   string
	}{
		{&fleetv1.Status{Listen: "192.0.2.1:443"}, "10.0.0.1", "192.0.2.1"},
		{&fleetv1.Status{Listen: "[::]:443"}, "10.0.0.1", "10.0.0.1"},
		{&fleetv1.Status{Listen: "0.0.0.0:443"}, "::ffff:10.0.0.1", "10.0.0.1"},
		{&fleetv1.Status{Listen: "127.0.0.1:443"}, "10.0.0.1", ""},
		{&fleetv1.Status{Listen: "[::]:443"}, "127.0.0.1", ""},
		{&fleetv1.Status{Listen: "[::]:443"}, "", ""},
		{&fleetv1.Status{Listen: "[::]:443"}, "node.internal", ""},
		{&fleetv1.Status{Listen: "[::]:443", PublicAddresses: []string{"127.0.0.1", "x", "0.0.0.0", "2001:db8::1"}},
			"10.0.0.1", "127.0.0.1, 2001:db8::1"},
	} {
		if got := joinAddresses(publicAddresses(fleet.Node{Status: c.status, Host: c.host})); got != c.want {
			t.Errorf("%v from %s: %s, want %s", c.status, c.host, got, c.want)
		}
	}
}

func TestServingAddresses(t *testing.T) {
	now := time.Now()
	node := func(i int, change func(*fleet.Node)) fleet.Node {
		n := fleet.Node{
			Name: fmt.Sprintf("n%d", i), Connected: true, Since: now.Add(-time.Hour), Applied: &fleetv1.Release{},
			Status: &fleetv1.Status{Listen: fmt.Sprintf("192.0.2.%d:443", i)},
		}
		if change != nil {
			change(&n)
		}
		return n
	}
	gone := func(ago time.Duration) func(*fleet.Node) {
		return func(n *fleet.Node) { n.Connected, n.Since = false, now.Add(-ago) }
	}
	for name, c := range map[string]struct {
		nodes    []fleet.Node
		gossip   map[string]string
		want     string
		complete bool
	}{
		"one of two has just died": {[]fleet.Node{node(1, nil), node(2, gone(0))}, nil, "192.0.2.1", true},
		"two of three have just died": {[]fleet.Node{node(1, nil), node(2, gone(0)), node(3, gone(time.Second))},
			nil, "192.0.2.1, 192.0.2.2, 192.0.2.3", true},
		"two of three are dead": {[]fleet.Node{node(1, nil), node(2, gone(time.Minute)), node(3, gone(time.Minute))},
			nil, "192.0.2.1", true},
		"all are dead":                {[]fleet.Node{node(1, gone(0)), node(2, gone(0))}, nil, "", true},
		"silent, but in gossip":       {[]fleet.Node{node(9, nil)}, map[string]string{"n9": "alive"}, "192.0.2.9", true},
		"silent and not in gossip":    {[]fleet.Node{node(1, nil), node(9, nil)}, map[string]string{"n9": "dead"}, "192.0.2.1", true},
		"not seen since the election": {[]fleet.Node{node(1, nil), {Name: "n2"}}, map[string]string{"n2": "alive"}, "192.0.2.1", false},
		"has left, but is in gossip": {[]fleet.Node{node(1, nil),
			node(2, func(n *fleet.Node) { n.Connected, n.Left = false, true })}, map[string]string{"n2": "alive"},
			"192.0.2.1", true},
		"without a configuration": {[]fleet.Node{node(1, nil), node(2, func(n *fleet.Node) { n.Applied = nil })},
			nil, "192.0.2.1", true},
	} {
		got, complete := servingAddresses(c.nodes, c.gossip, func(name string) bool { return name == "n9" }, now)
		if joinAddresses(got) != c.want || complete != c.complete {
			t.Errorf("%s: %s, complete: %v; want %s", name, joinAddresses(got), complete, c.want)
		}
	}
}

func TestSharedSourceAddressIsNotPublished(t *testing.T) {
	for name, test := range map[string]struct {
		sources, gossip []string
		want            string
	}{
		"own addresses":            {[]string{"10.0.0.1", "10.0.0.2"}, []string{"10.9.0.1", "10.9.0.2"}, "10.0.0.1, 10.0.0.2"},
		"a load balancer":          {[]string{"10.0.0.9", "10.0.0.9"}, []string{"10.0.0.1", "10.0.0.2"}, "10.0.0.1, 10.0.0.2"},
		"a NAT gateway":            {[]string{"192.0.2.9", "192.0.2.9"}, []string{"10.0.0.1", "10.0.0.2"}, ""},
		"the control nodes' proxy": {[]string{"10.0.0.100"}, []string{"10.0.0.1"}, "10.0.0.1"},
		"a control node's machine": {[]string{"10.0.0.100"}, []string{""}, "10.0.0.100"},
		"one machine":              {[]string{"192.0.2.1", "192.0.2.1"}, []string{"192.0.2.1", "127.0.0.1"}, "192.0.2.1, 192.0.2.1"},
	} {
		var nodes []fleet.Node
		for i, source := range test.sources {
			status := &fleetv1.Status{Listen: "[::]:443", GossipAddress: test.gossip[i] + ":7946"}
			nodes = append(nodes, fleet.Node{Connected: true, Host: source, Status: status})
		}

		var published []netip.Addr
		for _, n := range correctHosts(nodes, []string{"10.0.0.100:7400"}) {
			published = append(published, publicAddresses(n)...)
		}
		if got := joinAddresses(published); got != test.want {
			t.Errorf("%s: published %q, want %q", name, got, test.want)
		}
	}
}
