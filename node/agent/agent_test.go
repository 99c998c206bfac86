package agent

import (
	"context"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/node/nodetest/porttest"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// nowhere returns an address that refuses connections.
func nowhere(t *testing.T) string {
	t.Helper()
	return porttest.Closed(t).String()
}

// store saves bundles in a node's data directory, as a commit does.
func store(t *testing.T, dir string, s *fakeControl, bundles ...*bundle.Bundle) {
	t.Helper()
	d, err := bundle.OpenDirectory(filepath.Join(dir, "bundles"))
	if err != nil {
		t.Fatal(err)
	}
	for i, b := range bundles {
		staged, err := d.Stage(s.sign(1, uint64(i+1), b), b, 1)
		if err != nil {
			t.Fatal(err)
		}
		if err := staged.Commit(bundle.KeepCurrent); err != nil {
			t.Fatal(err)
		}
	}
}

func damage(t *testing.T, dir, file string) {
	t.Helper()
	path := filepath.Join(dir, "bundles", file)
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	data[len(data)/2] ^= 1
	if err := os.WriteFile(path, data, 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestNodeServesFromItsDiskWithoutControl(t *testing.T) {
	s, dir := newFakeControl(t), t.TempDir()
	store(t, dir, s, bundleOf(t, "/a"), bundleOf(t, "/b"))
	r := newTestAgent(t, s, testOptions{dir: dir, controls: []string{nowhere(t)}})
	if r.revision() != 2 || !r.node.Ready() {
		t.Fatalf("serves revision %d", r.revision())
	}
	response, err := http.Get("http://" + r.node.ListenAddress() + "/elsewhere")
	if err != nil {
		t.Fatal(err)
	}
	response.Body.Close()
	http.DefaultClient.CloseIdleConnections()
	if response.StatusCode != http.StatusNotFound {
		t.Errorf("status %d", response.StatusCode)
	}
	r.run()
	testenv.Eventually(t, "the missing control is logged", func() bool { return r.log.Has("no connection to control") })
	if r.revision() != 2 {
		t.Errorf("serves revision %d without control", r.revision())
	}
}

func TestCorruptBundleFallsBackToThePreviousOne(t *testing.T) {
	s, dir := newFakeControl(t), t.TempDir()
	store(t, dir, s, bundleOf(t, "/a"), bundleOf(t, "/b"))
	damage(t, dir, "current.bundle")
	r := newTestAgent(t, s, testOptions{dir: dir})
	if r.revision() != 1 || !r.log.Has("skipped a bundle on disk") {
		t.Errorf("serves revision %d; the log says %s", r.revision(), r.log)
	}
}

func TestNodeWithoutAUsableBundleWaitsForControl(t *testing.T) {
	s, dir := newFakeControl(t), t.TempDir()
	store(t, dir, s, bundleOf(t, "/a"), bundleOf(t, "/b"))
	damage(t, dir, "current.bundle")
	damage(t, dir, "previous.bundle")
	r := newTestAgent(t, s, testOptions{dir: dir})
	if r.node.Ready() || !r.log.Has("no usable bundle on disk") {
		t.Errorf("serves revision %d; the log says %s", r.revision(), r.log)
	}
	r.run()
	w, hello := s.accept(t)
	if hello.GetApplied() != nil || hello.GetName() != "n1" || hello.GetVersion() != "test" || hello.GetBootId() == "" {
		t.Errorf("Hello is %v", hello)
	}
	w.send(t, &fleetv1.ToNode{Message: &fleetv1.ToNode_Welcome{Welcome: &fleetv1.Welcome{}}})
	b := bundleOf(t, "/c")
	w.serve(t, 1, s.sign(1, 3, b), nil, b) // the next bundle repairs the corruption
}

func TestBundleOnDiskWithAForeignSignatureIsNotServed(t *testing.T) {
	s, other, dir := newFakeControl(t), newFakeControl(t), t.TempDir()
	store(t, dir, other, bundleOf(t, "/a"))
	r := newTestAgent(t, s, testOptions{dir: dir})
	if r.node.Ready() || !r.log.Has(bundle.ErrSignature.Error()) {
		t.Errorf("serves revision %d; the log says %s", r.revision(), r.log)
	}
}

func TestFailedBootIsRetried(t *testing.T) {
	s, dir := newFakeControl(t), t.TempDir()
	store(t, dir, s, bundleOf(t, "/a"))
	taken := porttest.Listen(t)
	defer taken.Close()
	r := newTestAgent(t, s, testOptions{dir: dir, listen: taken.Addr().String(), controls: []string{nowhere(t)}})
	if r.node.Ready() || !r.log.Has("cannot serve the last known good bundle") {
		t.Fatalf("serves revision %d; the log says %s", r.revision(), r.log)
	}
	r.run()
	taken.Close()
	testenv.Eventually(t, "the port is free and served", r.node.Ready)
}

func TestBootFailureIsReportedToControl(t *testing.T) {
	t.Parallel()
	s, dir := newFakeControl(t), t.TempDir()
	b := bundleOf(t, "/a")
	store(t, dir, s, b)
	taken := porttest.Listen(t)
	defer taken.Close()
	r := newTestAgent(t, s, testOptions{dir: dir, listen: taken.Addr().String()}).run()
	w := s.welcome(t)
	status := w.status(t, "refusals", func(m *fleetv1.Status) bool { return len(m.GetRefusals()) > 0 })
	if refusal := status.GetRefusals()[0]; refusal.GetField() != "--listen" || !strings.Contains(refusal.GetReason(), "in use") {
		t.Errorf("got %v", refusal)
	}
	checkRefused(t, w.offer(t, 1, s.sign(1, 1, b), nil, b), 1, "--listen", "in use")
	taken.Close()
	w.serve(t, 2, s.sign(1, 1, b), nil, b)
	w.status(t, "no refusals", func(m *fleetv1.Status) bool { return len(m.GetRefusals()) == 0 })
	if !r.node.Ready() {
		t.Error("not ready")
	}
}

func TestNodeTriesAllItsControls(t *testing.T) {
	s := newFakeControl(t)
	r := newTestAgent(t, s, testOptions{controls: []string{nowhere(t), nowhere(t), s.address}}).run()
	s.welcome(t)
	testenv.Eventually(t, "connected", func() bool { return r.log.Has("connected to control") })
}

func TestNodeFindsAMovedControlByGossip(t *testing.T) {
	s := newFakeControl(t)
	r := newTestAgent(t, s, testOptions{controls: []string{nowhere(t)}})
	r.options.GossipControls = func() []string { return []string{"nonsense", s.address} }
	r.run()
	s.welcome(t)
	testenv.Eventually(t, "connected", func() bool { return r.Control() == s.address })
}

func TestSilentControlsAreTriedLast(t *testing.T) {
	var c controlRound
	known := []string{"a:1", "b:1", "c:1"}
	c.record("a:1", false)
	for range 20 {
		c.tried = nil
		if got := c.next(known); got[2] != "a:1" {
			t.Fatalf("got %v", got)
		}
	}
	c.record("a:1", true)
	if got := c.next(known); len(got) != 2 {
		t.Errorf("%v remain, want the two others", got)
	}
}

func TestNodeRemembersControlsFromControl(t *testing.T) {
	s := newFakeControl(t)
	dead, dir := nowhere(t), t.TempDir()
	r := newTestAgent(t, s, testOptions{dir: dir}).run()
	w, _ := s.accept(t)
	w.send(t, &fleetv1.ToNode{Message: &fleetv1.ToNode_Welcome{Welcome: &fleetv1.Welcome{Controls: []string{dead, s.address}}}})
	testenv.Eventually(t, "Welcome is kept", func() bool {
		id, err := LoadIdentity(dir)
		return err == nil && slices.Equal(id.Controls, []string{dead, s.address})
	})
	w.send(t, &fleetv1.ToNode{
		Message: &fleetv1.ToNode_Controls{Controls: &fleetv1.Controls{Endpoints: []string{s.address, "nonsense", "10.0.0.1:7400"}}},
	})
	testenv.Eventually(t, "what came since is kept", func() bool {
		id, err := LoadIdentity(dir)
		return err == nil && slices.Equal(id.Controls, []string{s.address, "10.0.0.1:7400"})
	})
	if got := r.identity.Load().Controls; len(got) != 2 {
		t.Errorf("it uses %v", got)
	}
}

func TestControlsAreTriedInRounds(t *testing.T) {
	var c controlRound
	configured, received := []string{"a:1", "b:1"}, []string{"b:1", "c:1"}
	last := ""
	firsts := map[string]bool{}
	for range 100 {
		round := map[string]bool{}
		for i := range 3 {
			next := c.next(configured, received)[0]
			c.record(next, true)
			if next == last {
				t.Fatalf("%s was tried twice in a row", next)
			}
			if i == 0 {
				firsts[next] = true
			}
			last = next
			round[next] = true
		}
		if len(round) != 3 {
			t.Fatalf("a round tried %v", round)
		}
	}
	if len(firsts) != 3 {
		t.Errorf("rounds begin with %v alone", firsts)
	}
}

func TestNodeReconnectsAfterABrokenStream(t *testing.T) {
	s, r, w := newConnectedAgent(t)
	b := bundleOf(t, "/a")
	w.serve(t, 1, s.sign(1, 1, b), nil, b)
	w.end <- status.Error(codes.Unavailable, "control is stopping")
	again, hello := s.accept(t)
	if hello.GetApplied().GetRevision() != 1 {
		t.Errorf("Hello says %v", hello.GetApplied())
	}
	// A new stream starts with a full report.
	again.send(t, &fleetv1.ToNode{Message: &fleetv1.ToNode_Welcome{Welcome: &fleetv1.Welcome{}}})
	again.status(t, "all backends", func(m *fleetv1.Status) bool { return m.GetBackendsFull() && len(m.GetBackends()) == 1 })
	testenv.Eventually(t, "the reason is logged", func() bool { return r.log.Has("control is stopping") })
}

func TestConnectionErrorIsLoggedOnce(t *testing.T) {
	s := newFakeControl(t)
	r := newTestAgent(t, s, testOptions{})
	down := status.Error(codes.Unavailable, "down")
	for range 3 {
		r.logConnectionError("a", down)
		r.logConnectionError("b", down)
	}
	if n := strings.Count(r.log.String(), "no connection to control"); n != 2 {
		t.Errorf("logged %d times, want once for each control: %s", n, r.log)
	}
	clear(r.loggedErrors) // as a Welcome does
	r.logConnectionError("a", down)
	if n := strings.Count(r.log.String(), "no connection to control"); n != 3 {
		t.Errorf("logged %d times, want again after a stream: %s", n, r.log)
	}
}

func TestWelcomeIsSavedForAStartWithoutControl(t *testing.T) {
	s := newFakeControl(t)
	got := make(chan *Identity, 8)
	r := newTestAgent(t, s, testOptions{welcomed: func(id *Identity) error { got <- id; return nil }}).run()
	w, _ := s.accept(t)
	w.send(t, &fleetv1.ToNode{Message: &fleetv1.ToNode_Welcome{Welcome: &fleetv1.Welcome{
		GossipKeys: [][]byte{make([]byte, 32)}, GossipSeeds: []string{"127.0.0.1:7402"},
	}}})
	id := <-got
	if len(id.GossipKeys) != 1 || len(id.GossipSeeds) != 1 {
		t.Errorf("got %v", id)
	}
	saved, err := LoadIdentity(r.dir)
	if err != nil || saved.GossipSeeds[0] != "127.0.0.1:7402" || saved.KeyPEM != id.KeyPEM {
		t.Errorf("saved %v, %v", saved, err)
	}
}

func TestCertificateIsRenewedInStreamAtHalfLifetime(t *testing.T) {
	t.Parallel()
	s := newFakeControl(t)
	r := newTestAgent(t, s, testOptions{now: s.clock.now}).run()
	w := s.welcome(t)
	w.status(t, "anything", func(*fleetv1.Status) bool { return true })
	before := r.identity.Load()
	if s.renewals.Load() != 0 {
		t.Fatal("renewed at once")
	}
	s.failRenews.Store(true)
	s.clock.advance(15 * time.Hour)
	testenv.Eventually(t, "a renewal was tried", func() bool {
		w.next(t)
		return r.log.Has("cannot renew the node's certificate")
	})
	// The node retries after a delay.
	for range 2 {
		w.status(t, "anything", func(*fleetv1.Status) bool { return true })
	}
	if n := s.renewals.Load(); n != 1 {
		t.Errorf("%d renewals were tried within 2 s", n)
	}
	s.failRenews.Store(false)
	s.clock.advance(renewalBackoff)
	testenv.Eventually(t, "renewed", func() bool {
		w.next(t)
		return r.identity.Load() != before
	})
	after := r.identity.Load()
	_, until := before.Lifetime()
	if _, later := after.Lifetime(); !later.After(until) || after.KeyPEM != before.KeyPEM || after.ClusterID != before.ClusterID {
		t.Errorf("renewed until %s, was until %s", later, until)
	}
	saved, err := LoadIdentity(r.dir)
	if err != nil || saved.CertificatePEM != after.CertificatePEM {
		t.Errorf("the renewed identity is not on disk: %v", err)
	}
}

func TestNodeAnnouncesDeparture(t *testing.T) {
	_, r, w := newConnectedAgent(t)
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		r.stop()
	}()
	if m := w.nextResponse(t); m.GetLeaving() == nil {
		t.Errorf("got %v, want Leaving", m)
	}
	if m := w.next(t); m != nil {
		t.Errorf("got %v after Leaving", m)
	}
	select {
	case <-stopped:
	case <-time.After(patience):
		t.Error("Run does not return")
	}
}

func TestNodeStopsWhenControlDoesNotRead(t *testing.T) {
	t.Parallel()
	s := newFakeControl(t)
	s.unresponsive = true
	r := newTestAgent(t, s, testOptions{}).run()
	<-s.streams
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		r.stop()
	}()
	select {
	case <-stopped:
	case <-time.After(patience):
		t.Error("Run does not return")
	}
}

func TestNodeStopsWhileControlIsUnreachable(t *testing.T) {
	s := newFakeControl(t)
	r := newTestAgent(t, s, testOptions{controls: []string{nowhere(t)}}).run()
	testenv.Eventually(t, "tried", func() bool { return r.log.Has("no connection to control") })
	r.stop()
}

func TestBackoffGrowsWithFullJitter(t *testing.T) {
	var b reconnectDelay
	for i := range 20 {
		limit := min(shortestPause<<i, longestPause)
		if pause := b.next(); pause <= 0 || pause > limit+10*time.Millisecond {
			t.Errorf("pause %d is %s, want at most %s", i, pause, limit)
		}
	}
	b.reset()
	if pause := b.next(); pause > shortestPause+10*time.Millisecond {
		t.Errorf("after a reset the pause is %s", pause)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := b.wait(ctx); err == nil {
		t.Error("the pause does not end with its context")
	}
}

func TestTextForControlIsSanitized(t *testing.T) {
	for text, want := range map[string]string{
		"":                        "",
		"plain":                   "plain",
		"a\xffb":                  "a\uFFFDb",
		strings.Repeat("é", 2000): strings.Repeat("é", maxTextBytes/2),
	} {
		if got := sanitize(text); got != want {
			t.Errorf("%.20q became %.20q", text, got)
		}
	}
}

func TestNoFallbackToABundleThatOpensARoute(t *testing.T) {
	t.Parallel()
	const open, closed = "/a", "/a, ip: {allow: [10.0.0.0/8]}"
	for _, c := range []struct {
		first, second string
		want          uint64
	}{{open, closed, 0}, {closed, open, 1}} {
		s, r, w := newConnectedAgent(t)
		for i, route := range []string{c.first, c.second} {
			b := bundleOf(t, route)
			w.serve(t, uint64(i+1), s.sign(1, uint64(i+1), b), nil, b)
		}
		r.stop()

		damage(t, r.dir, "current.bundle")
		if got := newTestAgent(t, s, testOptions{dir: r.dir}).revision(); got != c.want {
			t.Errorf("from %s to %s: a restart serves revision %d, want %d", c.first, c.second, got, c.want)
		}
	}
}
