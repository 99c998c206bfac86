package http2

import (
	"io"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/pyserve/pyserve/node/budget"
)

const (
	// MaxStreams is how many requests a client may have in progress on one connection.
	MaxStreams = 250
	// firstWindow is what a client may send on a new stream: not less than clients assume before they have read SETTINGS. Windows grow up to mostWindow,
	// all together by at most spareWindow. So a connection has at most MaxStreams*firstWindow + spareWindow = 32 MiB of requests in memory.
	firstWindow = 64 << 10
	spareWindow = 16 << 20
	// goAwayTimeout is how long a connection waits, after GOAWAY and the last request, for requests that were on their way.
	goAwayTimeout = time.Second
	// lateRequests is how long after GOAWAY new requests are served: the client may read it late. Then the client ignores it, and has to repeat them on
	// another connection.
	lateRequests = 10 * time.Second
	maxStreamID  = 1<<31 - 1
	// rememberedResets: frames for the last streams that were reset are ignored, since the client had not received the reset. All may be reset together.
	rememberedResets = MaxStreams
	// maxUnread is how many bytes may wait for the client to read before its next requests wait, too. Flow control does not limit responses without a
	// body, as to HEAD.
	maxUnread = 1 << 20
)

const preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

// Server is a connection to a client.
type Server struct {
	endpoint
	// Owner is charged for the frames that wait for the client. Set it before Serve.
	Owner budget.Owner

	pool     *sync.Pool
	workers  *Workers
	handle   func(*Stream)
	running  sync.WaitGroup // streams until they are closed
	starting []*Stream      // used by the reader only, see startRequests

	// Guarded by mu.
	last       uint32    // the highest stream that the client has opened
	active     int       // streams whose request is being handled
	waiting    []*Stream // requests that have to wait, see isBusy
	leaving    bool      // GOAWAY was sent
	left       time.Time // when
	refuses    bool      // new requests are refused, see lateRequests
	lastServed uint32    // the highest stream before them
	resets     []uint32  // a ring of rememberedResets
	reset      int       // position in resets

	readerEnded bool

	idleTimeout time.Duration
	idleSince   time.Time
	idle        *time.Timer // nil: there is no timeout, or the connection has ended
}

// NewServer prepares HTTP/2 on a connection of a client. It sets no deadline for writes: conn must end those that take too long. A connection without
// requests ends after idleTimeout; 0: never. pool has the memory of streams, and workers run the requests, of this and other
// servers.
func NewServer(conn net.Conn, pool *sync.Pool, workers *Workers, idleTimeout time.Duration) *Server {
	c := &Server{pool: pool, workers: workers, idleTimeout: idleTimeout, idleSince: time.Now()}
	c.begin(conn)
	c.server, c.firstWindow, c.spareWindow = c, firstWindow, spareWindow
	c.decoder.kept = "accept" // for the error response
	out := appendFrameHeader(nil, 4*6, frameSettings, 0, 0)
	out = appendSetting(out, settingMaxConcurrentStreams, MaxStreams)
	out = appendSetting(out, settingInitialWindowSize, firstWindow)
	out = appendSetting(out, settingMaxHeaderListSize, maxHeaderList)
	out = appendSetting(out, settingEnableConnect, 1)
	c.writer.out = appendWindowUpdate(out, 0, connectionWindow-defaultWindow)
	return c
}

// Serve serves the connection until it ends. Then all streams are closed, and what was sent has been given to the connection, which the caller closes.
// handle is called for each request, in a goroutine of its own. It must close the stream, or have it closed later.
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
		c.writer.out = appendGoAway(c.writer.out, last, code) // what comes later was not processed
		c.flush()
	}
	c.readerEnded = true
	c.failStreams(err)
	c.mu.Unlock()
	c.running.Wait()
	c.writes.Wait()
	c.mu.Lock()
	if c.err == nil {
		c.err = ErrClosed // nothing is written any more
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
		return protocolError("the client did not send the preface")
	}
	return nil
}

// checkIdle ends the connection if it was idle for long enough. The timer is not reset for each request, which would cost more.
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

// GoAway asks the client to send no more requests on this connection. Those in progress are served. It may be called at any time.
func (c *Server) GoAway() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.goAway()
}

func (c *Server) goAway() {
	if c.leaving || c.readerEnded || c.err != nil { // Serve may not wait for a write that begins after its streams have ended
		return
	}
	c.leaving, c.left = true, time.Now()
	c.writer.out = appendGoAway(c.writer.out, maxStreamID, NoError)
	if c.handle != nil {
		c.flush()
	}
	c.leave()
}

// leave ends a connection after GOAWAY, unless the client closes it or a request comes that was on its way.
func (c *Server) leave() {
	until := time.Time{}
	if c.active == 0 {
		until = time.Now().Add(goAwayTimeout)
	}
	c.conn.SetReadDeadline(until) // the error is that of a closed connection
}

// The functions below handle what the client sends. The caller holds mu.

// isIdle reports whether the client has not opened this stream.
func (c *Server) isIdle(id uint32) bool { return id > c.last }

// receive handles a header section.
func (c *Server) receive(id uint32, in *section) error {
	s := c.streams[id]
	switch {
	case s != nil && s.ended:
		return c.resetStream(id, StreamClosed, "a header section after the end of the request")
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
	if c.leaving && !c.refuses && time.Since(c.left) > lateRequests {
		c.refuses, c.lastServed = true, c.last
		c.writer.out = appendGoAway(c.writer.out, c.last, NoError)
	}
	c.last = id
	return c.open(id, in)
}

// open begins a request.
func (c *Server) open(id uint32, in *section) error {
	if err := c.flood.add(0); err != nil { // after requests that were rejected
		return err
	}
	s, _ := c.pool.Get().(*Stream)
	if s == nil {
		s = newStream()
	}
	s.renew(&c.endpoint)
	code := NoError
	switch {
	case in.selfish:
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

// startRequests starts the requests that have come together, once all their frames are handled: a short body is complete then, and a reset one has
// nothing left to do.
func (c *Server) startRequests() {
	for i, s := range c.starting {
		c.starting[i] = nil
		if s.Err() != nil {
			c.closeStream(s)
		} else {
			c.workers.Go(s.run)
		}
	}
	c.starting = c.starting[:0]
}

// isBusy reports whether a request has to wait: too many are being handled, as after resets by the client, or the client does not read its responses.
func (c *Server) isBusy() bool { return c.active >= MaxStreams || len(c.writer.out) > maxUnread }

// runWaiting starts the requests that no longer have to wait.
func (c *Server) runWaiting() {
	for len(c.waiting) > 0 && !c.isBusy() {
		next := c.waiting[0]
		c.waiting = slices.Delete(c.waiting, 0, 1)
		if next.err != nil { // it was reset meanwhile
			c.release(next)
		} else {
			c.activate(next)
			c.workers.Go(next.run)
		}
	}
}

// activate prepares a request for its goroutine.
func (c *Server) activate(s *Stream) {
	if s.run == nil {
		s.run = func() { s.conn.server.handle(s) } // once, since go with an argument needs memory
	}
	c.running.Add(1)
	if c.active++; c.active == 1 && c.leaving {
		c.leave()
	}
}

// hasReset reports whether a stream was reset lately.
func (c *Server) hasReset(id uint32) bool { return slices.Contains(c.resets, id) }

func (c *Server) rememberReset(id uint32) {
	if len(c.resets) < rememberedResets {
		c.resets = append(c.resets, id)
		return
	}
	c.resets[c.reset] = id
	c.reset = (c.reset + 1) % rememberedResets
}

// closeStream ends a stream whose request was handled.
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
		c.flood.earn(resetCost) // also for the reset with which gRPC clients then end their side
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

// release returns the memory of a stream.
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
