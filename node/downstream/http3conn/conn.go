package http3conn

import (
	"errors"
	"sync"
	"time"

	"github.com/quic-go/quic-go"

	"github.com/pyserve/pyserve/node/proxy"
)

const (
	// lastRequests is how long requests are served after the first GOAWAY: the client may have sent them before it arrived.
	lastRequests = time.Second
	// deliveryTime is how long a connection stays open after its last response, unless the client closes it. quic-go does not report when the
	// client has everything.
	deliveryTime = 3 * time.Second
	// goAwayTime is how long the last GOAWAY has to arrive before the connection is closed.
	goAwayTime = 250 * time.Millisecond
	// lastStream is the highest stream that a client can open. GOAWAY with it announces that another one follows (RFC 9114 section 5.2).
	lastStream quic.StreamID = 1<<62 - 4
)

// conn is a client's connection.
type conn struct {
	server *Server
	quic   *quic.Conn
	common proxy.Connection
	stale  func() bool
	// running are the goroutines of the connection.
	running sync.WaitGroup

	// mu guards the fields below.
	mu       sync.Mutex
	control  *quic.SendStream // nil: not open yet
	opened   [streamDecoder + 1]bool
	flood    flood
	requests int           // in progress
	idleAt   time.Time     // since when there has been no request
	next     quic.StreamID // above the highest stream that is served
	leaving  bool          // the client was asked to open no more streams
	refusing bool          // later streams are rejected
	end      *time.Timer   // of the next step after leaving; nil: none
}

// serve serves requests until the connection ends.
func (c *conn) serve() {
	c.fail(c.openControl())
	c.running.Go(c.acceptUni)
	for {
		stream, err := c.quic.AcceptStream(c.quic.Context())
		if err != nil {
			break // the connection has ended
		}
		if !c.enter(stream.StreamID()) {
			reject(stream)
			continue
		}
		c.running.Go(func() {
			defer c.leave()
			c.fail(c.server.serveStream(c, stream))
		})
	}
	c.running.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.end != nil {
		c.end.Stop()
	}
}

// reject tells the client that a request was not processed and can be repeated on another connection (RFC 9114 section 4.1.1).
func reject(stream *quic.Stream) {
	stream.CancelRead(codeRequestRejected)
	stream.CancelWrite(codeRequestRejected)
}

// fail ends the connection if err is a connError.
func (c *conn) fail(err error) {
	if e, ok := errors.AsType[*connError](err); ok {
		c.server.Proxy.Logger.Debug("closing an HTTP/3 connection", "client", c.common.Client.Peer, "reason", e.reason)
		c.quic.CloseWithError(e.code, e.reason)
	}
}

// enter counts a request. It returns false if the client was asked to use another connection before.
func (c *conn) enter(id quic.StreamID) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.refusing {
		return false
	}
	c.requests++
	c.next = max(c.next, id+4)
	return true
}

// enterTunnel counts a tunnel beside the request that has opened it.
func (c *conn) enterTunnel() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.requests++
}

// leave ends a request or a tunnel.
func (c *conn) leave() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.requests--
	c.idleAt = time.Now()
	if c.requests == 0 && c.refusing {
		c.after(deliveryTime, c.close)
	}
}

// after calls step later, instead of an earlier one. The caller holds mu.
func (c *conn) after(d time.Duration, step func()) {
	if c.end != nil {
		c.end.Stop()
	}
	c.end = time.AfterFunc(d, step)
}

// GoAway asks the client to use another connection. Requests in progress are served, and those that come within lastRequests.
func (c *conn) GoAway() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.leaving {
		return
	}
	c.leaving = true
	c.sendGoAway(lastStream)
	c.after(lastRequests, c.refuse)
}

// refuse rejects later requests, and closes the connection when there is none.
func (c *conn) refuse() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.refusing {
		return
	}
	c.leaving, c.refusing = true, true
	c.sendGoAway(c.next)
	if c.requests == 0 {
		c.after(max(goAwayTime, deliveryTime-time.Since(c.idleAt)), c.close)
	}
}

// close closes the connection, unless a request has come.
func (c *conn) close() {
	c.mu.Lock()
	busy := c.requests > 0
	c.mu.Unlock()
	if !busy {
		c.quic.CloseWithError(codeNoError, "")
	}
}

func (c *conn) Cut() { c.quic.CloseWithError(codeNoError, "") }

func (c *conn) IdleSince() (since int64, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.server.Now() - int64(time.Since(c.idleAt)), c.requests == 0 && !c.leaving
}

func (c *conn) CloseIdle() bool {
	_, idle := c.IdleSince()
	if idle {
		c.refuse()
	}
	return idle
}
