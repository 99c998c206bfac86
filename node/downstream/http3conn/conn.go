package http3conn

import (
	"errors"
	"sync"
	"time"

	"github.com/quic-go/quic-go"

	"github.com/pyserve/pyserve/node/proxy"
)

const (
	// goAwayGrace is the grace period after the first GOAWAY, for requests already in transit.
	goAwayGrace = time.Second
	// lingerTime is how long a connection stays open after its last response, so that the response can reach the
	// client. It is needed because quic-go does not report delivery.
	lingerTime = 3 * time.Second
	// goAwayTime is the time allowed for the final GOAWAY to arrive before the connection is closed.
	goAwayTime = 250 * time.Millisecond
	// lastStream is the highest client stream ID. A GOAWAY with this ID announces a graceful shutdown (RFC
	// 9114 section 5.2).
	lastStream quic.StreamID = 1<<62 - 4
)

// conn is an HTTP/3 client connection.
type conn struct {
	server *Server
	quic   *quic.Conn
	common proxy.Connection
	stale  func() bool
	// running tracks the connection's goroutines.
	running sync.WaitGroup

	// mu guards the fields below.
	mu       sync.Mutex
	control  *quic.SendStream // nil until opened
	opened   [streamDecoder + 1]bool
	flood    flood
	requests int           // requests in progress
	idleAt   time.Time     // start of the idle period
	next     quic.StreamID // lowest stream ID above all served streams
	leaving  bool          // GOAWAY was sent
	refusing bool          // new streams are rejected
	end      *time.Timer   // timer for the next shutdown step, or nil
}

// serve serves requests until the connection closes.
func (c *conn) serve() {
	c.fail(c.openControl())
	c.running.Go(c.acceptUni)
	for {
		stream, err := c.quic.AcceptStream(c.quic.Context())
		if err != nil {
			break // the connection is closed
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

// reject resets a request as unprocessed, so the client can retry it on another connection (RFC 9114 section
// 4.1.1).
func reject(stream *quic.Stream) {
	stream.CancelRead(codeRequestRejected)
	stream.CancelWrite(codeRequestRejected)
}

// fail closes the connection if err is a connError.
func (c *conn) fail(err error) {
	if e, ok := errors.AsType[*connError](err); ok {
		c.server.Proxy.Logger.Debug("closing an HTTP/3 connection", "client", c.common.Peer, "reason", e.reason)
		c.quic.CloseWithError(e.code, e.reason)
	}
}

// enter registers a new request on stream id. It returns false if the final GOAWAY has been sent.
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

// enterTunnel counts a tunnel, in addition to the request that opened it.
func (c *conn) enterTunnel() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.requests++
}

// leave records the end of a request or tunnel.
func (c *conn) leave() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.requests--
	c.idleAt = time.Now()
	if c.requests == 0 && c.refusing {
		c.after(lingerTime, c.close)
	}
}

// after schedules step, replacing any pending step. The caller holds mu.
func (c *conn) after(d time.Duration, step func()) {
	if c.end != nil {
		c.end.Stop()
	}
	c.end = time.AfterFunc(d, step)
}

// GoAway starts a graceful shutdown. In-flight requests are served, as are those arriving within
// goAwayGrace.
func (c *conn) GoAway() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.leaving {
		return
	}
	c.leaving = true
	c.sendGoAway(lastStream)
	c.after(goAwayGrace, c.refuse)
}

// refuse sends the final GOAWAY, rejects new requests, and closes the connection once it is idle.
func (c *conn) refuse() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.refusing {
		return
	}
	c.leaving, c.refusing = true, true
	c.sendGoAway(c.next)
	if c.requests == 0 {
		c.after(max(goAwayTime, lingerTime-time.Since(c.idleAt)), c.close)
	}
}

// close closes the connection if it is still idle.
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
