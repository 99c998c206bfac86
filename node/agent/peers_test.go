package agent

import (
	"context"
	"crypto/sha256"
	"crypto/x509"
	"log/slog"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/control"
	"github.com/pyserve/pyserve/node/agent/peer"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// fakePeer is a node that serves a bundle to peers.
type fakePeer struct {
	Peer
	requests atomic.Int32 // accepted connections
}

// newPeer starts a fakePeer.
func (s *fakeControl) newPeer(t *testing.T, name string, release *fleetv1.Release, b *bundle.Bundle) *fakePeer {
	t.Helper()
	keyPEM, request, err := newKey(name)
	if err != nil {
		t.Fatal(err)
	}
	issued, err := s.authority.IssueNode(name, request)
	if err != nil {
		t.Fatal(err)
	}
	id, err := newIdentity(name, keyPEM, issued)
	if err != nil {
		t.Fatal(err)
	}
	server := peer.NewServer(peer.ServerOptions{
		Identity: func() peer.Identity {
			return peer.Identity{ClusterID: id.ClusterID, Certificate: id.pair, Authorities: id.pool, ReleaseKeys: id.ReleaseKeys()}
		},
		Bundle: func() (*fleetv1.Release, *bundle.Bundle) { return release, b },
		Logger: slog.New(slog.DiscardHandler), Now: s.clock.now,
	})
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	n := &fakePeer{Peer: Peer{Name: name, Address: l.Addr().String(), Epoch: release.GetEpoch(), Revision: release.GetRevision()}}
	done := make(chan struct{})
	go func() {
		defer close(done)
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			n.requests.Add(1)
			server.Serve(conn)
		}
	}()
	t.Cleanup(func() {
		_ = l.Close()
		<-done
		if err := server.Stop(context.Background()); err != nil {
			t.Error(err)
		}
	})
	return n
}

func peersOf(neighbours ...*fakePeer) func() []Peer {
	return func() []Peer {
		var out []Peer
		for _, n := range neighbours {
			out = append(out, n.Peer)
		}
		return out
	}
}

// newDisconnectedAgent returns an agent that has no control node and serves the bundle in dir.
func newDisconnectedAgent(t *testing.T, s *fakeControl, dir string, peers func() []Peer) *testAgent {
	t.Helper()
	return newTestAgent(t, s, testOptions{dir: dir, controls: []string{nowhere(t)}, now: s.clock.now, peers: peers})
}

// dataDirWith returns a data directory with a bundle that has passed its trial.
func dataDirWith(t *testing.T, release *fleetv1.Release, b *bundle.Bundle) (dir string) {
	t.Helper()
	dir = t.TempDir()
	directory, err := bundle.OpenDirectory(dir + "/bundles")
	if err != nil {
		t.Fatal(err)
	}
	staged, err := directory.Stage(release, b, 1)
	if err != nil {
		t.Fatal(err)
	}
	if err := staged.Commit(bundle.KeepPrevious); err != nil {
		t.Fatal(err)
	}
	return dir
}

func TestNodeWithoutABundleFetchesItFromAPeer(t *testing.T) {
	s := newFakeControl(t)
	b := bundleOf(t, "/1")
	n2 := s.newPeer(t, "n2", s.sign(3, 7, b), b)
	r := newDisconnectedAgent(t, s, "", peersOf(n2)).run()
	testenv.Eventually(t, "revision 7 from a peer", func() bool { s.clock.advance(100 * time.Millisecond); return r.revision() == 7 })
	testenv.Eventually(t, "it is counted", func() bool { return r.PeerFetches()["served"] == 1 })
	if release, held := r.Served(); release.GetEpoch() != 3 || held.Digest() != b.Digest() {
		t.Errorf("it holds %v", release)
	}
	again := boot(t, s, r.crash(t))
	if again.revision() != 7 {
		t.Errorf("after a restart the node serves revision %d", again.revision())
	}
}

func TestNewerRevisionIsFetchedFromAPeerWhileControlIsDown(t *testing.T) {
	s := newFakeControl(t)
	a, b := bundleOf(t, "/1"), bundleOf(t, "/2")
	n2 := s.newPeer(t, "n2", s.sign(1, 2, b), b)
	r := newDisconnectedAgent(t, s, dataDirWith(t, s.sign(1, 1, a), a), peersOf(n2)).run()
	if r.revision() != 1 {
		t.Fatalf("it begins with revision %d", r.revision())
	}
	s.clock.advance(peerFallbackDelay - time.Second)
	testenv.Eventually(t, "control is tried", func() bool { return r.log.Has("no connection to control") })
	if n2.requests.Load() > 0 {
		t.Error("the peer gets a request too soon")
	}
	s.clock.advance(time.Second)
	testenv.Eventually(t, "revision 2", func() bool { return r.revision() == 2 })
	if !r.onTrial() {
		t.Error("it is not on trial")
	}
}

// The control node may be cut off from the leader.
func TestConnectedNodeThatStaysBehindFetchesFromAPeer(t *testing.T) {
	t.Parallel()
	s := newFakeControl(t)
	a, b := bundleOf(t, "/1"), bundleOf(t, "/2")
	n2 := s.newPeer(t, "n2", s.sign(1, 2, b), b)
	var elapsed atomic.Int64
	began := time.Now()
	now := func() time.Time { return began.Add(time.Duration(elapsed.Load())) }
	r := newTestAgent(t, s, testOptions{dir: dataDirWith(t, s.sign(1, 1, a), a), now: now, peers: peersOf(n2)}).run()
	w := s.welcome(t)
	w.status(t, "revision 1", func(m *fleetv1.Status) bool { return m.GetApplied().GetRevision() == 1 })

	elapsed.Add(int64(behindDelay - time.Second))
	for range 3 { // a second apart
		w.status(t, "anything", func(*fleetv1.Status) bool { return true })
	}
	if n2.requests.Load() > 0 || r.revision() != 1 {
		t.Errorf("the peer got %d requests; revision %d is served", n2.requests.Load(), r.revision())
	}

	w.status(t, "revision 2", func(m *fleetv1.Status) bool {
		elapsed.Add(int64(behindDelay))
		return m.GetApplied().GetRevision() == 2
	})
}

// A revoked node's certificate stays valid for a while, and only the control node knows of the revocation.
func TestConnectedNodeOffersNothingToRevokedPeers(t *testing.T) {
	c := newRealControl(t, t.TempDir(), "127.0.0.1:0")
	defer c.close(t)
	ids := map[string]*Identity{}
	for _, name := range []string{"n1", "n2"} {
		var err error
		if ids[name], err = Enroll(t.Context(), enrolOptions(t, c.token(t, control.JoinTokenFile), name, c.address)); err != nil {
			t.Fatal(err)
		}
	}
	public, err := x509.MarshalPKIXPublicKey(ids["n2"].Signer().Public())
	if err != nil {
		t.Fatal(err)
	}
	key := sha256.Sum256(public)

	r := newTestAgent(t, nil, testOptions{identity: ids["n1"], controls: []string{c.address}})
	if err := r.MayFetch(t.Context(), "n2", key); err != nil {
		t.Errorf("without a control node: %v", err)
	}
	r.run()
	testenv.Eventually(t, "an unknown key is rejected", func() bool { return r.MayFetch(t.Context(), "n2", [32]byte{}) != nil })
	testenv.Eventually(t, "the registered key is accepted", func() bool { return r.MayFetch(t.Context(), "n2", key) == nil })

	if _, err := c.Nodes.Revoke(t.Context(), "n2"); err != nil {
		t.Fatal(err)
	}
	if err := r.MayFetch(t.Context(), "n2", key); err == nil {
		t.Error("a revoked node may fetch the bundle")
	}
}

func TestStatusNotesARevisionFromAPeer(t *testing.T) {
	s := newFakeControl(t)
	b := bundleOf(t, "/1")
	n2 := s.newPeer(t, "n2", s.sign(1, 7, b), b)
	r := newDisconnectedAgent(t, s, "", peersOf(n2))
	r.mu.Lock()
	if r.disconnectedSince.IsZero() {
		t.Error("a control is thought to be there")
	}
	r.mu.Unlock()
	r.run()
	testenv.Eventually(t, "revision 7", func() bool { s.clock.advance(100 * time.Millisecond); return r.revision() == 7 })
	testenv.Eventually(t, "a note", func() bool {
		r.mu.Lock()
		defer r.mu.Unlock()
		notes := r.notes()
		return len(notes) == 1 &&
			notes[0] == "revision 7 was fetched from peer n2 because no control node was reachable"
	})
}

func TestInvalidReleasesOfPeersAreRejectedAndCounted(t *testing.T) {
	t.Parallel()
	s, stranger := newFakeControl(t), newFakeControl(t)
	a, b := bundleOf(t, "/1"), bundleOf(t, "/2")
	claimed := func(n *fakePeer, epoch, revision uint64) *fakePeer {
		n.Epoch, n.Revision = epoch, revision // regardless of its release head
		return n
	}
	for result, n := range map[string]*fakePeer{
		"unsigned":    s.newPeer(t, "n2", stranger.sign(1, 9, b), b),
		"older":       claimed(s.newPeer(t, "n2", s.sign(1, 4, b), b), 1, 9),
		"other_epoch": claimed(s.newPeer(t, "n2", s.sign(2, 9, b), b), 1, 9),
		"damaged":     s.newPeer(t, "n2", s.sign(1, 9, b), a), // a manifest with the wrong digest
		"unanswered":  claimed(&fakePeer{Peer: Peer{Name: "n2", Address: nowhere(t)}}, 1, 9),
	} {
		t.Run(result, func(t *testing.T) {
			if result == "damaged" { // the server sends only the bundle it serves, so pretend that it serves this one
				n.Revision = 9
			}
			r := newDisconnectedAgent(t, s, dataDirWith(t, s.sign(1, 5, a), a), peersOf(n)).run()
			s.clock.advance(peerFallbackDelay)
			testenv.Eventually(t, "it is counted", func() bool {
				s.clock.advance(100 * time.Millisecond)
				return r.PeerFetches()[result] > 0
			})
			if r.revision() != 5 || r.PeerFetches()["served"] > 0 {
				t.Errorf("the node serves revision %d", r.revision())
			}
		})
	}
}

// A member's gossip claims are not verified.
func TestPeerWithFalseClaimsIsBackedOff(t *testing.T) {
	s := newFakeControl(t)
	a := bundleOf(t, "/1")
	liar := Peer{Name: "n2", Epoch: 1, Revision: 9}
	r := newDisconnectedAgent(t, s, dataDirWith(t, s.sign(1, 5, a), a), func() []Peer { return []Peer{liar} })
	f := &peerFollower{agent: r.Agent, distrusted: make(map[string]distrust)}
	begun, attempts := s.clock.now(), 0
	for s.clock.now().Sub(begun) < 24*time.Hour {
		for _, node := range f.newerPeers(s.clock.now()) {
			attempts++
			f.failed(node, errOlder)
			liar.Revision += uint64(attempts % 2)
		}
		s.clock.advance(10 * time.Second)
	}
	if attempts < 24 || attempts > 30 {
		t.Errorf("it got %d requests in a day, want about one an hour", attempts)
	}
	s.clock.advance(3 * time.Hour) // it claims nothing newer
	f.failed(peer.Node{Name: "n2"}, errOlder)
	s.clock.advance(distrustTime)
	if len(f.newerPeers(s.clock.now())) != 1 {
		t.Error("it is not forgiven")
	}
}

func TestPeerWithAnotherEpochOrAnOlderRevisionIsNotContacted(t *testing.T) {
	s := newFakeControl(t)
	a, b := bundleOf(t, "/1"), bundleOf(t, "/2")
	old, epoch, newer := s.newPeer(t, "n2", s.sign(1, 4, b), b), s.newPeer(t,
		"n3", s.sign(2, 9, b), b), s.newPeer(t, "n4", s.sign(1, 6, b), b)
	r := newDisconnectedAgent(t, s, dataDirWith(t, s.sign(1, 5, a), a), peersOf(old, epoch, newer)).run()
	s.clock.advance(peerFallbackDelay)
	testenv.Eventually(t, "revision 6", func() bool { return r.revision() == 6 })
	if old.requests.Load() > 0 || epoch.requests.Load() > 0 {
		t.Errorf("requests: %d to the older peer, %d to the one of another epoch", old.requests.Load(), epoch.requests.Load())
	}
}

func TestUnservableReleaseIsNotFetchedAgainForAWhile(t *testing.T) {
	t.Parallel()
	s := newFakeControl(t)
	bad, err := bundle.New([]bundle.Resource{{Key: bundle.Key{Kind: "unheard-of", Name: "x"}}})
	if err != nil {
		t.Fatal(err)
	}
	n2 := s.newPeer(t, "n2", s.sign(1, 7, bad), bad)
	r := newDisconnectedAgent(t, s, "", peersOf(n2)).run()
	s.clock.advance(emptyFallbackDelay)
	testenv.Eventually(t, "a refusal", func() bool { return r.PeerFetches()["refused"] == 1 })
	before := n2.requests.Load()
	testenv.Eventually(t, "it gets another request", func() bool {
		s.clock.advance(10 * time.Millisecond)
		return n2.requests.Load() > before
	})
	if n := r.PeerFetches()["refused"]; n != 1 {
		t.Errorf("it was fetched %d times", n)
	}
	testenv.Eventually(t, "it is tried again", func() bool { s.clock.advance(time.Second); return r.PeerFetches()["refused"] == 2 })
}

func TestManyPeersWithOneReleaseCostOneFetch(t *testing.T) {
	s := newFakeControl(t)
	b := bundleOf(t, "/1")
	release := s.sign(1, 7, b)
	var all []*fakePeer
	for _, name := range []string{"n2", "n3", "n4", "n5", "n6"} {
		all = append(all, s.newPeer(t, name, release, b))
	}
	r := newDisconnectedAgent(t, s, "", peersOf(all...)).run()
	testenv.Eventually(t, "revision 7", func() bool { s.clock.advance(100 * time.Millisecond); return r.revision() == 7 })
	testenv.Eventually(t, "it is counted", func() bool { return r.PeerFetches()["served"] == 1 })
	var requests int32
	for _, n := range all {
		requests += n.requests.Load()
	}
	if requests != maxPeersContacted {
		t.Errorf("%d peers got requests, want %d", requests, maxPeersContacted)
	}
}

func TestCrashingReleaseIsNotFetchedFromAPeer(t *testing.T) {
	s := newFakeControl(t)
	a, b := bundleOf(t, "/1"), bundleOf(t, "/2")
	bad := s.sign(1, 2, b)
	dir := dataDirWith(t, s.sign(1, 1, a), a)
	directory, err := bundle.OpenDirectory(dir + "/bundles")
	if err != nil {
		t.Fatal(err)
	}
	if err := directory.SaveTrial(bundle.Trial{Release: bad, Tries: maxCrashes}); err != nil {
		t.Fatal(err)
	}
	r := newDisconnectedAgent(t, s, dir, peersOf(s.newPeer(t, "n2", bad, b))).run()
	s.clock.advance(peerFallbackDelay)
	testenv.Eventually(t, "a refusal", func() bool { return r.PeerFetches()["refused"] == 1 })
	if r.revision() != 1 {
		t.Errorf("the node serves revision %d", r.revision())
	}
}
