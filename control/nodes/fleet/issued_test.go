package fleet

import (
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/pyserve/pyserve/control/nodes/fleettest"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// entriesOf builds a store's entries. removed is the change number of the last removal, and removals is the
// removal count. Each entry is "key=value@change".
func entriesOf(epoch, removed, removals uint64, all ...string) Issued {
	out := Issued{Epoch: epoch, Removed: removed, Removals: removals}
	for _, text := range all {
		var e IssuedEntry
		var value string
		if _, err := fmt.Sscanf(strings.NewReplacer("=", " ", "@", " ").Replace(text), "%s %s %d", &e.Key, &value, &e.Changed); err != nil {
			panic(err)
		}
		e.Value = []byte(value)
		out.Entries = append(out.Entries, e)
	}
	return out
}

func checkIssued(t *testing.T, n *fleettest.Node, want ...string) {
	t.Helper()
	synctest.Wait()
	var got []string
	for key, value := range n.Issued() {
		got = append(got, key+"="+value)
	}
	if slices.Sort(got); !slices.Equal(got, want) {
		t.Errorf("%s has %v, want %v", n.Name, got, want)
	}
}

func helloWith(name string, issued *fleetv1.IssuedVersion) *fleetv1.FromNode {
	m := fleettest.Hello(name, nil)
	m.GetHello().Issued = issued
	return m
}

// openWith connects a node with the given issued version and receives its Welcome.
func openWith(f *Fleet, name string, issued *fleetv1.IssuedVersion) *fleettest.Conn {
	c := fleettest.Open(f.server(name))
	c.Send(helloWith(name, issued))
	c.Receive()
	return c
}

func TestNodesReceiveWhatTheyLack(t *testing.T) {
	withFleet(t, Options{}, func(t *testing.T, f *Fleet) {
		f.SetIssued(entriesOf(1, 0, 0, "certificate/a=one@2", "challenge/a=x@4"))
		n := &fleettest.Node{Name: "n"}
		connect(f, n)
		checkIssued(t, n, "certificate/a=one", "challenge/a=x")
		f.SetIssued(entriesOf(1, 7, 1, "certificate/a=two@5", "certificate/b=one@6"))
		checkIssued(t, n, "certificate/a=two", "certificate/b=one")
		n.Close()
		f.SetIssued(entriesOf(1, 9, 2, "certificate/b=one@6", "certificate/c=one@8"))
		connect(f, n)
		defer n.Close()
		checkIssued(t, n, "certificate/b=one", "certificate/c=one")
		f.SetIssued(entriesOf(1, 11, 4)) // the last one is gone
		checkIssued(t, n)
	})
}

func TestOnlyChangesAreSent(t *testing.T) {
	withFleet(t, Options{}, func(t *testing.T, f *Fleet) {
		f.SetIssued(entriesOf(7, 3, 1, "certificate/a=one@2", "certificate/b=one@4"))
		for name, test := range map[string]struct {
			has  *fleetv1.IssuedVersion
			want string
		}{
			"a new node": {&fleetv1.IssuedVersion{}, "stored certificate/a certificate/b; complete"},
			"one that was away for long": {&fleetv1.IssuedVersion{Epoch: 7, Number: 2},
				"stored certificate/b; kept certificate/a; complete"},
			"one of a replaced store":   {&fleetv1.IssuedVersion{Epoch: 6, Number: 9}, "stored certificate/a certificate/b; complete"},
			"one that was away":         {&fleetv1.IssuedVersion{Epoch: 7, Number: 3}, "stored certificate/b"},
			"one that has all":          {&fleetv1.IssuedVersion{Epoch: 7, Number: 4}, ""},
			"one that has more":         {&fleetv1.IssuedVersion{Epoch: 7, Number: 5}, ""},
			"one of a newer store":      {&fleetv1.IssuedVersion{Epoch: 8, Number: 1}, ""},
			"one of an earlier version": {nil, ""},
		} {
			c := openWith(f, "n", test.has)
			if test.want == "" {
				expectNoMessage(t, c)
			} else if got := describeIssued(c.Receive().GetIssued()); got != test.want {
				t.Errorf("%s gets %q, want %q", name, got, test.want)
			}
			c.Break()
			c.Wait()
		}

		// This control node tracks removals since its startup.
		c := openWith(f, "n", &fleetv1.IssuedVersion{Epoch: 7, Number: 4})
		defer c.Break()
		f.SetIssued(entriesOf(7, 3, 1, "certificate/a=one@2", "certificate/b=one@4"))
		expectNoMessage(t, c) // another entry has changed
		f.SetIssued(entriesOf(7, 6, 2, "certificate/a=one@2"))
		if got := describeIssued(c.Receive().GetIssued()); got != "removed certificate/b" {
			t.Errorf("after a removal: %q", got)
		}
		f.SetIssued(entriesOf(8, 6, 2, "certificate/a=one@2"))
		if m := c.Receive().GetIssued(); describeIssued(m) != "" || m.GetVersion().GetEpoch() != 8 {
			t.Errorf("in a new epoch: %v", m)
		}
	})
}

// Another control node has sent its nodes an entry that this one never saw, because it applied several
// changes at once.
func TestRemovalOfAnUnseenEntryIsNotMissed(t *testing.T) {
	withFleet(t, Options{}, func(t *testing.T, f *Fleet) {
		f.SetIssued(entriesOf(1, 0, 0, "certificate/a=one@1"))
		f.SetIssued(entriesOf(1, 3, 1, "certificate/a=one@1")) // change 2 stored a challenge, and 3 removed it
		c := openWith(f, "n", &fleetv1.IssuedVersion{Epoch: 1, Number: 2})
		defer c.Break()
		if got := describeIssued(c.Receive().GetIssued()); got != "kept certificate/a; complete" {
			t.Errorf("the node gets %q", got)
		}
	})
}

func describeIssued(m *fleetv1.Issued) string {
	var stored, parts []string
	for _, e := range m.GetStored() {
		stored = append(stored, e.GetKey())
	}
	for _, part := range []struct {
		name string
		keys []string
	}{{"removed", m.GetRemoved()}, {"stored", stored}, {"kept", m.GetKept()}} {
		if len(part.keys) > 0 {
			parts = append(parts, part.name+" "+strings.Join(part.keys, " "))
		}
	}
	if m.GetComplete() {
		parts = append(parts, "complete")
	}
	return strings.Join(parts, "; ")
}

// A new node is ready as soon as it serves a bundle.
func TestChallengesArriveBeforeTheBundle(t *testing.T) {
	withFleet(t, Options{}, func(t *testing.T, f *Fleet) {
		f.SetTarget(newTarget(t, 1, map[string]string{"/": "1"}))
		f.SetIssued(entriesOf(1, 0, 0, "challenge/a=x@1"))
		c := openWith(f, "n", &fleetv1.IssuedVersion{})
		defer c.Break()
		if m := c.Receive(); m.GetIssued() == nil {
			t.Errorf("the first message is %v", m)
		}
	})
}

func TestManyRemovalsAreForgotten(t *testing.T) {
	withFleet(t, Options{}, func(t *testing.T, f *Fleet) {
		f.SetIssued(entriesOf(1, 0, 0, "certificate/a=one@1"))
		for i := range uint64(maxRemovals + 5) {
			f.SetIssued(entriesOf(1, 2*i+1, i, "certificate/a=one@1", fmt.Sprintf("challenge/%d=x@%d", i, 2*i+2)))
			f.SetIssued(entriesOf(1, 2*i+3, i+1, "certificate/a=one@1"))
		}
		for since, complete := range map[uint64]bool{1: true, 9: true, 11: false, 13: false} {
			c := openWith(f, "n", &fleetv1.IssuedVersion{Epoch: 1, Number: since})
			if m := c.Receive().GetIssued(); m.GetComplete() != complete ||
				!complete && len(m.GetRemoved()) != maxRemovals-int(since-11)/2 {
				t.Errorf("a node with change %d gets %d removals, complete %t", since, len(m.GetRemoved()), m.GetComplete())
			}
			c.Break()
			c.Wait()
		}
	})
}

func TestProgressNamesNodesWithoutAChange(t *testing.T) {
	withFollower(t, func(t *testing.T, leader, follower *Fleet, _ *link) {
		here, there := &fleettest.Node{Name: "here"}, &fleettest.Node{Name: "there"}
		slow, old := &fleettest.Node{Name: "slow", IgnoreIssued: true}, &fleettest.Node{Name: "old", WithoutIssued: true}
		connectTo(leader, here, slow)
		connectTo(follower, there, old)
		for _, n := range []*fleettest.Node{here, there, slow, old} {
			defer n.Close()
		}
		check := func(using int, waiting ...string) {
			t.Helper()
			settle()
			if p := leader.IssuedProgress(1, 3); p.Using != using || !slices.Equal(p.Waiting, waiting) ||
				!slices.Equal(p.Unsupported, []string{"old"}) {
				t.Errorf("the progress is %+v, want %d and %v", p, using, waiting)
			}
		}
		check(0, "here", "slow", "there")
		leader.SetIssued(entriesOf(1, 0, 0, "challenge/a=x@3"))
		check(1, "slow", "there")
		follower.SetIssued(entriesOf(1, 0, 0, "certificate/a=x@4", "challenge/a=x@3")) // it has already applied the next change
		check(2, "slow")
		if p := leader.IssuedProgress(2, 1); p.Using != 0 {
			t.Errorf("in another epoch, %d nodes use it", p.Using)
		}
		slow.Close()
		check(2)
		late := &fleettest.Node{Name: "late", IgnoreIssued: true}
		connectTo(follower, late)
		defer late.Close()
		check(2, "late")
	})
}

// manyCertificates returns a large cluster's worth of certificates, with keys and chains.
func manyCertificates(count int) Issued {
	out := Issued{Epoch: 1}
	for i := range count {
		out.Entries = append(out.Entries, IssuedEntry{
			fmt.Sprintf("certificate/host-%06d.example.com", i), make([]byte, 6<<10), uint64(i + 1),
		})
	}
	return out
}

func TestUpdatesAreSharedAndSentInParts(t *testing.T) {
	withFleet(t, Options{}, func(t *testing.T, f *Fleet) {
		f.SetIssued(manyCertificates(500))
		receive := func(c *fleettest.Conn) (all []*fleetv1.Issued) {
			for {
				m := c.Receive().GetIssued()
				if all = append(all, m); m == nil || m.GetVersion() != nil {
					return all
				}
			}
		}
		a, b := openWith(f, "a", &fleetv1.IssuedVersion{}), openWith(f, "b", &fleetv1.IssuedVersion{})
		defer a.Break()
		defer b.Break()
		ofA, ofB := receive(a), receive(b)
		if len(ofA) != 6 || !slices.Equal(ofA, ofB) {
			t.Errorf("%d and %d parts, or each node has its own", len(ofA), len(ofB))
		}
		keys := map[string]bool{}
		for _, m := range ofA {
			for _, e := range m.GetStored() {
				keys[e.GetKey()] = true
			}
		}
		if len(keys) != 500 {
			t.Errorf("%d of 500 certificates arrived", len(keys))
		}
	})
}

// BenchmarkReconnectOf1000Nodes connects nodes that have either none or all but one of 2,000 certificates. It
// excludes network costs.
func BenchmarkReconnectOf1000Nodes(b *testing.B) {
	const nodes, certificates = 1000, 2000
	for name, has := range map[string]uint64{"new": 0, "returning": certificates - 1} {
		b.Run(name, func(b *testing.B) {
			f := newFleet(Options{})
			defer f.Close()
			f.SetIssued(manyCertificates(certificates))
			var peak uint64
			for b.Loop() {
				conns := make([]*fleettest.Conn, nodes)
				for i := range conns {
					conns[i] = openWith(f, fmt.Sprint(i), &fleetv1.IssuedVersion{Epoch: 1, Number: has})
				}
				done := make(chan bool)
				for _, c := range conns {
					go func() {
						for c.Receive().GetIssued().GetVersion() == nil {
						}
						done <- true
					}()
				}
				for range conns {
					<-done
				}
				var m runtime.MemStats
				runtime.ReadMemStats(&m)
				peak = max(peak, m.HeapInuse)
				for _, c := range conns {
					c.Break()
					c.Wait()
				}
			}
			b.ReportMetric(float64(peak>>20), "MiB")
		})
	}
}
