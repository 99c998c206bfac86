package fleet

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/apply/rollout"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

func TestDeltaIsEncodedOnceForAllNodes(t *testing.T) {
	withFleet(t, Options{}, func(t *testing.T, f *Fleet) {
		one, two := newTarget(t, 1, map[string]string{"/": "1"}), newTarget(t, 2, map[string]string{"/": "2"})
		f.SetTarget(one)
		a, b := open(t, f, "a", one.Release), open(t, f, "b", one.Release)
		f.SetTarget(two)
		headA, deltaA := receiveParts(t, a)
		headB, deltaB := receiveParts(t, b)
		if headA.GetNonce() == headB.GetNonce() || deltaA[0].GetNonce() != headA.GetNonce() || deltaB[0].GetNonce() != headB.GetNonce() {
			t.Errorf("nonces %d and %d, and %d and %d in the parts", headA.GetNonce(), headB.GetNonce(),
				deltaA[0].GetNonce(), deltaB[0].GetNonce())
		}
		if deltaA[0].Upserted[0] != deltaB[0].Upserted[0] {
			t.Error("each node has a delta made for itself")
		}
		a.Break()
		b.Break()
	})
}

func TestUnusedDeltasAreDropped(t *testing.T) {
	withFleet(t, Options{}, func(t *testing.T, f *Fleet) {
		packed := func() int {
			f.mu.Lock()
			defer f.mu.Unlock()
			return len(f.sharedDeltas)
		}
		a := &fleettest.Node{Name: "a"}
		connect(f, a)
		for revision := range uint64(4) {
			target := newTarget(t, revision+1, map[string]string{"/": fmt.Sprint(revision)})
			f.Propose(target)
			synctest.Wait()
			f.SetTarget(target)
			checkProgress(t, f, "a", target, rollout.Committed)
			// A full bundle is not kept. The delta to the target is kept for nodes that connect later.
			if want := min(int(revision), 1); packed() != want {
				t.Errorf("revision %d: %d packings are held, want %d", revision+1, packed(), want)
			}
		}
	})
}

func receiveParts(t *testing.T, c *fleettest.Conn) (*fleetv1.Offer, []*fleetv1.OfferPart) {
	t.Helper()
	head := c.Receive().GetOffer()
	if head == nil {
		t.Fatal("no offer came")
	}
	var parts []*fleetv1.OfferPart
	for {
		part := c.Receive().GetOfferPart()
		if part == nil {
			t.Fatal("the offer does not end")
		}
		if parts = append(parts, part); part.GetLast() {
			return head, parts
		}
	}
}

// BenchmarkOneRouteOf10kTo1000Nodes proposes a bundle to nodes that accept everything, and commits it. It
// excludes network costs.
func BenchmarkOneRouteOf10kTo1000Nodes(b *testing.B) {
	const nodes, routes = 1000, 10_000
	f := newFleet(Options{})
	defer f.Close()
	revision := uint64(0)
	next := func() *Target {
		revision++
		bodies := make([]bundle.Resource, 0, 2*routes)
		for i := range routes {
			name, body := fmt.Sprintf("/service/%06d", i), []byte("the body of a route")
			if i == routes/2 {
				body = fmt.Append(body, revision)
			}
			bodies = append(bodies, bundle.Resource{Key: bundle.Key{Kind: model.KindPool, Name: name}, Body: body},
				bundle.Resource{Key: bundle.Key{Kind: model.KindRoute, Name: name}, Body: body})
		}
		made, err := bundle.New(bodies)
		if err != nil {
			b.Fatal(err)
		}
		return &Target{Release: bundle.Sign(releaseKey, 1, revision, made.Digest()), Bundle: made}
	}
	target := next()
	f.SetTarget(target)
	names := make([]string, nodes)
	for i := range names {
		names[i] = fmt.Sprintf("node-%04d", i)
		c := fleettest.Open(f.server(names[i]))
		c.Send(fleettest.Hello(names[i], target.Release))
		go agree(c)
		defer c.Wait()
		defer c.Break()
	}
	changed, stop := f.Watch()
	defer stop()
	// Scan all nodes only once, after the last response.
	await := func(t *Target, want rollout.State) {
		for left := names; len(left) > 0; {
			if state, _ := f.Progress(left[0], t); state == want {
				left = left[1:]
				continue
			}
			<-changed
		}
	}
	for b.Loop() {
		b.StopTimer()
		target = next()
		b.StartTimer()
		f.Propose(target)
		await(target, rollout.Prepared)
		f.SetTarget(target)
		await(target, rollout.Committed)
	}
}

// agree responds like a node that accepts everything.
func agree(c *fleettest.Conn) {
	var release *fleetv1.Release
	for m := c.Receive(); m != nil; m = c.Receive() {
		if head := m.GetOffer(); head != nil {
			release = head.GetRelease()
		}
		if part := m.GetOfferPart(); part.GetLast() {
			c.Send(fleettest.Prepared(part.GetNonce()))
		}
		if commit := m.GetCommit(); commit != nil {
			c.Send(fleettest.Committed(commit.GetNonce(), release))
		}
	}
}

func TestDeltaNeedsAKnownBase(t *testing.T) {
	withFleet(t, Options{}, func(t *testing.T, f *Fleet) {
		one := newTarget(t, 1, map[string]string{"/a": "1", "/b": "1", "/c": "1"})
		two := newTarget(t, 2, map[string]string{"/a": "1", "/b": "2", "/d": "1"})
		f.SetTarget(one)
		f.SetTarget(two)
		c := open(t, f, "knows", one.Release)
		head, delta := receiveOffer(t, c)
		if digest := one.Bundle.Digest(); !slices.Equal(head.GetBaseDigest(), digest[:]) {
			t.Fatal("the offer is not against what the node serves")
		}
		if len(delta.Removed) != 1 || len(delta.Upserted) != 2 {
			t.Errorf("the delta removes %v and brings %v", delta.Removed, delta.Upserted)
		}
		if got, err := delta.Apply(one.Bundle); err != nil || got.Digest() != two.Bundle.Digest() {
			t.Errorf("the delta does not lead to the target: %v", err)
		}
		c.Break()

		stranger := open(t, f, "stranger", newTarget(t, 1, map[string]string{"/z": "z"}).Release)
		if head, _ := receiveOffer(t, stranger); len(head.GetBaseDigest()) > 0 {
			t.Error("a delta against a bundle that control does not have")
		}
		stranger.Break()
	})
}

func TestOnlyTheLastBundlesAreKeptAsBases(t *testing.T) {
	withFleet(t, Options{}, func(t *testing.T, f *Fleet) {
		first := newTarget(t, 1, map[string]string{"/": "first"})
		f.SetTarget(first)
		for i := range uint64(maxDeltaBases) {
			f.SetTarget(newTarget(t, i+2, map[string]string{"/": string(rune('a' + i))}))
		}
		if len(f.deltaBases) != maxDeltaBases || f.deltaBase(first.Release) != nil {
			t.Errorf("%d bundles are held, the oldest still: %t", len(f.deltaBases), f.deltaBase(first.Release) != nil)
		}
	})
}

func TestSameContentUnderANewRevisionNeedsNoBodies(t *testing.T) {
	withFleet(t, Options{}, func(t *testing.T, f *Fleet) {
		a := &fleettest.Node{Name: "a"}
		f.SetTarget(newTarget(t, 1, map[string]string{"/": "x"}))
		connect(f, a)
		again := newTarget(t, 2, map[string]string{"/": "x"})
		f.SetTarget(again)
		checkProgress(t, f, "a", again, rollout.Committed)
		if want := []string{"whole", "commit", "delta", "commit"}; !slices.Equal(a.Log(), want) {
			t.Errorf("control sent %v, want %v", a.Log(), want)
		}
	})
}

func TestNeedFullIsSentTheFullBundleOnce(t *testing.T) {
	withFleet(t, Options{RefusedRetryDelay: 15 * time.Second}, func(t *testing.T, f *Fleet) {
		one, two := newTarget(t, 1, map[string]string{"/": "1"}), newTarget(t, 2, map[string]string{"/": "2"})
		f.SetTarget(one)
		f.SetTarget(two)
		c := open(t, f, "a", one.Release)
		head, _ := receiveOffer(t, c)
		c.Send(fleettest.NeedFull(head.GetNonce(), "my disk lies"))
		head, delta := receiveOffer(t, c)
		if len(head.GetBaseDigest()) > 0 || len(delta.Upserted) != 1 {
			t.Fatal("the second offer is not whole")
		}
		c.Send(fleettest.NeedFull(head.GetNonce(), "still"))
		expectNoMessage(t, c)
		state, note := f.Progress("a", two)
		if state != rollout.Refused || note != "cannot read the full bundle: still" {
			t.Fatalf("state %d, note %q: a node must not be sent whole bundles in a circle", state, note)
		}
		// After the delay the bundle is sent in full again, until one is committed.
		head, _ = receiveOffer(t, c)
		if len(head.GetBaseDigest()) > 0 {
			t.Error("the third offer is a delta, though a delta did not fit")
		}
		c.Send(fleettest.Prepared(head.GetNonce()))
		c.Receive()
		c.Send(fleettest.Committed(head.GetNonce(), two.Release))
		checkProgress(t, f, "a", two, rollout.Committed)
		f.SetTarget(newTarget(t, 3, map[string]string{"/": "3"}))
		if head, _ = receiveOffer(t, c); len(head.GetBaseDigest()) == 0 {
			t.Error("whole bundles go on after one was committed")
		}
		c.Break()
	})
}
