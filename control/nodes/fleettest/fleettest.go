// Package fleettest provides an in-memory fleet stream and a fake node for tests. Neither uses a clock, so
// both work with testing/synctest.
package fleettest

import (
	"context"
	"errors"
	"io"

	"github.com/pyserve/pyserve/config/model"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// Stream is the server end of a [Conn], like the stream that gRPC passes to a handler. Send blocks until the
// node receives the message or the stream ends.
type Stream struct{ conn *Conn }

// Context returns a context that is canceled when the connection breaks or the handler returns.
func (s Stream) Context() context.Context { return s.conn.ctx }

func (s Stream) Send(m *fleetv1.ToNode) error {
	select {
	case s.conn.toNode <- m:
		return nil
	case <-s.conn.ctx.Done():
		return context.Cause(s.conn.ctx)
	}
}

func (s Stream) Recv() (*fleetv1.FromNode, error) {
	select {
	case m := <-s.conn.fromNode:
		return m, nil
	case <-s.conn.closed:
		return nil, io.EOF
	case <-s.conn.ctx.Done():
		return nil, context.Cause(s.conn.ctx)
	}
}

// Conn is the node's end of a stream. It is not safe for concurrent use.
type Conn struct {
	toNode   chan *fleetv1.ToNode
	fromNode chan *fleetv1.FromNode
	closed   chan struct{} // closed by CloseSend
	ctx      context.Context
	cancel   context.CancelCauseFunc
	done     chan struct{} // closed when the handler has returned
	err      error
}

// ErrBroken is the error that the handler sees after Break.
var ErrBroken = errors.New("connection reset by peer")

var errReturned = errors.New("handler returned")

// Open runs a handler on a new stream in a goroutine, which exits after Break or CloseSend, or when the
// handler returns.
func Open(serve func(Stream) error) *Conn {
	c := &Conn{
		toNode: make(chan *fleetv1.ToNode), fromNode: make(chan *fleetv1.FromNode),
		closed: make(chan struct{}), done: make(chan struct{}),
	}
	c.ctx, c.cancel = context.WithCancelCause(context.Background())
	go func() {
		defer close(c.done)
		c.err = serve(Stream{c})
		c.cancel(errReturned)
	}()
	return c
}

// Send sends a message to the handler. It returns false if the stream has ended.
func (c *Conn) Send(m *fleetv1.FromNode) bool {
	select {
	case c.fromNode <- m:
		return true
	case <-c.ctx.Done():
		return false
	}
}

// Receive returns the handler's next message, or nil if the stream has ended.
func (c *Conn) Receive() *fleetv1.ToNode {
	select {
	case m := <-c.toNode:
		return m
	case <-c.ctx.Done():
		return nil
	}
}

// Messages returns the channel of incoming messages, for use in a select.
func (c *Conn) Messages() <-chan *fleetv1.ToNode { return c.toNode }

// Done returns a channel that is closed when the stream ends.
func (c *Conn) Done() <-chan struct{} { return c.ctx.Done() }

// CloseSend closes the send direction of the stream.
func (c *Conn) CloseSend() { close(c.closed) }

// Break simulates a lost connection.
func (c *Conn) Break() { c.cancel(ErrBroken) }

// Wait waits for the handler to return and returns its error.
func (c *Conn) Wait() error {
	<-c.done
	return c.err
}

// Hello returns a node's first message.
func Hello(name string, applied *fleetv1.Release) *fleetv1.FromNode {
	return &fleetv1.FromNode{Message: &fleetv1.FromNode_Hello{Hello: &fleetv1.Hello{
		Name: name, BootId: "boot", Version: "test", Applied: applied, Options: model.NewerOptions(),
	}}}
}

// Prepared returns a response to an offer. If refusals is empty, it accepts the offer.
func Prepared(nonce uint64, refusals ...*fleetv1.Refusal) *fleetv1.FromNode {
	return &fleetv1.FromNode{Message: &fleetv1.FromNode_Prepared{Prepared: &fleetv1.Prepared{Nonce: nonce, Refusals: refusals}}}
}

// Committed returns a commit acknowledgment.
func Committed(nonce uint64, applied *fleetv1.Release) *fleetv1.FromNode {
	return &fleetv1.FromNode{Message: &fleetv1.FromNode_Committed{Committed: &fleetv1.Committed{Nonce: nonce, Applied: applied}}}
}

// NeedFull returns a message reporting that a delta could not be applied.
func NeedFull(nonce uint64, reason string) *fleetv1.FromNode {
	return &fleetv1.FromNode{Message: &fleetv1.FromNode_NeedFull{NeedFull: &fleetv1.NeedFull{Nonce: nonce, Reason: reason}}}
}

// Status returns the report that a node sends every second.
func Status(m *fleetv1.Status) *fleetv1.FromNode {
	return &fleetv1.FromNode{Message: &fleetv1.FromNode_Status{Status: m}}
}

// Leaving returns a graceful shutdown announcement.
func Leaving() *fleetv1.FromNode {
	return &fleetv1.FromNode{Message: &fleetv1.FromNode_Leaving{Leaving: &fleetv1.Leaving{}}}
}

// Refusal returns a refusal reason.
func Refusal(field, reason string) *fleetv1.Refusal {
	return &fleetv1.Refusal{Field: field, Reason: reason}
}
