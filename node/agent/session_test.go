package agent

import (
	"context"
	"crypto/ed25519"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/nodetest"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

func TestBundleIsServedAndSavedAfterCommit(t *testing.T) {
	t.Parallel()
	s, r, w := newConnectedAgent(t)
	b := bundleOf(t, "/a")
	release := s.sign(1, 1, b)
	checkPrepared(t, w.offer(t, 7, release, nil, b), 7)
	if r.node.Applied() != nil {
		t.Fatal("served before Commit")
	}
	w.commit(t, 6) // for an unknown offer
	w.commit(t, 7)
	if m := w.nextResponse(t); !proto.Equal(m.GetCommitted().GetApplied(), release) {
		t.Fatalf("the response is %v", m)
	}
	status := w.status(t, "the release", func(m *fleetv1.Status) bool { return proto.Equal(m.GetApplied(), release) })
	if status.GetListen() != r.node.ListenAddress() || status.GetGossipAddress() != "127.0.0.1:7946" || status.GetDraining() {
		t.Errorf("the status is %v", status)
	}
	r.stop()
	again := newTestAgent(t, s, testOptions{dir: r.dir})
	if !proto.Equal(again.node.Applied(), release) {
		t.Errorf("after a restart it serves %v", again.node.Applied())
	}
}

func TestAbortDiscardsThePreparedBundle(t *testing.T) {
	s, r, w := newConnectedAgent(t)
	b, c := bundleOf(t, "/a"), bundleOf(t, "/b")
	checkPrepared(t, w.offer(t, 1, s.sign(1, 1, b), nil, b), 1)
	w.abort(t, 9) // for an unknown offer
	w.abort(t, 1)
	w.commit(t, 1) // after the abort
	// An incomplete offer is discarded too.
	w.offerHead(t, 2, s.sign(1, 1, b), nil)
	w.abort(t, 2)
	w.offerLastPart(t, 2, bundle.Between(nil, b))
	checkPrepared(t, w.offer(t, 3, s.sign(1, 2, c), nil, c), 3)
	if r.node.Applied() != nil {
		t.Error("something is served")
	}
	if left, _ := filepath.Glob(filepath.Join(r.dir, "bundles", "*")); len(left) != 2 {
		t.Errorf("the disk holds %v, want the bundle that is prepared now and its mark", left)
	}
}

func TestPreparedBundleIsDiscardedWithItsStream(t *testing.T) {
	s, r, w := newConnectedAgent(t)
	b := bundleOf(t, "/a")
	checkPrepared(t, w.offer(t, 1, s.sign(1, 1, b), nil, b), 1)
	w.end <- nil
	again := s.welcome(t)
	again.commit(t, 1)
	again.serve(t, 1, s.sign(1, 1, b), nil, b) // the node can prepare again
	if r.revision() != 1 {
		t.Errorf("serves revision %d", r.revision())
	}
}

func TestNewestOfferWins(t *testing.T) {
	s, r, w := newConnectedAgent(t)
	old, newer := bundleOf(t, "/old"), bundleOf(t, "/new")
	w.offerHead(t, 1, s.sign(1, 1, old), nil)
	w.offerHead(t, 2, s.sign(1, 2, newer), nil)
	w.offerLastPart(t, 1, bundle.Between(nil, old)) // for the replaced offer
	w.offerLastPart(t, 2, bundle.Between(nil, newer))
	checkPrepared(t, w.nextResponse(t), 2)
	// A prepared bundle is replaced too.
	checkPrepared(t, w.offer(t, 3, s.sign(1, 3, old), nil, old), 3)
	w.commit(t, 2)
	w.commit(t, 3)
	if m := w.nextResponse(t); m.GetCommitted().GetNonce() != 3 {
		t.Errorf("got %v", m)
	}
	if r.revision() != 3 {
		t.Errorf("serves revision %d", r.revision())
	}
}

func TestDeltaAppliesToTheServedBundle(t *testing.T) {
	s, r, w := newConnectedAgent(t)
	a, b, c := bundleOf(t, "/a"), bundleOf(t, "/b"), bundleOf(t, "/c")
	w.serve(t, 1, s.sign(1, 1, a), nil, a)
	w.serve(t, 2, s.sign(1, 2, b), a, b)
	// With a base that is no longer served.
	if m := w.offer(t, 3, s.sign(1, 3, c), a, c); m.GetNeedFull().GetNonce() != 3 ||
		!strings.Contains(m.GetNeedFull().GetReason(), bundle.ErrWrongBase.Error()) {
		t.Fatalf("the response is %v", m)
	}
	// With the right base and a wrong body.
	delta := bundle.Between(b, c)
	for i := range delta.Upserted {
		delta.Upserted[i].Body = append([]byte{}, delta.Upserted[i].Body...)
		delta.Upserted[i].Body[0] ^= 1
	}
	w.offerHead(t, 4, s.sign(1, 3, c), b)
	w.offerLastPart(t, 4, delta)
	if m := w.nextResponse(t); m.GetNeedFull().GetNonce() != 4 || !strings.Contains(m.GetNeedFull().GetReason(), "digest") {
		t.Fatalf("the response is %v", m)
	}
	if r.revision() != 2 {
		t.Fatalf("serves revision %d", r.revision())
	}
	w.serve(t, 5, s.sign(1, 3, c), nil, c)
}

// The node must not request the full bundle after an invalid signature, or it would loop forever.
func TestUnsignedBundleIsRejected(t *testing.T) {
	t.Parallel()
	s, r, w := newConnectedAgent(t)
	a, b := bundleOf(t, "/a"), bundleOf(t, "/b")
	w.serve(t, 1, s.sign(1, 1, a), nil, a)
	_, foreign, err := ed25519.GenerateKey(nil)
	if err != nil {
		t.Fatal(err)
	}
	good := s.sign(1, 2, b)
	replayed := proto.CloneOf(good)
	replayed.Revision = 3
	other := bundle.Sign(foreign, 1, 2, b.Digest())
	for i, release := range []*fleetv1.Release{other, replayed, {Epoch: 1, Revision: 2, Digest: good.GetDigest()}, {}, nil} {
		nonce := uint64(10 + 2*i)
		m := w.offer(t, nonce, release, nil, b)
		if len(m.GetPrepared().GetRefusals()) != 1 {
			t.Errorf("whole, release %d: the response is %v, want a refusal", i, m)
		}
		w.commit(t, nonce)
		m = w.offer(t, nonce+1, release, a, b)
		if i < 3 && len(m.GetPrepared().GetRefusals()) != 1 { // the last two have no digest either
			t.Errorf("delta, release %d: the response is %v, want a refusal", i, m)
		}
		w.commit(t, nonce+1)
	}
	checkRefused(t, w.offer(t, 30, other, nil, b), 30, "", bundle.ErrSignature.Error())
	// With another bundle's valid signature.
	checkRefused(t, w.offer(t, 31, good, nil, a), 31, "", "digest")
	w.status(t, "the refusal", func(m *fleetv1.Status) bool { return len(m.GetRefusals()) == 1 })
	if r.revision() != 1 {
		t.Errorf("serves revision %d", r.revision())
	}
}

func TestNodeNeverGoesBackToALowerEpoch(t *testing.T) {
	s, r, w := newConnectedAgent(t)
	a, b := bundleOf(t, "/a"), bundleOf(t, "/b")
	w.serve(t, 1, s.sign(3, 5, a), nil, a)
	checkRefused(t, w.offer(t, 2, s.sign(2, 9, b), nil, b), 2, "", "epoch 2 is older than the node's epoch 3")
	w.serve(t, 3, s.sign(4, 1, b), nil, b)
	r.stop()

	// This also holds if the node's own bundle could not be served.
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	newTestAgent(t, s, testOptions{dir: r.dir, listen: taken.Addr().String()}).run()
	again := s.welcome(t)
	checkRefused(t, again.offer(t, 1, s.sign(3, 5, a), nil, a), 1, "", "epoch 3 is older than the node's epoch 4")
}

func TestRedirectIsNotLoggedAsAnError(t *testing.T) {
	s, r, w := newConnectedAgent(t)
	a := bundleOf(t, "/a")
	w.serve(t, 1, s.sign(1, 1, a), nil, a)
	w.send(t, &fleetv1.ToNode{Message: &fleetv1.ToNode_Redirect{Redirect: &fleetv1.Redirect{}}})
	s.welcome(t)
	if !r.log.Has("control node is stopping; connecting to another control node") || r.log.Has("no connection to control") {
		t.Error("the log does not have the reason")
	}
	if r.revision() != 1 {
		t.Errorf("serves revision %d", r.revision())
	}
}

// The control node closes the stream after a Redirect, so a Send may fail before the node has read it.
func TestFailedSendKeepsTheRedirect(t *testing.T) {
	closed := errors.New("stream closed")
	welcome := &fleetv1.ToNode{Message: &fleetv1.ToNode_Welcome{Welcome: &fleetv1.Welcome{}}}
	redirect := &fleetv1.ToNode{Message: &fleetv1.ToNode_Redirect{
		Redirect: &fleetv1.Redirect{Spread: durationpb.New(time.Second)},
	}}
	failAfter := func(unread ...*fleetv1.ToNode) error {
		s := &session{received: make(chan *fleetv1.ToNode), failed: make(chan error, 1)}
		defer s.group.Wait()
		s.group.Go(func() {
			for _, m := range unread {
				s.received <- m
			}
			s.failed <- closed
		})
		return s.sendFailure(io.EOF)
	}

	if err := failAfter(welcome); err != closed {
		t.Errorf("error without a Redirect = %v, want %v", err, closed)
	}
	err := failAfter(welcome, redirect)
	if moved := (*redirected)(nil); !errors.As(err, &moved) || moved.spread.AsDuration() != time.Second {
		t.Errorf("error after a Redirect = %#v, want a redirect with a spread of 1s", err)
	}
}

func TestRequestedPauseIsUsedOnce(t *testing.T) {
	b := reconnectDelay{shortest: alternativePause}
	for range 1000 {
		b.overrideNext(time.Millisecond)
		if d := b.next(); d < 0 || d > time.Millisecond {
			t.Fatalf("paused %s, want a millisecond at most", d)
		}
	}
	b.overrideNext(-time.Second)
	if d := b.next(); d != 0 {
		t.Errorf("paused %s", d)
	}
	b.overrideNext(time.Hour)
	if d := b.next(); d > longestPause {
		t.Errorf("paused %s, more than ever", d)
	}
	if d := b.next(); d < 10*time.Millisecond {
		t.Errorf("the pause after it is %s", d)
	}
}

// A control node that has lost its data restarts with lower revisions.
func TestNodeNeverGoesBackToAnOlderRevision(t *testing.T) {
	s, r, w := newConnectedAgent(t)
	a, b := bundleOf(t, "/a"), bundleOf(t, "/b")
	w.serve(t, 1, s.sign(1, 5, a), nil, a)
	checkRefused(t, w.offer(t, 2, s.sign(1, 4, b), nil, b), 2, "", "already serves a newer revision (5) of the same epoch")
	if r.revision() != 5 {
		t.Errorf("serves revision %d", r.revision())
	}
	w.serve(t, 3, s.sign(2, 4, b), nil, b) // another epoch may have a lower revision
}

func TestReadOnlyDiskIsARefusal(t *testing.T) {
	s, r, w := newConnectedAgent(t)
	a, b := bundleOf(t, "/a"), bundleOf(t, "/b")
	w.serve(t, 1, s.sign(1, 1, a), nil, a)
	bundles := filepath.Join(r.dir, "bundles")
	if err := os.Rename(bundles, bundles+".away"); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(bundles, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	checkRefused(t, w.offer(t, 2, s.sign(1, 2, b), a, b), 2, "--data-dir", "write revision 2 to disk")
	if r.revision() != 1 {
		t.Errorf("serves revision %d", r.revision())
	}
	if err := os.Remove(bundles); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(bundles+".away", bundles); err != nil {
		t.Fatal(err)
	}
	w.serve(t, 3, s.sign(1, 2, b), a, b)
}

func TestNodeServesThoughTheDiskFailsAtCommit(t *testing.T) {
	s, r, w := newConnectedAgent(t)
	b := bundleOf(t, "/a")
	checkPrepared(t, w.offer(t, 1, s.sign(1, 1, b), nil, b), 1)
	if err := os.RemoveAll(filepath.Join(r.dir, "bundles")); err != nil {
		t.Fatal(err)
	}
	w.commit(t, 1)
	if m := w.nextResponse(t); m.GetCommitted().GetApplied().GetRevision() != 1 {
		t.Errorf("the response is %v", m)
	}
	testenv.Eventually(t, "the log", func() bool { return r.log.Has("cannot save the served revision") })
}

func TestDrainingNodeReportsWhatItServes(t *testing.T) {
	s, r, w := newConnectedAgent(t)
	a, b := bundleOf(t, "/a"), bundleOf(t, "/b")
	w.serve(t, 1, s.sign(1, 1, a), nil, a)
	checkPrepared(t, w.offer(t, 2, s.sign(1, 2, b), a, b), 2)
	if err := r.node.Stop(t.Context()); err != nil {
		t.Fatal(err)
	}
	w.commit(t, 2)
	// The control node must learn that the node is stopping before it reads the response.
	stopping := false
	m := w.next(t)
	for ; m.GetStatus() != nil; m = w.next(t) {
		stopping = m.GetStatus().GetStopping() && m.GetStatus().GetDraining()
	}
	if m.GetCommitted() == nil || m.GetCommitted().GetApplied().GetRevision() == 2 || !stopping {
		t.Errorf("the response of a stopping node is %v; its status said before that it is stopping: %t", m, stopping)
	}
	checkRefused(t, w.offer(t, 3, s.sign(1, 3, a), nil, a), 3, "", "stopping")
	if r.log.Has("cannot serve the offered bundle") {
		t.Error("the node logs an error because it is stopping")
	}
}

func TestStatusOfADrainPrecedesItsResult(t *testing.T) {
	s := newFakeControl(t)
	newTestAgent(t, s, testOptions{}).run()
	w := s.welcome(t)
	for _, what := range []fleetv1.Drain_What{fleetv1.Drain_WHAT_BEGIN, fleetv1.Drain_WHAT_END} {
		w.send(t, &fleetv1.ToNode{Message: &fleetv1.ToNode_Question{Question: &fleetv1.NodeCommand{Drain: &fleetv1.Drain{What: what}}}})
		reported := false
		m := w.next(t)
		for ; m.GetStatus() != nil; m = w.next(t) {
			reported = m.GetStatus().GetDraining()
		}
		if m.GetAnswer().GetLoad() == nil || reported != (what == fleetv1.Drain_WHAT_BEGIN) {
			t.Errorf("after %s, the node reported draining: %t before the result %v", what, reported, m)
		}
	}
}

// A single resource, such as a very large pool, may exceed gRPC's default limit of 4 MiB.
func TestLargeResourceArrives(t *testing.T) {
	s := newFakeControl(t)
	newTestAgent(t, s, testOptions{}).run()
	w := s.welcome(t)
	large := bundle.Resource{Key: bundle.Key{Kind: "novelty", Name: "large"}, Body: make([]byte, 6<<20)}
	b, err := bundle.New([]bundle.Resource{large})
	if err != nil {
		t.Fatal(err)
	}
	checkRefused(t, w.offer(t, 1, s.sign(1, 1, b), nil, b), 1, "", `of kind "novelty", which this version does not support`)
}

func TestOversizeBundleIsRejected(t *testing.T) {
	s := newFakeControl(t)
	r := newTestAgent(t, s, testOptions{})
	for name, o := range map[string]*offer{
		"bytes":     {head: &fleetv1.Offer{Nonce: 4}, size: bundle.MaxBytes},
		"resources": {head: &fleetv1.Offer{Nonce: 4}, removed: 2 * bundle.MaxResources},
	} {
		t.Run(name, func(t *testing.T) {
			sent := &recorder{}
			c := &session{agent: r.Agent, stream: sent, offer: o}
			if err := c.addPart(&fleetv1.OfferPart{
				Nonce: 4, Removed: []*fleetv1.ResourceKey{{Kind: "route", Name: "one more"}},
			}); err != nil {
				t.Fatal(err)
			}
			if len(sent.sent) != 1 || c.offer != nil {
				t.Fatalf("sent %v", sent.sent)
			}
			checkRefused(t, sent.sent[0], 4, "", "exceeds 256 MiB")
		})
	}
}

func TestUnknownMessagesAreIgnored(t *testing.T) {
	s := newFakeControl(t)
	newTestAgent(t, s, testOptions{}).run()
	w := s.welcome(t)
	for _, m := range []*fleetv1.ToNode{
		{}, {Message: &fleetv1.ToNode_OfferPart{OfferPart: &fleetv1.OfferPart{Last: true}}},
		{Message: &fleetv1.ToNode_Commit{Commit: &fleetv1.Commit{}}},
		{Message: &fleetv1.ToNode_Abort{Abort: &fleetv1.Abort{}}}, {Message: &fleetv1.ToNode_Offer{}}, {Message: &fleetv1.ToNode_Welcome{}},
		{Message: &fleetv1.ToNode_Offer{Offer: &fleetv1.Offer{Nonce: 5, BaseDigest: []byte("short")}}},
	} {
		w.send(t, m)
	}
	w.offerLastPart(t, 5, bundle.Delta{})
	if m := w.nextResponse(t); m.GetNeedFull().GetNonce() != 5 {
		t.Errorf("the response is %v", m)
	}
	b := bundleOf(t, "/a")
	w.serve(t, 6, s.sign(1, 1, b), nil, b)
}

// For any offer, the node responds once and keeps serving the same bundle.
func FuzzOffer(f *testing.F) {
	f.Add([]byte{}, []byte{})
	if head, err := proto.Marshal(&fleetv1.Offer{
		Nonce: 1, Release: &fleetv1.Release{Digest: make([]byte, 32)}, BaseDigest: make([]byte, 32),
	}); err == nil {
		part, _ := proto.Marshal(&fleetv1.OfferPart{
			Nonce:    1,
			Last:     true,
			Upserted: []*fleetv1.Resource{{Kind: string(model.KindRoute), Name: "/", Body: []byte{1}}},
		})
		f.Add(head, part)
	}
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)).Public().(ed25519.PublicKey)
	f.Fuzz(func(t *testing.T, head, part []byte) {
		o, p := &fleetv1.Offer{}, &fleetv1.OfferPart{}
		if proto.Unmarshal(head, o) != nil || proto.Unmarshal(part, p) != nil {
			t.Skip()
		}
		sent := &recorder{}
		a := &Agent{options: Options{Logger: (&nodetest.Journal{}).Logger()}, loggedErrors: map[string]string{}}
		a.identity.Store(&Identity{ReleaseKey: key})
		c := &session{agent: a, stream: sent}
		for _, m := range []*fleetv1.ToNode{
			{Message: &fleetv1.ToNode_Offer{Offer: o}}, {Message: &fleetv1.ToNode_OfferPart{OfferPart: p}},
			{Message: &fleetv1.ToNode_Commit{Commit: &fleetv1.Commit{Nonce: o.GetNonce()}}},
		} {
			if err := c.handle(context.Background(), m); err != nil {
				t.Fatal(err)
			}
		}
		if len(sent.sent) > 1 || c.prepared != nil || a.appliedBundle != nil {
			t.Errorf("something unsigned was taken: %v", sent.sent)
		}
	})
}

func TestCommandIsExecutedOnTheLiveGeneration(t *testing.T) {
	s := newFakeControl(t)
	newTestAgent(t, s, testOptions{}).run()
	w := s.welcome(t)
	command := &fleetv1.ToNode{Message: &fleetv1.ToNode_Question{Question: &fleetv1.NodeCommand{
		Id: 5, Head: []byte("GET /a/x?y HTTP/1.1\r\nHost: a\r\n\r\n"),
	}}}
	w.send(t, command)
	if a := w.nextResponse(t).GetAnswer(); a.GetId() != 5 || a.GetStatus() != 503 || a.GetRevision() != 0 {
		t.Errorf("before the first bundle: %v", a)
	}
	b := bundleOf(t, "/a")
	w.serve(t, 1, s.sign(1, 1, b), nil, b)
	w.send(t, command)
	if a := w.nextResponse(t).GetAnswer(); a.GetId() != 5 || a.GetRoute() != "/a" ||
		a.GetForward().GetPath() != "/x?y" || a.GetRevision() != 1 {
		t.Errorf("got %v", a)
	}
}
