package main

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gorilla/websocket"
)

// closedSocket records how a WebSocket closed.
type closedSocket struct {
	at        time.Time
	goingAway bool // closed with 1001
	reopened  bool // the client reconnected to another node
}

// socketClients holds many idle WebSocket connections to one node. When a connection is closed, its client
// reconnects to another node.
type socketClients struct {
	path, node string
	otherNodes []string // used in turn
	turn       atomic.Uint32
	overHTTP2  *http2Dialer
	stopped    atomic.Bool
	group      sync.WaitGroup

	mu     sync.Mutex // guards the fields below
	open   map[*websocket.Conn]struct{}
	closed []closedSocket
}

func newSocketClients(path, node string, otherNodes ...string) *socketClients {
	return &socketClients{
		path: path, node: node, otherNodes: otherNodes, overHTTP2: newHTTP2Dialer(), open: make(map[*websocket.Conn]struct{}),
	}
}

// connect opens count WebSockets, of which overHTTP2 use HTTP/2.
func (c *socketClients) connect(ctx context.Context, count, overHTTP2 int) error {
	http1 := &websocket.Dialer{HandshakeTimeout: readyTime, ReadBufferSize: 512, WriteBufferSize: 512}
	http2 := &websocket.Dialer{HandshakeTimeout: readyTime, ReadBufferSize: 512, WriteBufferSize: 512, NetDialContext: c.overHTTP2.dial}
	slots, failed := make(chan struct{}, dialAtOnce), make(chan error, count)
	var dialling sync.WaitGroup
	for i := range count {
		dialer := http1
		if i < overHTTP2 {
			dialer = http2
		}
		slots <- struct{}{}
		dialling.Go(func() {
			defer func() { <-slots }()
			conn, err := c.dial(ctx, dialer, c.node)
			if err != nil {
				failed <- err
				return
			}
			c.group.Go(func() { c.hold(ctx, dialer, conn) })
		})
	}
	dialling.Wait()
	select {
	case err := <-failed:
		return err
	default:
		return nil
	}
}

func (c *socketClients) dial(ctx context.Context, dialer *websocket.Dialer, address string) (*websocket.Conn, error) {
	conn, _, err := dialer.DialContext(ctx, "ws://"+address+c.path, nil)
	if err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.stopped.Load() {
		conn.Close()
		return nil, errors.New("the measurement has ended")
	}
	c.open[conn] = struct{}{}
	return conn, nil
}

// hold waits until a WebSocket is closed, replaces it, and holds the replacement until close is called.
func (c *socketClients) hold(ctx context.Context, dialer *websocket.Dialer, conn *websocket.Conn) {
	_, _, err := conn.ReadMessage()
	c.drop(conn)
	if c.stopped.Load() {
		return
	}
	s := closedSocket{at: time.Now(), goingAway: websocket.IsCloseError(err, websocket.CloseGoingAway)}
	conn, err = c.dial(ctx, dialer, c.otherNodes[int(c.turn.Add(1))%len(c.otherNodes)])
	s.reopened = err == nil
	c.mu.Lock()
	c.closed = append(c.closed, s)
	c.mu.Unlock()
	if err != nil {
		return
	}
	conn.ReadMessage() // blocks until close
	c.drop(conn)
}

func (c *socketClients) drop(conn *websocket.Conn) {
	conn.Close()
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.open, conn)
}

// closedSockets returns the WebSockets that were closed so far.
func (c *socketClients) closedSockets() []closedSocket {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.closed)
}

func (c *socketClients) close() {
	c.stopped.Store(true)
	c.mu.Lock()
	for conn := range c.open {
		conn.Close()
	}
	c.mu.Unlock()
	c.group.Wait()
	c.overHTTP2.close()
}
