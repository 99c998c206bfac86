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

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control/certs"
	"github.com/pyserve/pyserve/control/certs/dnsrecords"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// zone is an in-memory DNS provider for address records.
type zone struct {
	mu      sync.Mutex
	records map[string]string // addresses by name and type
	fail    error
	changes int
	emptied bool // www.example.com has had no record after a change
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
		return &dnsrecords.ForeignRecordError{Name: name, Records: []string{current}}
	}
	z.records[key] = joinAddresses(next.Addresses)
	z.changes++
	z.emptied = z.emptied || z.records["www.example.com A"]+z.records["www.example.com AAAA"] == ""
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

// newPublisher returns a publisher for z. The control node's own publisher has no hook and changes nothing.
func newPublisher(c *Control, z *zone) *certs.DNSPublisher {
	o := c.certsOptions()
	o.DNSHook = z
	return certs.NewDNSPublisher(o)
}

func joinAddresses(addresses []netip.Addr) string {
	return strings.ReplaceAll(strings.Trim(fmt.Sprint(addresses), "[]"), " ", ", ")
}

func TestRecordsFollowTheNodes(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		now := newClock()
		var gossip sync.Map // the state of each node
		gossip.Store("n1", "alive")
		gossip.Store("n2", "alive")
		o := optionsFor(t.TempDir())
		o.Now = now.Now
		o.Members = func() (members []Member) {
			for name, state := range gossip.Range {
				members = append(members, Member{Name: name.(string), State: state.(string)})
			}
			return members
		}
		c := start(t, o)
		z := &zone{records: map[string]string{}}
		r := newPublisher(c, z)
		// The nodes send only the test's reports.
		n1, n2 := &fleettest.Node{Name: "n1", IgnoreIssued: true}, &fleettest.Node{Name: "n2", IgnoreIssued: true}
		join(t, c, n1, n2)
		mustApply(t, c, dnsDocument("www.example.com, taken.example.com"))
		z.records["taken.example.com A"] = "192.0.2.99"

		report := func(n *fleettest.Node, m *fleetv1.Status) {
			t.Helper()
			m.Applied = n.Applied()
			sent := proto.CloneOf(m) // the fleet takes ownership of m
			n.Send(fleettest.Status(m))
			testenv.Eventually(t, "the report of "+n.Name, func() bool {
				node, _ := c.fleet.Node(n.Name)
				return node.Status.GetDraining() == sent.GetDraining() &&
					slices.Equal(node.Status.GetPublicAddresses(), sent.GetPublicAddresses())
			})
		}
		expect := func(when, v4, v6 string) {
			t.Helper()
			r.Update(t.Context())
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
		z.emptied = false
		report(n2, &fleetv1.Status{PublicAddresses: []string{"2001:db8::2"}})
		expect("n2 moves to IPv6", "", "2001:db8::2")
		if z.emptied {
			t.Error("the old record was removed before the new one was added")
		}
		report(n2, &fleetv1.Status{PublicAddresses: []string{"192.0.2.2"}})
		report(n1, &fleetv1.Status{PublicAddresses: []string{"192.0.2.1", "2001:db8::1"}})
		expect("n1 is back", "192.0.2.1, 192.0.2.2", "2001:db8::1")

		before := z.changes
		expect("nothing has changed", "192.0.2.1, 192.0.2.2", "2001:db8::1")
		if z.changes != before {
			t.Error("records were set again")
		}

		// A new leader takes over in the middle of an update.
		interrupted, err := proto.Marshal(&storev1.PublishedAddresses{Sets: []*storev1.AddressSet{
			{Addresses: []string{"192.0.2.1", "192.0.2.2"}}, {Addresses: []string{"192.0.2.7"}},
		}})
		if err != nil {
			t.Fatal(err)
		}
		putEntry(t, c, "dns/www.example.com/A", string(interrupted))
		z.records["www.example.com A"] = "192.0.2.7"
		r = newPublisher(c, z)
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
	})
}
