package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	"github.com/pyserve/pyserve/e2e/bench/harness"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// These intervals match the real agent's, so that a light node puts the same load on the control node.
const (
	statusInterval = time.Second
	shortestPause  = 250 * time.Millisecond
	otherPause     = 100 * time.Millisecond // replaces shortestPause if there are other control nodes
	longestPause   = 5 * time.Second
)

// maxMessage is the agent's message size limit.
const maxMessage = bundle.MaxBytes + 1<<20

// streamWindow is the agent's HTTP/2 flow control window.
const streamWindow = 4 << 20

// lightNode is a node without a data plane. It keeps its bundle when disconnected.
type lightNode struct {
	name   string
	number int
	fleet  *lightFleet
	tls    *tls.Config
	boot   string

	mu      sync.Mutex // guards the fields below
	release *fleetv1.Release
	bundle  *bundle.Bundle
	cancel  context.CancelFunc // closes the stream and stops reconnecting; nil if not running
	done    chan struct{}
}

// serving returns the release and bundle that the node serves.
func (n *lightNode) serving() (*fleetv1.Release, *bundle.Bundle) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.release, n.bundle
}

func (n *lightNode) serve(release *fleetv1.Release, b *bundle.Bundle) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.release, n.bundle = release, b
}

// connect maintains a stream to a control node until disconnect is called.
func (n *lightNode) connect() {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	n.mu.Lock()
	n.cancel, n.done = cancel, done
	n.mu.Unlock()
	go func() {
		defer close(done)
		n.run(ctx)
	}()
}

// disconnect closes the stream without notifying the control node and waits for the goroutine.
func (n *lightNode) disconnect() {
	n.mu.Lock()
	cancel, done := n.cancel, n.done
	n.cancel = nil
	n.mu.Unlock()
	if cancel != nil {
		cancel()
		<-done
	}
}

// run reconnects with the agent's backoff: a random delay up to a limit that doubles after each failure and
// is reset by a Welcome.
func (n *lightNode) run(ctx context.Context) {
	var limit time.Duration
	addresses := n.fleet.addresses
	for attempt := n.number; ctx.Err() == nil; attempt++ { // each node starts at a different control node
		welcomed, err := n.runStream(ctx, addresses[attempt%len(addresses)])
		if ctx.Err() != nil {
			return
		}
		n.fleet.addBreak(err)
		if welcomed {
			limit = 0
		}
		shortest := shortestPause
		if len(addresses) > 1 {
			shortest = otherPause
		}
		limit = min(max(2*limit, shortest), longestPause)
		wait := rand.N(limit) + 10*time.Millisecond
		var moved *redirected
		if errors.As(err, &moved) && len(addresses) > 1 {
			wait = rand.N(moved.spread + 1)
		}
		harness.Sleep(ctx, wait) // the loop checks ctx
	}
}

// runStream opens one stream and serves it until it breaks or ctx is done. welcomed reports whether a Welcome
// was received.
func (n *lightNode) runStream(ctx context.Context, address string) (welcomed bool, err error) {
	conn, err := grpc.NewClient("passthrough:///"+address,
		grpc.WithTransportCredentials(credentials.NewTLS(n.tls)),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 5 * time.Second, PermitWithoutStream: true}),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxMessage)),
		grpc.WithStaticStreamWindowSize(streamWindow), grpc.WithStaticConnWindowSize(streamWindow),
		grpc.WithStatsHandler(&n.fleet.received),
	)
	if err != nil {
		return false, err
	}
	defer conn.Close()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := fleetv1.NewFleetClient(conn).Connect(ctx)
	if err != nil {
		return false, err
	}
	c := &session{node: n, stream: stream, messages: make(chan *fleetv1.ToNode), failed: make(chan error, 1), ctx: ctx}
	var receiving sync.WaitGroup
	receiving.Go(c.receive)
	defer receiving.Wait()
	defer cancel() // runs before receiving.Wait
	err = c.run()
	if c.welcomed {
		n.fleet.connected.Add(-1)
	}
	return c.welcomed, err
}

// session is a light node's side of a stream. Only the node's run goroutine sends on the stream.
type session struct {
	node     *lightNode
	stream   grpc.BidiStreamingClient[fleetv1.FromNode, fleetv1.ToNode]
	messages chan *fleetv1.ToNode
	failed   chan error // capacity 1
	ctx      context.Context
	welcomed bool
	offer    *offer
	ready    *prepared
	lists    *fleetv1.EndpointVersion
}

// offer is a bundle that is being received.
type offer struct {
	head  *fleetv1.Offer
	delta bundle.Delta
	parts digester
}

// prepared is a bundle awaiting its Commit.
type prepared struct {
	nonce   uint64
	release *fleetv1.Release
	bundle  *bundle.Bundle
}

func (c *session) receive() {
	for {
		m, err := c.stream.Recv()
		if err != nil {
			c.failed <- err
			return
		}
		select {
		case c.messages <- m:
		case <-c.ctx.Done():
			c.failed <- context.Cause(c.ctx)
			return
		}
	}
}

func (c *session) run() error {
	release, _ := c.node.serving()
	hello := fleettest.Hello(c.node.name, release)
	hello.GetHello().BootId, hello.GetHello().Stored = c.node.boot, release
	if c.node.fleet.onEndpoints != nil {
		hello.GetHello().Endpoints = &fleetv1.KnownEndpoints{}
	}
	if err := c.stream.Send(hello); err != nil {
		return c.failure(err)
	}
	// Jitter keeps the nodes from reporting in lockstep.
	ticker := time.NewTicker(statusInterval + rand.N(20*time.Millisecond))
	defer ticker.Stop()
	for {
		var err error
		select {
		case m := <-c.messages:
			err = c.handle(m)
		case <-ticker.C:
			err = c.status()
		case err := <-c.failed:
			return err
		}
		if err != nil {
			return c.failure(err)
		}
	}
}

// failure returns the reason a Send failed: gRPC returns only io.EOF from Send, and the reason from Recv.
func (c *session) failure(err error) error {
	if !errors.Is(err, io.EOF) {
		return err
	}
	for {
		select {
		case <-c.messages: // received before the stream ended
		case reason := <-c.failed:
			return reason
		}
	}
}

func (c *session) handle(m *fleetv1.ToNode) error {
	switch m := m.GetMessage().(type) {
	case *fleetv1.ToNode_Welcome:
		c.welcomed = true
		c.node.fleet.welcomed()
		return c.status()
	case *fleetv1.ToNode_Offer:
		return c.startOffer(m.Offer)
	case *fleetv1.ToNode_OfferPart:
		if c.offer != nil && c.offer.head.GetNonce() == m.OfferPart.GetNonce() {
			return c.addPart(m.OfferPart)
		}
	case *fleetv1.ToNode_Commit:
		if c.ready != nil && c.ready.nonce == m.Commit.GetNonce() {
			return c.commit()
		}
	case *fleetv1.ToNode_Endpoints:
		c.node.fleet.onEndpoints(m.Endpoints)
		c.lists = cmp.Or(m.Endpoints.GetVersion(), c.lists)
	case *fleetv1.ToNode_Abort:
		c.offer, c.ready = nil, nil
	case *fleetv1.ToNode_Redirect:
		return &redirected{m.Redirect.GetSpread().AsDuration()}
	}
	return nil
}

// redirected is the error that closes the stream to a stopping control node.
type redirected struct{ spread time.Duration }

// Error implements error.
func (*redirected) Error() string { return "control node is stopping" }

func (c *session) startOffer(head *fleetv1.Offer) error {
	c.ready, c.offer = nil, &offer{head: head, parts: newDigester()}
	if raw := head.GetBaseDigest(); len(raw) > 0 {
		base, err := bundle.ParseDigest(raw)
		if err != nil {
			return fmt.Errorf("control node sent an invalid base digest: %w", err)
		}
		c.offer.delta.Base = base
	}
	return nil
}

// addPart adds a part of the offer and, after the last one, prepares the bundle. Like the agent, it rejects
// an invalid bundle. It also records the rejection, which in the benchmark indicates a bug.
func (c *session) addPart(m *fleetv1.OfferPart) error {
	o := c.offer
	fleettest.AppendPart(&o.delta, m)
	o.parts.add(m)
	if !m.GetLast() {
		return nil
	}
	c.offer = nil
	nonce, release := o.head.GetNonce(), o.head.GetRelease()
	_, base := c.node.serving()
	b, err := c.node.fleet.bundles.get(bundleKey{o.delta.Base, o.parts.sum(), sumOf(release)}, base, o.delta, release)
	switch {
	case err != nil && o.delta.Base != bundle.Digest{}:
		c.node.fleet.addInvalid(err)
		return c.stream.Send(fleettest.NeedFull(nonce, err.Error()))
	case err != nil:
		c.node.fleet.addInvalid(err)
		return c.stream.Send(fleettest.Prepared(nonce, fleettest.Refusal("", err.Error())))
	}
	c.ready = &prepared{nonce, release, b}
	return c.stream.Send(fleettest.Prepared(nonce))
}

// commit starts serving the prepared bundle. Like the agent, it sends a Status message first and then the
// Committed message.
func (c *session) commit() error {
	p := c.ready
	c.ready = nil
	c.node.serve(p.release, p.bundle)
	c.node.fleet.committed()
	if err := c.status(); err != nil {
		return err
	}
	return c.stream.Send(fleettest.Committed(p.nonce, p.release))
}

func (c *session) status() error {
	release, _ := c.node.serving()
	m := &fleetv1.Status{Applied: release, GossipAddress: "127.0.0.1:7946", EndpointLists: c.lists}
	if release != nil {
		m.Listen = "127.0.0.1:8000"
	}
	return c.stream.Send(fleettest.Status(m))
}
