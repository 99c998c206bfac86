package control

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/control/certs/dnsrecords"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// zone is a DNS server that has only addresses.
type zone struct {
	mu      sync.Mutex
	records map[string]string // addresses by name and type
	fail    error
	changes int
}

func (z *zone) Present(context.Context, string, string) error { return errors.New("unexpected") }
func (z *zone) Cleanup(context.Context, string, string) error { return errors.New("unexpected") }

func (z *zone) Replace(_ context.Context, name string, family dnsrecords.Family, next dnsrecords.Set, earlier ...[]netip.Addr) error {
	z.mu.Lock()
	defer z.mu.Unlock()
	if z.fail != nil {
		return z.fail
	}
	key := name + " " + string(family)
	current := z.records[key]
	isCurrent := func(set []netip.Addr) bool { return joinAddresses(set) == current }
	if current != "" && !isCurrent(next.Addresses) && !slices.ContainsFunc(earlier, isCurrent) {
		return &dnsrecords.TakenError{Name: name, Records: []string{current}}
	}
	z.records[key] = joinAddresses(next.Addresses)
	z.changes++
	return nil
}

func (z *zone) set(change func()) {
	z.mu.Lock()
	defer z.mu.Unlock()
	change()
}

func (z *zone) get(key string) string {
	z.mu.Lock()
	defer z.mu.Unlock()
	return z.records[key]
}

func dnsDocument(names string) Document {
	return Document{Data: []byte("server:\n  dns: {names: [" + names + "], hook: true}\n  reverse_proxy:\n    - {path: /}\n")}
}

// withZone returns the keeper of the records of a new zone. The control's own has no program for hook: true, and changes nothing.
func withZone(c *Control) (*nodeRecords, *zone) {
	z, own := &zone{records: map[string]string{}}, c.nodeRecords
	return &nodeRecords{
		store: own.store, fleet: own.fleet, presence: own.presence, members: own.members, journal: own.journal, logger: own.logger, now: own.now,
		provider: func(*resourcev1.DnsProvider) (dnsrecords.Provider, error) { return z, nil },
	}, z
}

func TestRecordsFollowTheNodes(t *testing.T) {
	var now clock
	var gossip sync.Map // the state of each node
	gossip.Store("n1", "alive")
	gossip.Store("n2", "alive")
	o := optionsFor(t.TempDir())
	o.Now = now.now
	o.Members = func() (members []Member) {
		for name, state := range gossip.Range {
			members = append(members, Member{Name: name.(string), State: state.(string)})
		}
		return members
	}
	c := start(t, o)
	r, z := withZone(c)
	n1, n2 := &fleettest.Node{Name: "n1"}, &fleettest.Node{Name: "n2"}
	join(t, c, n1, n2)
	mustApply(t, c, dnsDocument("www.example.com, taken.example.com"))
	z.records["taken.example.com A"] = "192.0.2.99"

	report := func(n *fleettest.Node, m *fleetv1.Status) {
		t.Helper()
		m.Applied = n.Applied()
		sent := proto.CloneOf(m) // the fleet takes m over
		n.Send(fleettest.Status(m))
		fleettest.Eventually(t, "the report of "+n.Name, func() bool {
			node, _ := c.fleet.Node(n.Name)
			return node.Status.GetDraining() == sent.GetDraining() && slices.Equal(node.Status.GetPublicAddresses(), sent.GetPublicAddresses())
		})
	}
	expect := func(when, v4, v6 string) {
		t.Helper()
		r.update(t.Context())
		if a, b := z.get("www.example.com A"), z.get("www.example.com AAAA"); a != v4 || b != v6 {
			t.Errorf("%s: A %q, AAAA %q; want %q and %q", when, a, b, v4, v6)
		}
	}
	report(n1, &fleetv1.Status{PublicAddresses: []string{"192.0.2.1", "2001:db8::1"}})
	report(n2, &fleetv1.Status{PublicAddresses: []string{"192.0.2.2"}})
	expect("nodes may still reconnect", "", "")
	if r.Published("www.example.com") || !r.Published("other.example.com") {
		t.Error("only names of server.dns wait for their records")
	}
	now.advance(time.Minute)
	expect("both nodes serve", "192.0.2.1, 192.0.2.2", "2001:db8::1")
	if got := z.get("taken.example.com A"); got != "192.0.2.99" {
		t.Errorf("somebody else's record was replaced by %s", got)
	}
	if !r.Published("www.example.com") || r.Published("taken.example.com") {
		t.Error("a name counts as published if its records are right")
	}
	if problem := r.Problem(); !strings.Contains(problem, "taken.example.com has records that PyServe did not create") {
		t.Errorf("the problem is %q", problem)
	}

	report(n1, &fleetv1.Status{PublicAddresses: []string{"192.0.2.1", "2001:db8::1"}, Draining: true})
	expect("n1 drains", "192.0.2.2", "")
	report(n1, &fleetv1.Status{PublicAddresses: []string{"192.0.2.1", "2001:db8::1"}})
	expect("n1 is back", "192.0.2.1, 192.0.2.2", "2001:db8::1")

	before := z.changes
	expect("nothing has changed", "192.0.2.1, 192.0.2.2", "2001:db8::1")
	if z.changes != before {
		t.Error("records were set again")
	}

	// The next leader has no memory of its own, and this one stopped in the middle of an update.
	stored := c.store.Entry("dns/www.example.com/A")
	if _, err := r.remember(t.Context(), "dns/www.example.com/A", stored, [][]netip.Addr{{netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2")}, {netip.MustParseAddr("192.0.2.7")}}); err != nil {
		t.Fatal(err)
	}
	z.records["www.example.com A"] = "192.0.2.7"
	r.records = nil
	expect("after an interrupted update", "192.0.2.1, 192.0.2.2", "2001:db8::1")

	if err := n1.Close(); !errors.Is(err, fleettest.ErrBroken) {
		t.Error(err)
	}
	expect("n1 has lost control and still serves", "192.0.2.1, 192.0.2.2", "2001:db8::1")
	gossip.Store("n1", "dead")
	expect("n1 is dead", "192.0.2.2", "")

	z.set(func() { z.fail = errors.New("server failure") })
	gossip.Store("n1", "alive")
	expect("the server fails", "192.0.2.2", "")
	if r.Problem() == "" {
		t.Error("the failure is not reported")
	}
	z.set(func() { z.fail = nil })
	expect("right after the failure", "192.0.2.2", "")
	now.advance(time.Minute)
	expect("a minute after the failure", "192.0.2.1, 192.0.2.2", "2001:db8::1")

	gossip.Store("n1", "dead")
	gossip.Store("n2", "dead")
	if err := n2.Close(); !errors.Is(err, fleettest.ErrBroken) {
		t.Error(err)
	}
	expect("all are gone", "192.0.2.1, 192.0.2.2", "2001:db8::1")
}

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
		{&fleetv1.Status{Listen: "[::]:443", PublicAddresses: []string{"127.0.0.1", "x", "0.0.0.0", "2001:db8::1"}}, "10.0.0.1", "127.0.0.1, 2001:db8::1"},
	} {
		if got := joinAddresses(publicAddresses(fleet.Node{Status: c.status, Host: c.host})); got != c.want {
			t.Errorf("%v from %s: %s, want %s", c.status, c.host, got, c.want)
		}
	}
}

func TestServingAddresses(t *testing.T) {
	now := time.Now()
	node := func(i int, change func(*fleet.Node)) fleet.Node {
		n := fleet.Node{Name: fmt.Sprintf("n%d", i), Connected: true, Since: now.Add(-time.Hour), Applied: &fleetv1.Release{}, Status: &fleetv1.Status{Listen: fmt.Sprintf("192.0.2.%d:443", i)}}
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
		"one of two has just died":    {[]fleet.Node{node(1, nil), node(2, gone(0))}, nil, "192.0.2.1", true},
		"two of three have just died": {[]fleet.Node{node(1, nil), node(2, gone(0)), node(3, gone(time.Second))}, nil, "192.0.2.1, 192.0.2.2, 192.0.2.3", true},
		"two of three are dead":       {[]fleet.Node{node(1, nil), node(2, gone(time.Minute)), node(3, gone(time.Minute))}, nil, "192.0.2.1", true},
		"all are dead":                {[]fleet.Node{node(1, gone(0)), node(2, gone(0))}, nil, "", true},
		"silent, but in gossip":       {[]fleet.Node{node(9, nil)}, map[string]string{"n9": "alive"}, "192.0.2.9", true},
		"silent and not in gossip":    {[]fleet.Node{node(1, nil), node(9, nil)}, map[string]string{"n9": "dead"}, "192.0.2.1", true},
		"not seen since the election": {[]fleet.Node{node(1, nil), {Name: "n2"}}, map[string]string{"n2": "alive"}, "192.0.2.1", false},
		"has left, but is in gossip":  {[]fleet.Node{node(1, nil), node(2, func(n *fleet.Node) { n.Connected, n.Left = false, true })}, map[string]string{"n2": "alive"}, "192.0.2.1", true},
		"without a configuration":     {[]fleet.Node{node(1, nil), node(2, func(n *fleet.Node) { n.Applied = nil })}, nil, "192.0.2.1", true},
	} {
		got, complete := servingAddresses(c.nodes, c.gossip, func(name string) bool { return name == "n9" }, now)
		if joinAddresses(got) != c.want || complete != c.complete {
			t.Errorf("%s: %s, complete: %v; want %s", name, joinAddresses(got), complete, c.want)
		}
	}
}
