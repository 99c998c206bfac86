package http1conn

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"time"

	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/proxy/deadline"
	"github.com/pyserve/pyserve/node/telemetry/meter"
	"github.com/pyserve/pyserve/node/wire/forwarded"
	"github.com/pyserve/pyserve/node/wire/http1"
	"github.com/pyserve/pyserve/node/wire/socket"
)

// conn is a client's HTTP/1 connection. It has one exchange at a time.
type conn struct {
	deadline.Watch
	server   *Server
	nc       net.Conn
	tcp      *socket.Conn // nc; nil over TLS
	socket   *socket.Conn // nc, or the connection below TLS; nil if it is not TCP
	stale    func() bool
	number   uint32
	tunneled bool // a tunnel owns the connection
	asleep   bool // the connection is idle and has no goroutine

	common proxy.Connection
	x      *proxy.Exchange // nil while the connection is idle
	in     *input          // of x
	logins proxy.Logins

	wait       *socket.Conn       // tcp, if it can wait for data without a buffer
	ready      func(uintptr) bool // takeReady, bound once to save an allocation for each wait
	got        int
	failed     error
	idleBuffer []byte // if wait is nil
	idle       int64  // when its idle time ends

	closing bool // the response said that the connection closes
	broken  bool // the connection must end with a TCP reset
	unread  bool // some of the client's data was not read
	// delivers is that the backend gets the rest of the request's body after the response. It does not if none of the body had come
	// by then: the client may be a proxy that does not know of the body, and sends another client's request next.
	delivers bool
}

// idleBufferSize is the size of the buffer of an idle connection that cannot wait without one.
const idleBufferSize = 512

func newConn(s *Server, nc net.Conn, tcp *socket.Conn, client netip.Addr, stale func() bool) *conn {
	c := &conn{server: s, nc: nc, socket: tcp, stale: stale, number: s.numbers.Add(1)}
	c.common = proxy.Connection{Client: forwarded.Client{Peer: client}, Logins: &c.logins, Source: s.Source, Clock: s.Sweeper}
	c.ClientConn = nc
	if tcp != nil {
		c.Socket, _ = tcp.SyscallConn() // the error is that of a closed connection, which the first read reports
		c.Counters = c.Socket
	}
	if plain, ok := nc.(*socket.Conn); ok {
		c.tcp, c.wait = plain, waitable(plain)
	} else {
		c.common.Client.Secure, c.common.Client.Subject = tcp != nil, proxy.SubjectOf(nc)
	}
	if c.wait != nil {
		c.ready, c.Sleeper = c.takeReady, c.tcp
	} else {
		c.idleBuffer = make([]byte, idleBufferSize)
	}
	return c
}

// continueHTTP2 serves HTTP/2 to a client that has sent its preface (RFC 9113 section 3.3).
func (c *conn) continueHTTP2() {
	read := bytes.Clone(c.in.buf[:c.in.filled])
	if c.Arm(&c.Timer, deadline.PhaseNone, 0) {
		c.releaseExchange()
		c.server.ServeHTTP2(c.nc, io.MultiReader(bytes.NewReader(read), c.nc), c.common.Client.Peer, c.stale)
	}
}

// serve handles the connection until it ends, or is idle and needs no goroutine (sleeps). Call it again when there is data.
func (c *conn) serve() (sleeps bool) {
	defer func() {
		if !sleeps { // also after a panic, or a drain would never end
			c.end()
			c.server.Proxy.Meter.AddConnections(c.number, -1)
			c.server.Ended()
		}
	}()
	return c.run()
}

func (c *conn) run() (sleeps bool) {
	for c.waitForRequest() && c.handleRequests() {
	}
	if c.x != nil {
		c.finish()
	}
	return c.asleep
}

// end closes the connection, unless a tunnel owns it.
func (c *conn) end() {
	c.logins.Close()
	if !c.tunneled {
		c.server.Forget(&c.Watch)
		if c.broken {
			c.reset()
		}
		c.nc.Close() // the error is that of a closed connection
	}
}

// waitForRequest waits for the client's next request. An idle connection holds no exchange, and after a while no goroutine either;
// its timeout continues.
func (c *conn) waitForRequest() bool {
	if !c.asleep && !c.beginIdle() {
		return false
	}
	c.asleep = false
	if !c.waitForBytes() {
		if c.asleep = c.sleepRequested(); c.asleep {
			c.Timer.Set(deadline.PhaseAsleep, c.idle)
		}
		return false
	}
	return c.endIdle()
}

// beginIdle starts the timeout for the next request.
func (c *conn) beginIdle() bool {
	c.idle = c.server.After(c.server.idleTimeout())
	return c.Arm(&c.Timer, deadline.PhaseIdle, c.idle)
}

// endIdle ends that timeout. It returns false if it was reached before the request came.
func (c *conn) endIdle() bool {
	if head := c.server.After(c.server.headTimeout()); !c.Arm(&c.Timer, deadline.PhaseHead, head) {
		if !c.sleepRequested() { // the request came at that moment
			return false
		}
		c.Timer.Set(deadline.PhaseHead, head)
	}
	c.Unpark()
	return true
}

// sleepRequested reports whether the sweeper ended the wait only to free the goroutine, and resets the interruption.
func (c *conn) sleepRequested() bool {
	if c.Interrupted() != deadline.CauseSleep {
		return false
	}
	c.nc.SetReadDeadline(time.Time{})
	c.Forgive()
	return true
}

func (c *conn) waitForBytes() bool {
	if c.wait != nil {
		if err := c.waitReady(); err != nil || c.failed != nil || c.got == 0 {
			return false
		}
		c.in.filled = c.got
		return true
	}
	if c.x != nil {
		c.releaseExchange()
	}
	n, err := c.nc.Read(c.idleBuffer)
	if n == 0 || err != nil && err != io.EOF {
		return false
	}
	c.acquireExchange()
	c.in.filled = copy(c.in.buf, c.idleBuffer[:n])
	return true
}

// acquireExchange takes an exchange from the pool.
func (c *conn) acquireExchange() {
	c.in = c.server.inputs.Get().(*input)
	c.in.filled, c.x = 0, c.in.x
	c.x.Attach(&c.common, &c.Watch, c, c.number)
}

// releaseExchange returns the exchange to the pool, unless its buffers have grown too large.
func (c *conn) releaseExchange() {
	in := c.in
	c.x, c.in = nil, nil
	if in.x.Detach() && max(cap(in.buf), cap(in.scratch), cap(in.out)) <= proxy.MaxPooledSize {
		c.server.inputs.Put(in)
	}
}

// handleRequests serves requests until the buffer is empty. It reports whether the connection stays open.
func (c *conn) handleRequests() bool {
	for {
		n, ok := c.readHead()
		if !ok || !c.handleRequest(n) {
			return false
		}
		if c.in.filled == 0 {
			return true
		}
		if !c.Arm(&c.Timer, deadline.PhaseHead, c.server.After(c.server.headTimeout())) {
			return false
		}
	}
}

// handleRequest serves the request whose head is the first n bytes of the buffer, and removes it from there. It reports whether the connection
// stays open.
func (c *conn) handleRequest(n int) bool {
	c.in.headEnd, c.in.next, c.in.end, c.in.dechunk = n, n, n, false
	c.awaitShortBody()
	c.Begin()
	c.closing = true // until a response says otherwise
	f := c.x.Handle()
	if c.tunneled || c.closing || f != nil && f.Status == 0 {
		c.unread = c.in.next < c.in.filled || !c.bodyConsumed()
		return false
	}
	if !c.bodyConsumed() { // only the end of the connection tells the client
		c.unread = true
		return false
	}
	if c.Cause() != deadline.CauseNone { // the interruption was that of the backend, or is over
		c.nc.SetDeadline(time.Time{})
		c.Reset()
	}
	rest := max(c.in.next, c.in.end) // the copy for a mirror may have read the body again, and only a part of it
	c.in.filled = copy(c.in.buf, c.in.buf[rest:c.in.filled])
	return true
}

// readHead reads the head of a request whose first bytes are in the buffer. It responds to an invalid one.
func (c *conn) readHead() (int, bool) {
	x := c.x
	x.Request.Reset()
	for {
		n, err := x.Request.Parse(c.in.buf[:c.in.filled])
		if err != nil {
			c.reject(err)
			return 0, false
		}
		if n > 0 {
			return n, true
		}
		if c.in.filled == len(c.in.buf) {
			c.in.double()
		}
		m, err := c.nc.Read(c.in.buf[c.in.filled:])
		if c.in.filled += m; m == 0 {
			if c.Interrupted() == deadline.CauseTimeout {
				c.respondRejected(http.StatusRequestTimeout, "The request head timed out.", err)
			}
			return 0, false
		}
	}
}

// reject handles data that is not a valid head.
func (c *conn) reject(err error) {
	var reason http1.Reason
	errors.As(err, &reason)
	first := c.Requests() == 0 // later, the preface could be a part of a request's body
	if first && reason == http1.HTTP2Preface {
		c.continueHTTP2()
		return
	}
	c.server.Proxy.Meter.Rejected(meter.Client, int(reason))
	if first && reason == http1.UnknownProtocol && !c.common.Client.Secure {
		// A client of another protocol cannot read a response. For HTTP/2, an invalid preface is a connection error (RFC 9113
		// section 3.4).
		c.server.Proxy.Logger.Debug("connection closed", "client", c.common.Client.Peer, "error", err)
		return
	}
	c.respondRejected(reason.Status(), "The request is invalid: "+reason.String()+".", err)
}

// respondRejected responds to a request that could not be parsed.
func (c *conn) respondRejected(status int, sentence string, err error) {
	c.unread = true
	c.Timer.Clear() // the time for the head may be up; the response has its own
	if c.Arm(&c.Timer, deadline.PhaseBody, c.server.After(writeTimeout)) {
		c.x.Reject(status, sentence, err, c.in.buf[:c.in.filled])
	}
}

// finish reads what the client still sends for a while. Closing a connection with unread data would destroy a response that the
// client has not read yet (RFC 9112 section 9.6).
func (c *conn) finish() {
	x := c.x
	if !c.tunneled && !c.broken && c.unread && x.Responded() && c.Interrupted() != deadline.CauseDrain && c.Interrupted() != deadline.CauseClientGone {
		c.linger()
	}
	c.releaseExchange()
}

const (
	lingerTimeout = 5 * time.Second
	// writeTimeout is for the proxy's own responses, for a 101 and for each other 1xx.
	writeTimeout = 10 * time.Second
)

func (c *conn) linger() {
	c.Timer.Clear()
	if half, ok := c.nc.(interface{ CloseWrite() error }); !ok || half.CloseWrite() != nil {
		return
	}
	if c.nc.SetReadDeadline(time.Now().Add(lingerTimeout)) != nil || c.server.Cutting() {
		return
	}
	for {
		if _, err := c.nc.Read(c.in.buf); err != nil {
			return
		}
	}
}

func (c *conn) Version() string {
	if c.x.Request.Minor == 0 {
		return "1.0"
	}
	return "1.1"
}

func (c *conn) Received(forwarded int64) int64 { return forwarded }

func (c *conn) Rewind(unframed bool) {
	c.in.dechunk = unframed
	c.in.rewind(&c.x.Request.Head, c.x.MaxBody())
}

func (c *conn) Buffered() (wire []byte, done bool, err error) { return c.in.buffered() }

func (c *conn) Unbuffered() (*socket.Conn, *http1.Body) {
	if c.tcp == nil || c.in.next != c.in.filled {
		return nil, nil
	}
	return c.tcp, &c.in.body
}

// EndsWithin leaves the body in the buffer.
func (c *conn) EndsWithin(d time.Duration, most int) bool {
	c.Rewind(false)
	if c.nc.SetReadDeadline(time.Now().Add(d)) != nil {
		return false
	}
	defer c.nc.SetReadDeadline(time.Time{}) // as in SendInterim
	for {
		wire, done, err := c.Buffered()
		switch {
		case err != nil, c.in.filled-c.in.headEnd > most+most/8: // the framing of the chunks included
			return false
		case done:
			return c.in.body.Trailer().Len() == 0
		case len(wire) > 0:
			continue
		}
		if c.in.filled == len(c.in.buf) {
			c.in.double()
		}
		n, _ := c.nc.Read(c.in.buf[c.in.filled:])
		if c.in.filled += n; n == 0 {
			return false
		}
	}
}

func (c *conn) ReadMore() (wire []byte, done bool, err error) {
	wire, done, err = c.Buffered()
	if err != nil || done || len(wire) > 0 {
		return wire, done, err
	}
	c.in.compact()
	n, err := c.nc.Read(c.in.buf[c.in.filled:])
	if c.in.filled += n; n > 0 {
		return c.Buffered()
	}
	if err == io.EOF {
		err = fmt.Errorf("%w: %w", c.in.body.EOF(), io.ErrUnexpectedEOF)
	}
	return nil, false, err
}

// bodyConsumed reports whether the whole body of the request was read, or is in the buffer.
func (c *conn) bodyConsumed() bool {
	if all, known := c.x.BodyRead(); known {
		return all
	}
	c.Rewind(false)
	for {
		wire, done, err := c.Buffered()
		if err != nil || len(wire) == 0 && !done {
			return false
		}
		if done {
			return true
		}
	}
}

// mustClose reports whether the connection ends with this response.
func (c *conn) mustClose() bool {
	x := c.x
	return !x.Request.KeepAlive || c.server.Leaving.Load() || c.stale != nil && c.stale() || !c.bodyConsumed()
}

// SendInterim has a deadline of its own: the phase is the wait for the backend, and its end does not interrupt writes to the
// client. If this resets a deadline that the sweeper has just set, the next phase finds its time expired.
func (c *conn) SendInterim(status int, reason, header []byte) error {
	out, err := http1.AppendStatusLine(c.in.out[:0], status, reason)
	if err != nil {
		return err
	}
	c.in.out = http1.AppendHeadEnd(append(out, header...))
	if err := c.nc.SetWriteDeadline(time.Now().Add(writeTimeout)); err != nil {
		return err
	}
	if _, err := c.nc.Write(c.in.out); err != nil {
		return err
	}
	return c.nc.SetWriteDeadline(time.Time{})
}

func (c *conn) SendOwn(status int, fields, body []byte) error {
	x := c.x
	c.closing = c.mustClose() || status == http.StatusBadRequest || status == http.StatusRequestTimeout || status == http.StatusNotImplemented
	out, err := http1.AppendStatusLine(c.in.out[:0], status, http.StatusText(status))
	if err != nil {
		return err
	}
	out = append(out, fields...)
	if c.closing {
		out = append(out, "Connection: close\r\n"...)
	} else if x.Request.Minor == 0 {
		out = append(out, "Connection: keep-alive\r\n"...)
	}
	out = append(out, c.server.Date()...)
	out = http1.AppendHeadEnd(out)
	x.BeginResponse(status)
	if x.Request.Method != http1.HEAD {
		out = append(out, body...)
		x.CountSent(len(body))
	}
	c.in.out = out
	if !c.Arm(&c.Timer, deadline.PhaseBody, c.server.After(writeTimeout)) { // the time of the backend was up, not that of the client
		c.Timer.Set(deadline.PhaseBody, c.server.After(writeTimeout))
	}
	if _, err := c.nc.Write(out); err != nil {
		c.closing = true
		return fmt.Errorf("write the response: %w", err)
	}
	return nil
}
