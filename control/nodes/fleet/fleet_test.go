package fleet

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/apply/rollout"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

func TestProposalIsCommittedWhenItBecomesTheTarget(t *testing.T) {
	withFleet(t, Options{}, func(t *testing.T, f *Fleet) {
		a, b := &fleettest.Node{Name: "a"}, &fleettest.Node{Name: "b"}
		connect(f, a, b)
		target := newTarget(t, 1, map[string]string{"/": "x"})
		if names := f.Propose(target); !slices.Equal(names, []string{"a", "b"}) {
			t.Fatalf("proposed to %v", names)
		}
		checkProgress(t, f, "a", target, rollout.Prepared)
		checkProgress(t, f, "b", target, rollout.Prepared)
		if a.Applied() != nil {
			t.Fatal("a node serves what is only proposed")
		}
		f.SetTarget(target)
		checkProgress(t, f, "a", target, rollout.Committed)
		for _, n := range f.Nodes() {
			if !n.Serves(target.Release) || !n.Connected || n.Version != "test" {
				t.Errorf("status shows %+v", n)
			}
		}
		if want := []string{"whole", "commit"}; !slices.Equal(a.Log(), want) {
			t.Errorf("control sent %v, want %v", a.Log(), want)
		}
	})
}

func TestWithdrawnProposalIsAborted(t *testing.T) {
	withFleet(t, Options{}, func(t *testing.T, f *Fleet) {
		a := &fleettest.Node{Name: "a"}
		connect(f, a)
		target := newTarget(t, 1, map[string]string{"/": "x"})
		f.Propose(target)
		synctest.Wait()
		f.Withdraw(newTarget(t, 9, nil)) // a different target, so no effect
		checkProgress(t, f, "a", target, rollout.Prepared)
		f.Withdraw(target)
		synctest.Wait()
		if want := []string{"whole", "abort"}; !slices.Equal(a.Log(), want) {
			t.Errorf("control sent %v, want %v", a.Log(), want)
		}
		if f.Target() != nil || a.Applied() != nil {
			t.Error("something is served after a proposal was withdrawn")
		}
	})
}

func TestRefusedProposalIsNotOfferedAgain(t *testing.T) {
	withFleet(t, Options{RefusedRetryDelay: time.Second}, func(t *testing.T, f *Fleet) {
		a := &fleettest.Node{Name: "a", Refuse: func(*fleetv1.Release) []*fleetv1.Refusal {
			return []*fleetv1.Refusal{fleettest.Refusal("server.port", "in use"), fleettest.Refusal("", "no luck")}
		}}
		connect(f, a)
		target := newTarget(t, 3, map[string]string{"/": "x"})
		f.Propose(target)
		synctest.Wait()
		state, note := f.Progress("a", target)
		if state != rollout.Refused || note != "server.port: in use; no luck" {
			t.Fatalf("state %d, note %q", state, note)
		}
		advance(time.Minute)
		f.Withdraw(target)
		synctest.Wait()
		if want := []string{"whole"}; !slices.Equal(a.Log(), want) {
			t.Errorf("control sent %v, want %v", a.Log(), want)
		}
		n := f.Nodes()[0]
		if n.Refused != 3 || n.Rejected || n.Reason() != note {
			t.Errorf("status shows %+v, want a refused revision that no node serves", n)
		}
	})
}

// withOption adds a required option to a target's resources.
func withOption(t *testing.T, target *Target, option string) *Target {
	t.Helper()
	resources := append(slices.Collect(target.Bundle.All()), bundle.Resource{Key: bundle.Key{Kind: model.KindOption, Name: option}})
	b, err := bundle.New(resources)
	if err != nil {
		t.Fatal(err)
	}
	return &Target{Release: bundle.Sign(releaseKey, 1, target.Release.GetRevision(), b.Digest()), Bundle: b}
}

func TestNodeThatLacksAnOptionIsNotOfferedTheBundle(t *testing.T) {
	withFleet(t, Options{}, func(t *testing.T, f *Fleet) {
		one := newTarget(t, 1, map[string]string{"/": "x"})
		two := withOption(t, newTarget(t, 2, map[string]string{"/": "y"}), "auth")
		f.SetTarget(one)
		older, upgraded := &fleettest.Node{Name: "older", Options: []string{"cors"}},
			&fleettest.Node{Name: "upgraded", Options: []string{"auth", "cors"}}
		connect(f, older, upgraded)
		checkProgress(t, f, "older", one, rollout.Committed)

		f.Propose(two)
		const reason = "node version does not support `auth`: upgrade the node, or apply without it"
		if state, note := f.Progress("older", two); state != rollout.Refused || note != reason {
			t.Errorf("right after the proposal, the state is %d, %q", state, note)
		}
		checkProgress(t, f, "upgraded", two, rollout.Prepared)
		f.SetTarget(two) // the user has skipped the node
		checkProgress(t, f, "upgraded", two, rollout.Committed)
		advance(time.Hour)
		f.RetryRefused()
		checkProgress(t, f, "older", two, rollout.Refused)
		if n, _ := f.Node("older"); !n.Rejected || n.Reason() != reason || !n.Serves(one.Release) {
			t.Errorf("status shows %+v", n)
		}
		if want := []string{"whole", "commit"}; !slices.Equal(older.Log(), want) {
			t.Errorf("control sent %v, want only the first revision", older.Log())
		}

		older.Close()
		older = &fleettest.Node{Name: "older", Options: []string{"auth"}}
		connect(f, older)
		checkProgress(t, f, "older", two, rollout.Committed)
		older.Close()
		upgraded.Close()
	})
}

func TestRefusedTargetIsOfferedAgainLater(t *testing.T) {
	withFleet(t, Options{RefusedRetryDelay: 15 * time.Second}, func(t *testing.T, f *Fleet) {
		var willing atomic.Bool
		a := &fleettest.Node{Name: "a", Refuse: func(*fleetv1.Release) []*fleetv1.Refusal {
			if willing.Load() {
				return nil
			}
			return []*fleetv1.Refusal{fleettest.Refusal("server.port", "in use")}
		}}
		target := newTarget(t, 1, map[string]string{"/": "x"})
		f.SetTarget(target)
		connect(f, a)
		checkProgress(t, f, "a", target, rollout.Refused)
		if n := f.Nodes()[0]; !n.Rejected || n.Refused != 1 || n.Reason() != "server.port: in use" {
			t.Errorf("status shows %+v", n)
		}
		advance(10 * time.Second)
		a.Send(fleettest.Status(&fleetv1.Status{})) // wakes the sender early
		synctest.Wait()
		if n := len(a.Log()); n != 1 {
			t.Errorf("offered %d times within the pause, want once", n)
		}
		willing.Store(true)
		advance(20 * time.Second)
		checkProgress(t, f, "a", target, rollout.Committed)
		if n := f.Nodes()[0]; n.Refused != 0 || n.Rejected {
			t.Errorf("status shows %+v after the node took it", n)
		}
	})
}

func TestSkippedNodeGetsTheTargetLater(t *testing.T) {
	withFleet(t, Options{RefusedRetryDelay: 15 * time.Second}, func(t *testing.T, f *Fleet) {
		var willing atomic.Bool
		a := &fleettest.Node{Name: "a", Refuse: func(*fleetv1.Release) []*fleetv1.Refusal {
			if willing.Load() {
				return nil
			}
			return []*fleetv1.Refusal{fleettest.Refusal("", "no space left on device")}
		}}
		connect(f, a)
		target := newTarget(t, 1, map[string]string{"/": "x"})
		f.Propose(target)
		synctest.Wait()
		f.SetTarget(target) // the apply continues without the node
		checkProgress(t, f, "a", target, rollout.Refused)
		willing.Store(true)
		advance(30 * time.Second)
		checkProgress(t, f, "a", target, rollout.Committed)
	})
}

func TestRefusedTargetIsOfferedAtOnceOnRequest(t *testing.T) {
	withFleet(t, Options{RefusedRetryDelay: time.Hour}, func(t *testing.T, f *Fleet) {
		var willing atomic.Bool
		a := &fleettest.Node{Name: "a", Refuse: func(*fleetv1.Release) []*fleetv1.Refusal {
			if willing.Load() {
				return nil
			}
			return []*fleetv1.Refusal{fleettest.Refusal("", "no space left on device")}
		}}
		target := newTarget(t, 1, map[string]string{"/": "x"})
		f.SetTarget(target)
		connect(f, a)
		checkProgress(t, f, "a", target, rollout.Refused)
		f.RetryRefused()
		checkProgress(t, f, "a", target, rollout.Refused)
		willing.Store(true)
		f.RetryRefused()
		checkProgress(t, f, "a", target, rollout.Committed)
	})
}

func TestNewestTargetReplacesAnOutstandingOffer(t *testing.T) {
	withFleet(t, Options{}, func(t *testing.T, f *Fleet) {
		one, two, three := newTarget(t, 1, map[string]string{"/": "1"}), newTarget(t, 2, map[string]string{"/": "2"}),
			newTarget(t, 3, map[string]string{"/": "3"})
		f.SetTarget(one)
		c := open(t, f, "a", nil)
		first, _ := receiveOffer(t, c)
		f.SetTarget(two) // while the node is still preparing the first
		f.SetTarget(three)
		if m := c.Receive(); m.GetAbort().GetNonce() != first.GetNonce() {
			t.Fatalf("got %v, want the abort of the first", m)
		}
		head, _ := receiveOffer(t, c)
		if head.GetRelease().GetRevision() != 3 || head.GetNonce() <= first.GetNonce() {
			t.Fatalf("offered %v, want revision 3: there is no queue", head)
		}
		// Later messages about the first offer are stale.
		c.Send(fleettest.Prepared(first.GetNonce()))
		c.Send(fleettest.NeedFull(first.GetNonce(), "stale"))
		c.Send(fleettest.Committed(first.GetNonce(), one.Release))
		checkProgress(t, f, "a", three, rollout.Offered)
		expectNoMessage(t, c)
		c.Send(fleettest.Prepared(head.GetNonce()))
		if m := c.Receive(); m.GetCommit().GetNonce() != head.GetNonce() {
			t.Fatalf("got %v, want a commit", m)
		}
		c.Send(fleettest.Committed(head.GetNonce(), three.Release))
		checkProgress(t, f, "a", three, rollout.Committed)
		c.Break()
	})
}

func TestNextOfferWaitsForAPendingCommit(t *testing.T) {
	withFleet(t, Options{}, func(t *testing.T, f *Fleet) {
		one, two := newTarget(t, 1, map[string]string{"/": "1"}), newTarget(t, 2, map[string]string{"/": "2"})
		f.SetTarget(one)
		c := open(t, f, "a", nil)
		head, _ := receiveOffer(t, c)
		c.Send(fleettest.Prepared(head.GetNonce()))
		if m := c.Receive(); m.GetCommit().GetNonce() != head.GetNonce() {
			t.Fatalf("got %v, want a commit", m)
		}
		f.Propose(two) // while the node commits
		expectNoMessage(t, c)
		c.Send(fleettest.Committed(head.GetNonce(), one.Release))
		head, delta := receiveOffer(t, c)
		if head.GetRelease().GetRevision() != 2 || delta.Base != one.Bundle.Digest() {
			t.Errorf("offered %v, want revision 2 against what the node serves now", head)
		}
		c.Break()
	})
}

func TestCommittedWithoutCommitIsIgnored(t *testing.T) {
	withFleet(t, Options{}, func(t *testing.T, f *Fleet) {
		target := newTarget(t, 1, map[string]string{"/": "x"})
		c := open(t, f, "a", nil)
		f.Propose(target)
		head, _ := receiveOffer(t, c)
		c.Send(fleettest.Committed(head.GetNonce(), target.Release))
		checkProgress(t, f, "a", target, rollout.Offered)
		c.Break()
	})
}

func TestNewNodeIsOfferedTheTargetAndNotTheProposal(t *testing.T) {
	withFleet(t, Options{}, func(t *testing.T, f *Fleet) {
		old, proposed := newTarget(t, 1, map[string]string{"/": "1"}), newTarget(t, 2, map[string]string{"/": "2"})
		f.SetTarget(old)
		f.Propose(proposed)
		late := &fleettest.Node{Name: "late"}
		connect(f, late)
		if late.Applied().GetRevision() != 1 {
			t.Fatalf("serves revision %d, want 1", late.Applied().GetRevision())
		}
		checkProgress(t, f, "late", proposed, rollout.Disconnected)
		f.SetTarget(proposed)
		checkProgress(t, f, "late", proposed, rollout.Committed)
	})
}

func TestNodeWithANewerReleaseIsNotRolledBack(t *testing.T) {
	withFleet(t, Options{}, func(t *testing.T, f *Fleet) {
		f.SetTarget(newTarget(t, 6, map[string]string{"/": "six"}))
		c := open(t, f, "a", newTarget(t, 7, map[string]string{"/": "seven"}).Release)
		expectNoMessage(t, c)
		f.SetTarget(newTarget(t, 8, map[string]string{"/": "eight"}))
		if head, _ := receiveOffer(t, c); head.GetRelease().GetRevision() != 8 {
			t.Errorf("it is offered %v", head)
		}
		c.Break()
	})
}

func TestWrongCommittedReleaseIsARefusal(t *testing.T) {
	withFleet(t, Options{}, func(t *testing.T, f *Fleet) {
		a := &fleettest.Node{Name: "a", ConfirmWrongRelease: true}
		target := newTarget(t, 1, map[string]string{"/": "x"})
		f.SetTarget(target)
		connect(f, a)
		state, note := f.Progress("a", target)
		if state != rollout.Refused || !strings.Contains(note, "a bundle other than") {
			t.Errorf("state %d, note %q", state, note)
		}
		if n := f.Nodes()[0]; !n.Rejected || n.Serves(target.Release) {
			t.Errorf("status shows %+v", n)
		}
	})
}

func TestManyNodesConcurrently(t *testing.T) {
	withFleet(t, Options{MaxFullSends: 3}, func(t *testing.T, f *Fleet) {
		var nodes []*fleettest.Node
		for i := range 50 {
			nodes = append(nodes, &fleettest.Node{Name: string(rune('A' + i))})
		}
		one := newTarget(t, 1, map[string]string{"/": strings.Repeat("1", partBytes+1)})
		f.SetTarget(one)
		connect(f, nodes...)
		ctx, cancel := context.WithCancel(t.Context())
		looking := make(chan struct{})
		go func() { // concurrent reads
			defer close(looking)
			for ctx.Err() == nil {
				f.Nodes()
				f.Verdicts()
				advance(time.Millisecond)
			}
		}()
		two := newTarget(t, 2, map[string]string{"/": "2"})
		f.Propose(two)
		for i, n := range nodes[:10] { // half of the nodes lose their streams
			if i%2 == 0 {
				n.Close()
			}
		}
		advance(time.Second)
		f.SetTarget(two)
		advance(time.Second)
		cancel()
		<-looking
		for i, n := range nodes {
			want := uint64(2)
			if i < 10 && i%2 == 0 {
				want = 1
			}
			if got := n.Applied().GetRevision(); got != want {
				t.Errorf("node %d serves revision %d, want %d", i, got, want)
			}
		}
	})
}

func TestOlderTargetIsIgnored(t *testing.T) {
	withFleet(t, Options{}, func(t *testing.T, f *Fleet) {
		a := &fleettest.Node{Name: "a"}
		connect(f, a)
		one, two := newTarget(t, 1, map[string]string{"/": "1"}), newTarget(t, 2, map[string]string{"/": "2"})
		f.SetTarget(two)
		f.SetTarget(one)
		f.SetTarget(newTarget(t, 2, map[string]string{"/": "2"})) // the same release, read from the store
		synctest.Wait()
		if f.Target() != two {
			t.Errorf("the target is revision %d", f.Target().Release.GetRevision())
		}
		if want := []string{"whole", "commit"}; !slices.Equal(a.Log(), want) {
			t.Errorf("control sent %v, want %v", a.Log(), want)
		}
	})
}

func TestTargetFromTheStoreMatchesThePreparedProposal(t *testing.T) {
	withFleet(t, Options{}, func(t *testing.T, f *Fleet) {
		a := &fleettest.Node{Name: "a"}
		connect(f, a)
		bodies := map[string]string{"/": "x"}
		proposed := newTarget(t, 1, bodies)
		f.Propose(proposed)
		synctest.Wait()
		f.SetTarget(newTarget(t, 1, bodies))
		checkProgress(t, f, "a", proposed, rollout.Committed)
		if want := []string{"whole", "commit"}; !slices.Equal(a.Log(), want) {
			t.Errorf("control sent %v, want %v", a.Log(), want)
		}
	})
}
