package catalog

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"testing"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

func TestContainersMustBeOnTheNodesHost(t *testing.T) {
	lookup := func(string) []netip.Addr {
		return []netip.Addr{netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("127.0.1.1")}
	}
	for _, c := range []struct{ host, address, want string }{
		{"10.0.0.1", ":80", "10.0.0.1:80"},
		{"10.0.0.1", "10.0.0.1:80", "10.0.0.1:80"},
		{"2001:db8::1", ":80", "[2001:db8::1]:80"},
		{"control.internal", ":80", "control.internal:80"},
		{"localhost", "127.0.0.2:80", "127.0.0.2:80"},
		{"10.0.0.1", "10.0.0.2:80", ""},
		{"10.0.0.1", "127.0.0.1:80", ""},
		{"10.0.0.1", "other.internal:80", ""},
		{"control.internal", "other.internal:80", ""},
		{"127.0.0.1", "172.17.0.2:80", ""},
		{"control.internal", "10.0.0.1:80", "10.0.0.1:80"},
		{"control.internal", "10.0.0.2:80", ""},
		{"control.internal", "127.0.1.1:80", ""},
		{"10.0.0.1", ":0", ""},
		{"", ":80", ""},
	} {
		if got, err := containerAddress(c.host, &fleetv1.Container{Service: "api", Address: c.address}, lookup); got != c.want {
			t.Errorf("%q on %q: got %q, %v, want %q", c.address, c.host, got, err, c.want)
		}
	}
}

func TestContainersOfAbsentNodes(t *testing.T) {
	nodes := []fleet.Node{{Name: "cut off"}, {Name: "restarting", Left: true}, {Name: "retired", Left: true}}
	_, kept := containers(dockerHosts(nodes, func(n fleet.Node) bool { return n.Name != "restarting" }), nil)
	if len(kept) != 2 || kept["retired"] {
		t.Errorf("containers are kept for %v, want all but the retired node", kept)
	}
}

func TestLargestListFitsInAnEntry(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	list := &storev1.MemberList{}
	for range model.MaxEndpoints { // IPv6 addresses with a random interface ID compress worst
		id := random.Uint64()
		address := fmt.Sprintf("[2001:db8:0:%x:%x:%x:%x:%x]:8080", random.IntN(256), id>>48, id>>32&0xffff, id>>16&0xffff,
			id&0xffff)
		list.Members = append(list.Members, &storev1.Member{Address: address})
	}
	value, err := encode(list)
	if err != nil {
		t.Fatal(err)
	}
	if got, err := decode(value); err != nil || len(got.GetMembers()) != model.MaxEndpoints {
		t.Errorf("decoded %d members, %v, want %d", len(got.GetMembers()), err, model.MaxEndpoints)
	}
	list.Members = append(list.Members, &storev1.Member{})
	if _, err := encode(list); !errors.Is(err, ErrLimit) {
		t.Errorf("one more member: got %v, want %v", err, ErrLimit)
	}
}
