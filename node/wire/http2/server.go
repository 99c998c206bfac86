package http2

import (
	"io"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/pyserve/pyserve/node/budget"
	"github.com/pyserve/pyserve/node/wire/loop"
)

const (
	// MaxStreams is the limit on concurrent requests per connection.
	MaxStreams = 250
	// firstWindow is the receive window of a new stream. It is at least the default window that clients assume
	// before receiving SETTINGS. Each window can grow to maxStreamWindow, and their combined growth is limited
	// to spareWindow, so a connection buffers at most MaxStreams*firstWindow + spareWindow = 32 MiB of request
	// bodies.
	firstWindow = 64 << 10
	spareWindow = 16 << 20
	// goAwayTimeout is the time to wait after GOAWAY for requests still in transit, once no request is
	// active.
	goAwayTimeout = time.Second
	// goAwayGrace is the grace period for new requests after GOAWAY, which the client may read late. Later
	// requests are refused and must be retried on another connection.
	goAwayGrace = 10 * time.Second
	maxStreamID = 1<<31 - 1
	// rememberedResets is the number of recently reset streams whose in-flight frames are ignored. It equals
	// MaxStreams because all streams may be reset at once.
	rememberedResets = MaxStreams
	// maxUnread is the amount of queued output above which new requests wait. Flow control does not limit
	// bodiless responses, such as those to HEAD.
	maxUnread = 1 << 20
)

const preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

// Server is a connection from a client.
type Server struct {
	endpoint
	// Owner is charged for queued frames. Set it before Serve.
	Owner budget.Owner
	// Loops, if set before Serve, runs the handlers under load; see Stream.Task.
	Loops *loop.Set
	gate  loop.Gate

	pool     *sync.Pool
	handle   func(*Stream)
	running  sync.WaitGroup // active streams
	starting []*Stream      // used only by the reader; see startRequests

	// Guarded by mu.
	last       uint32    // highest stream ID opened by the client
	active     int       // number of running handlers
	waiting    []*Stream // queued requests; see isBusy
	leaving    bool      // GOAWAY was sent
	left       time.Time // when GOAWAY was sent
	refuses    bool      // new requests are refused; see goAwayGrace
	lastServed uint32    // highest stream ID accepted before refusing
	resets     []uint32  // ring buffer of recently reset stream IDs
	reset      int       // position in resets

	readerEnded bool

	idleTimeout time.Duration
	idleSince   time.Time
	idle        *time.Timer // nil without a timeout or after close
}

// NewServer returns a Server for conn, which must enforce its own write timeouts. The connection is closed
// after idleTimeout without requests; zero means never. pool caches streams and workers runs the handlers;
// both may be shared between servers.
func NewServer(conn net.Conn, pool *sync.Pool, workers *Workers, idleTimeout time.Duration) *Server {
	c := &Server{pool: pool, idleTimeout: idleTimeout, idleSince: time.Now()}
	c.begin(conn)
	c.server, c.workers, c.firstWindow, c.spareWindow = c, workers, firstWindow, spareWindow
	c.decoder.kept = "accept" // needed to format the error response
	out := appendFrameHeader(nil, 4*6, frameSettings, 0, 0)
	out = appendSetting(out, settingMaxConcurrentStreams, MaxStreams)
	out = appendSetting(out, settingInitialWindowSize, firstWindow)
	out = appendSetting(out, settingMaxHeaderListSize, maxHeaderList)
	out = appendSetting(out, settingEnableConnect, 1)
	c.writer.out = appendWindowUpdate(out, 0, connectionWindow-defaultWindow)
	return c
}

// Serve serves the connection until it ends. On return, all streams are closed and all output is written; the
// caller closes conn. handle is called in a separate goroutine for each request and must eventually close the
// stream.
func (c *Server) Serve(handle func(*Stream)) {
	c.start(handle)
	err := c.readPreface()
	if err == nil {
		err = c.readFrames()
	}
	c.mu.Lock()
	if c.idle != nil {
		c.idle.Stop()
		c.idle = nil
	}
	if code := codeOf(err); (code != NoError || c.leaving) && c.err == nil {
		last := c.last
		if c.refuses {
			last = c.lastServed
		}
		c.writer.out = appendGoAway(c.writer.out, last, code) // later streams were not processed
		c.flush()
	}
	c.readerEnded = true
	c.failStreams(err)
	c.mu.Unlock()
	c.running.Wait()
	c.writes.Wait()
	c.mu.Lock()
	if c.err == nil {
		c.err = ErrClosed // prevents further writes
	}
	c.writer.memory.Release()
	c.mu.Unlock()
	c.writes.Wait()
}

func (c *Server) start(handle func(*Stream)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.handle = handle
	c.flush()
	if c.idleTimeout > 0 {
		c.idle = time.AfterFunc(c.idleTimeout, c.checkIdle)
	}
}

func (c *Server) readPreface() error {
	var got [len(preface)]byte
	if _, err := io.ReadFull(c.conn, got[:]); err != nil {
		return err
	}
	if string(got[:]) != preface {
		return protocolError("invalid client preface")
	}
	return nil
}

// checkIdle shuts down the connection after the idle timeout. Polling is cheaper than resetting the timer for
// each request.
func (c *Server) checkIdle() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.idle == nil {
		return
	}
	left := c.idleTimeout
	if c.active == 0 {
		left -= time.Since(c.idleSince)
	}
	if left > 0 {
		c.idle.Reset(left)
	} else {
		c.goAway()
	}
}

// GoAway starts a graceful shutdown; requests in progress are completed. It may be called at any time.
func (c *Server) GoAway() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.goAway()
}

func (c *Server) goAway() {
	if c.leaving || c.readerEnded || c.err != nil { // Serve might not wait for a write started this late
		return
	}
	c.leaving, c.left = true, time.Now()
	c.writer.out = appendGoAway(c.writer.out, maxStreamID, NoError)
	if c.handle != nil {
		c.flush()
	}
	c.leave()
}

// leave sets a read deadline of goAwayTimeout if no request is active, and clears the deadline otherwise.
func (c *Server) leave() {
	until := time.Time{}
	if c.active == 0 {
		until = time.Now().Add(goAwayTimeout)
	}
	c.conn.SetReadDeadline(until) // fails only on a closed connection
}

// The functions below handle frames from the client. The caller holds mu.

// isIdle reports whether the client has not opened this stream.
func (c *Server) isIdle(id uint32) bool { return id > c.last }

// receive handles a header section.
func (c *Server) receive(id uint32, in *section) error {
	s := c.streams[id]
	switch {
	case s != nil && s.ended:
		return c.resetStream(id, StreamClosed, "HEADERS after END_STREAM")
	case s != nil && (!in.end || s.left > 0 || !validTrailer(in.fields)):
		return c.resetStream(id, ProtocolError, "invalid trailers")
	case s != nil:
		s.trailer, in.fields = in.fields, s.takeFields()
		s.end()
		c.arrived(s)
		return nil
	case id <= c.last && !c.hasReset(id):
		return &connectionError{StreamClosed, "HEADERS on a closed stream"}
	case id <= c.last:
		return nil
	}
	if c.leaving && !c.refuses && time.Since(c.left) > goAwayGrace {
		c.refuses, c.lastServed = true, c.last
		c.writer.out = appendGoAway(c.writer.out, c.last, NoError)
	}
	c.last = id
	return c.open(id, in)
}

// open starts a new stream.
func (c *Server) open(id uint32, in *section) error {
	if err := c.flood.add(0); err != nil { // rejected requests may have exceeded the limit
		return err
	}
	s, _ := c.pool.Get().(*Stream)
	if s == nil {
		s = newStream()
	}
	s.renew(&c.endpoint)
	code := NoError
	switch {
	case in.selfDependent:
		code = ProtocolError
	case len(c.streams) >= MaxStreams, c.refuses:
		code = RefusedStream
	}
	if code != NoError {
		c.pool.Put(s)
		c.rememberReset(id)
		return c.resetStream(id, code, "")
	}
	s.id, s.final, s.left, s.urgency, s.bodiless = id, true, contentLength(in.fields), urgency(in.fields), in.end
	s.read, in.fields = in.fields, s.takeFields()
	c.streams[id] = s
	if in.end {
		s.end()
	}
	if c.isBusy() {
		c.waiting = append(c.waiting, s)
		return nil
	}
	c.activate(s)
	c.starting = append(c.starting, s)
	return nil
}

// startRequests starts new requests after a batch of frames has been processed. By then a short request body has
// arrived in full, and requests that were already reset can be skipped.
func (c *Server) startRequests() {
	for i, s := range c.starting {
		c.starting[i] = nil
		if s.Err() != nil {
			c.closeStream(s)
		} else {
			c.startHandler(s)
		}
	}
	c.starting = c.starting[:0]
}

func (c *Server) startHandler(s *Stream) {
	if !c.Loops.Go(&c.gate, s.runTask) {
		c.workers.Go(s.run)
	}
}

// isBusy reports whether new requests must wait, either because too many handlers are running, which can happen
// after the client resets streams, or because the client is not reading its responses.
func (c *Server) isBusy() bool { return c.active >= MaxStreams || len(c.writer.out) > maxUnread }

// runWaiting starts queued requests while there is capacity.
func (c *Server) runWaiting() {
	for len(c.waiting) > 0 && !c.isBusy() {
		next := c.waiting[0]
		c.waiting = slices.Delete(c.waiting, 0, 1)
		if next.err != nil { // reset while queued
			c.release(next)
		} else {
			c.activate(next)
			c.startHandler(next)
		}
	}
}

// activate counts a stream as active and prepares it for its handler goroutine.
func (c *Server) activate(s *Stream) {
	if s.run == nil {
		// Created once to avoid allocations per request.
		s.run = func() { s.conn.server.handle(s) }
		s.runTask = func(t *loop.Task) {
			s.task = t
			s.run()
		}
	}
	c.running.Add(1)
	if c.active++; c.active == 1 && c.leaving {
		c.leave()
	}
}

// hasReset reports whether a stream was reset recently.
func (c *Server) hasReset(id uint32) bool { return slices.Contains(c.resets, id) }

func (c *Server) rememberReset(id uint32) {
	if len(c.resets) < rememberedResets {
		c.resets = append(c.resets, id)
		return
	}
	c.resets[c.reset] = id
	c.reset = (c.reset + 1) % rememberedResets
}

// closeStream closes a stream after its request has been handled.
func (c *Server) closeStream(s *Stream) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if s.closed {
		return
	}
	s.closed = true
	code := InternalError
	if s.sentEnd {
		code = NoError          // the client may stop sending its request (RFC 9113 section 8.1)
		c.flood.earn(resetCost) // also offsets the reset that gRPC clients send in reply
	}
	if c.streams[s.id] != nil {
		s.abort(code, ErrClosed)
	}
	c.release(s)
	c.active--
	c.runWaiting()
	if c.active == 0 {
		if c.idleSince = time.Now(); c.leaving {
			c.leave()
		}
	}
	c.running.Done()
}

// release frees a stream's memory and returns it to the pool.
func (c *Server) release(s *Stream) {
	s.window.memory.Release()
	c.spareWindow += s.window.size - firstWindow
	if cap(s.data) > maxSpare {
		s.data = nil
	}
	if !s.awaitsWriter {
		c.pool.Put(s)
	}
}
