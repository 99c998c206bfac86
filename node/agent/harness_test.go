package agent

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/node"
	"github.com/pyserve/pyserve/node/nodetest"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// patience is the timeout for every network event.
const patience = time.Minute

// clock is advanced by the test.
type clock struct{ ahead atomic.Int64 }

func (c *clock) now() time.Time           { return time.Now().Add(time.Duration(c.ahead.Load())) }
func (c *clock) advance(by time.Duration) { c.ahead.Add(int64(by)) }

// fakeControl is a control node driven by the test.
type fakeControl struct {
	fleetv1.UnimplementedFleetServer
	clock        *clock
	authority    *identity.CA
	address      string
	server       *grpc.Server
	streams      chan *fakeStream
	unresponsive bool // streams are accepted but never read

	renewals   atomic.Int32
	failRenews atomic.Bool
}

// newFakeControl starts a fakeControl on a loopback port.
func newFakeControl(t *testing.T) *fakeControl {
	t.Helper()
	s := &fakeControl{clock: &clock{}, streams: make(chan *fakeStream, 16)}
	var err error
	if s.authority, err = identity.Open(identity.Options{Dir: t.TempDir(), Now: s.clock.now}); err != nil {
		t.Fatal(err)
	}
	s.listen(t, "127.0.0.1:0")
	return s
}

// listen serves until the test ends.
func (s *fakeControl) listen(t *testing.T, address string) {
	t.Helper()
	l, err := net.Listen("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	s.address = l.Addr().String()
	config, err := s.authority.ServerTLS("c1")
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer(grpc.Creds(credentials.NewTLS(config)))
	s.server = server
	fleetv1.RegisterFleetServer(server, s)
	done := make(chan struct{})
	go func() {
		defer close(done)
		if err := server.Serve(l); err != nil && !errors.Is(err, grpc.ErrServerStopped) {
			t.Error(err)
		}
	}()
	t.Cleanup(func() {
		server.Stop()
		<-done
	})
}

// Connect implements the service. It passes the stream to the test.
func (s *fakeControl) Connect(stream grpc.BidiStreamingServer[fleetv1.FromNode, fleetv1.ToNode]) error {
	w := &fakeStream{stream: stream, in: make(chan *fleetv1.FromNode, 1000), left: make(chan struct{}), end: make(chan error, 1)}
	s.streams <- w
	if !s.unresponsive {
		go w.receive() // exits when the handler returns and the stream closes
	}
	select {
	case err := <-w.end:
		return err
	case <-w.left:
		return nil
	case <-stream.Context().Done():
		return context.Cause(stream.Context())
	}
}

// Renew implements the service.
func (s *fakeControl) Renew(_ context.Context, m *fleetv1.RenewRequest) (*fleetv1.RenewResponse, error) {
	s.renewals.Add(1)
	if s.failRenews.Load() {
		return nil, errors.New("no renewals today")
	}
	id, err := s.authority.IssueNode("n1", m.GetCertificateRequest())
	return &fleetv1.RenewResponse{Identity: id}, err
}

// identity returns a new identity issued by s.
func (s *fakeControl) identity(t *testing.T) *Identity {
	t.Helper()
	keyPEM, request, err := newKey("n1")
	if err != nil {
		t.Fatal(err)
	}
	issued, err := s.authority.IssueNode("n1", request)
	if err != nil {
		t.Fatal(err)
	}
	id, err := newIdentity("n1", keyPEM, issued)
	if err != nil {
		t.Fatal(err)
	}
	return id
}

// sign returns the signed release of a bundle.
func (s *fakeControl) sign(epoch, revision uint64, b *bundle.Bundle) *fleetv1.Release {
	return bundle.Sign(s.authority.ReleaseKey(), epoch, revision, b.Digest())
}

// fakeStream is the control node's side of a stream.
type fakeStream struct {
	stream grpc.BidiStreamingServer[fleetv1.FromNode, fleetv1.ToNode]
	in     chan *fleetv1.FromNode
	left   chan struct{} // closed when the node closes the stream
	end    chan error
}

func (w *fakeStream) receive() {
	defer close(w.in)
	for {
		m, err := w.stream.Recv()
		if err != nil {
			if errors.Is(err, io.EOF) {
				close(w.left)
			}
			return
		}
		select {
		case w.in <- m:
		case <-w.stream.Context().Done():
			return
		}
	}
}

// accept waits for the node's next stream and its Hello.
func (s *fakeControl) accept(t *testing.T) (*fakeStream, *fleetv1.Hello) {
	t.Helper()
	select {
	case w := <-s.streams:
		m := w.next(t)
		if m.GetHello() == nil {
			t.Fatalf("the stream begins with %v", m)
		}
		return w, m.GetHello()
	case <-time.After(patience):
		t.Fatal("the node opens no stream")
		return nil, nil
	}
}

// welcome accepts a stream and sends a Welcome.
func (s *fakeControl) welcome(t *testing.T) *fakeStream {
	t.Helper()
	w, _ := s.accept(t)
	w.send(t, &fleetv1.ToNode{Message: &fleetv1.ToNode_Welcome{Welcome: &fleetv1.Welcome{ControlName: "c1"}}})
	return w
}

func (w *fakeStream) send(t *testing.T, m *fleetv1.ToNode) {
	t.Helper()
	if err := w.stream.Send(m); err != nil {
		t.Fatal(err)
	}
}

// next returns the node's next message, or nil at the end of the stream.
func (w *fakeStream) next(t *testing.T) *fleetv1.FromNode {
	t.Helper()
	select {
	case m := <-w.in:
		return m
	case <-time.After(patience):
		t.Fatal("the node sends nothing")
		return nil
	}
}

// nextResponse returns the node's next non-Status message.
func (w *fakeStream) nextResponse(t *testing.T) *fleetv1.FromNode {
	t.Helper()
	for {
		if m := w.next(t); m.GetStatus() == nil {
			return m
		}
	}
}

// status waits for a Status for which ok returns true.
func (w *fakeStream) status(t *testing.T, what string, ok func(*fleetv1.Status) bool) *fleetv1.Status {
	t.Helper()
	for deadline := time.Now().Add(patience); time.Now().Before(deadline); {
		m := w.next(t)
		if m == nil {
			t.Fatal("the stream is over")
		}
		if s := m.GetStatus(); s != nil && ok(s) {
			return s
		}
	}
	t.Fatalf("no status with %s", what)
	return nil
}

// offerHead sends the head of an offer.
func (w *fakeStream) offerHead(t *testing.T, nonce uint64, release *fleetv1.Release, base *bundle.Bundle) {
	t.Helper()
	head := &fleetv1.Offer{Nonce: nonce, Release: release}
	if base != nil {
		digest := base.Digest()
		head.BaseDigest = digest[:]
	}
	w.send(t, &fleetv1.ToNode{Message: &fleetv1.ToNode_Offer{Offer: head}})
}

// offerLastPart sends a whole delta as the last part of an offer.
func (w *fakeStream) offerLastPart(t *testing.T, nonce uint64, delta bundle.Delta) {
	t.Helper()
	w.send(t, &fleetv1.ToNode{Message: &fleetv1.ToNode_OfferPart{OfferPart: lastPart(nonce, delta)}})
}

func lastPart(nonce uint64, delta bundle.Delta) *fleetv1.OfferPart {
	part := &fleetv1.OfferPart{Nonce: nonce, Last: true}
	for _, k := range delta.Removed {
		part.Removed = append(part.Removed, &fleetv1.ResourceKey{Kind: string(k.Kind), Name: k.Name})
	}
	for _, r := range delta.Upserted {
		part.Upserted = append(part.Upserted, &fleetv1.Resource{Kind: string(r.Kind), Name: r.Name, Body: r.Body})
	}
	return part
}

// offer sends an offer, as a delta if there is a base, and returns the response.
func (w *fakeStream) offer(t *testing.T, nonce uint64, release *fleetv1.Release, base, b *bundle.Bundle) *fleetv1.FromNode {
	t.Helper()
	w.offerHead(t, nonce, release, base)
	w.offerLastPart(t, nonce, bundle.Between(base, b))
	return w.nextResponse(t)
}

func (w *fakeStream) commit(t *testing.T, nonce uint64) {
	t.Helper()
	w.send(t, &fleetv1.ToNode{Message: &fleetv1.ToNode_Commit{Commit: &fleetv1.Commit{Nonce: nonce}}})
}

func (w *fakeStream) abort(t *testing.T, nonce uint64) {
	t.Helper()
	w.send(t, &fleetv1.ToNode{Message: &fleetv1.ToNode_Abort{Abort: &fleetv1.Abort{Nonce: nonce}}})
}

// serve offers and commits a bundle, and fails if the node rejects it.
func (w *fakeStream) serve(t *testing.T, nonce uint64, release *fleetv1.Release, base, b *bundle.Bundle) {
	t.Helper()
	checkPrepared(t, w.offer(t, nonce, release, base, b), nonce)
	w.commit(t, nonce)
	m := w.nextResponse(t)
	if m.GetCommitted().GetNonce() != nonce || m.GetCommitted().GetApplied().GetRevision() != release.GetRevision() {
		t.Fatalf("the response to Commit is %v", m)
	}
}

func checkPrepared(t *testing.T, m *fleetv1.FromNode, nonce uint64) {
	t.Helper()
	if m.GetPrepared().GetNonce() != nonce || len(m.GetPrepared().GetRefusals()) > 0 {
		t.Fatalf("the response is %v, want offer %d prepared", m, nonce)
	}
}

func checkRefused(t *testing.T, m *fleetv1.FromNode, nonce uint64, field, reason string) {
	t.Helper()
	refusals := m.GetPrepared().GetRefusals()
	if m.GetPrepared().GetNonce() != nonce || len(refusals) == 0 ||
		refusals[0].GetField() != field || !strings.Contains(refusals[0].GetReason(), reason) {
		t.Fatalf("the response is %v, want offer %d refused for %q: %q", m, nonce, field, reason)
	}
}

// bundleOf returns the bundle for a config with one route to a backend without health checks.
func bundleOf(t *testing.T, path string) *bundle.Bundle {
	t.Helper()
	if strings.Trim(path, "/0123456789") == "" {
		path = "/, name: " + path // a return from one numbered bundle to another must open no route
	}
	document := fmt.Sprintf("server:\n  host: 127.0.0.1\n  port: 8080\n  reverse_proxy:\n"+
		"    - {path: %s, host: 127.0.0.1, port: 1, health_check: {type: none}}\n", path)
	resources, problems := config.Parse([]byte(document), nil)
	if resources == nil {
		t.Fatal(problems)
	}
	b, err := bundle.Encode(resources)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// testAgent is a node with its agent.
type testAgent struct {
	*Agent
	node *node.Node
	dir  string
	log  *nodetest.Journal
	stop func() // stops Run and waits for it
}

// testOptions configure newTestAgent. All are optional.
type testOptions struct {
	dir, listen string
	controls    []string
	identity    *Identity
	now         func() time.Time
	welcomed    func(*Identity) error
	peers       func() []Peer
	copied      func(bool)
	token       string
}

// newTestAgent creates and boots a node and its agent on a dedicated port.
func newTestAgent(t *testing.T, s *fakeControl, o testOptions) *testAgent {
	t.Helper()
	if o.dir == "" {
		o.dir = t.TempDir()
	}
	if o.listen == "" {
		o.listen = "127.0.0.1:0"
	}
	if o.controls == nil {
		o.controls = []string{s.address}
	}
	if o.identity == nil {
		o.identity = s.identity(t)
	}
	r := &testAgent{dir: o.dir, log: &nodetest.Journal{}, stop: func() {}}
	var err error
	if r.node, err = node.New(node.Options{Listen: o.listen}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		r.stop()
		if err := r.node.Stop(t.Context()); err != nil && t.Context().Err() == nil {
			t.Error(err)
		}
	})
	r.Agent, err = New(Options{
		Node: r.node, Identity: o.identity, Controls: o.controls, DataDir: o.dir, Version: "test", Token: o.token,
		Gossip: func() string {
			return "127.0.0.1:7946"
		}, OnIdentity: o.welcomed, Peers: o.peers, OnCopied: o.copied, Logger: r.log.Logger(), Now: o.now,
	})
	if err != nil {
		t.Fatal(err)
	}
	r.Boot()
	return r
}

// newConnectedAgent starts a fakeControl and a node connected to it.
func newConnectedAgent(t *testing.T) (*fakeControl, *testAgent, *fakeStream) {
	t.Helper()
	s := newFakeControl(t)
	r := newTestAgent(t, s, testOptions{}).run()
	return s, r, s.welcome(t)
}

// run runs the agent until the test ends.
func (r *testAgent) run() *testAgent {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		r.Run(ctx)
	}()
	r.stop = func() {
		cancel()
		<-done
	}
	return r
}

func (r *testAgent) revision() uint64 { return r.node.Applied().GetRevision() }

// recorder is a stream that records sent messages.
type recorder struct {
	grpc.ClientStream
	sent []*fleetv1.FromNode
}

func (r *recorder) Send(m *fleetv1.FromNode) error {
	r.sent = append(r.sent, m)
	return nil
}

func (r *recorder) Recv() (*fleetv1.ToNode, error) { return nil, io.EOF }
