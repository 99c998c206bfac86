package http2

import (
	"cmp"
	"io"
	"os"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/node/budget"
)

// Stream is a request and its response. One goroutine may send while another one receives.
type Stream struct {
	conn *endpoint
	// readable and writable have capacity 1 and wake the goroutines that receive and send.
	readable, writable chan struct{}

	// Guarded by conn.mu.
	id           uint32 // 0: the request was not sent
	heads        []*Fields
	read         *Fields // the section that ReceiveHead has returned
	final        bool    // heads has the final head, or it was read
	trailer      *Fields
	spare        []*Fields // memory for further sections
	left         int64     // bytes of the body that Content-Length announced and that have not come; -1: unknown
	data         []byte
	unread       int // the position in data
	ended        bool
	err          error
	window       receiveWindow
	sendWindow   int64
	sentEnd      bool
	closed       bool
	awaitsWriter bool
	moved        *atomic.Bool // see Track
	// Zero: there is no deadline.
	receiveBy, sendBy time.Time

	// Of a server.
	bodiless bool          // the request ended with its header
	run      func()        // calls the handler
	urgency  uint8         // of the response; the lowest comes first
	responds bool          // a header section of the response was sent
	gone     chan struct{} // see Done; nil: it was not called
}

func newStream() *Stream {
	return &Stream{readable: make(chan struct{}, 1), writable: make(chan struct{}, 1)}
}

// renew prepares the stream for a request. It keeps the memory of an earlier one, and a signal that came too late, which costs its receiver a look.
func (s *Stream) renew(c *endpoint) {
	for _, fields := range append(s.heads, s.read, s.trailer) {
		s.keepFields(fields)
	}
	*s = Stream{
		conn: c, readable: s.readable, writable: s.writable, heads: s.heads[:0], spare: s.spare, data: s.data[:0], run: s.run, sendWindow: c.initialWindow,
		window: receiveWindow{size: c.firstWindow, open: c.firstWindow}, left: -1,
	}
}

// maxSpareFields is how many sections keep their memory: a head and trailers.
const maxSpareFields = 2

func (s *Stream) keepFields(f *Fields) {
	if f != nil && len(s.spare) < maxSpareFields && cap(f.text) <= maxFrameSize {
		s.spare = append(s.spare, f)
	}
}

// takeFields returns memory for a section.
func (s *Stream) takeFields() *Fields {
	n := len(s.spare)
	if n == 0 {
		return newFields()
	}
	f := s.spare[n-1]
	s.spare = s.spare[:n-1]
	return f
}

func wake(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// SendHead sends the request's header section, encoded with [AppendField]. If the request has a body, the section waits for Flush or the first part of
// the body. size is that of its fields as SETTINGS_MAX_HEADER_LIST_SIZE counts them, and end whether there is no body. It must be called first, and
// once. After an error, the methods that receive return it too.
func (s *Stream) SendHead(section []byte, size int, end bool) error {
	c := s.conn.client
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case s.closed:
		return ErrClosed
	case c.err != nil || c.unusable != nil:
		s.fail(cmp.Or(c.unusable, errUnused))
	case uint64(size) > uint64(c.maxHeader):
		s.fail(ErrHeaderTooLarge)
	}
	if s.err != nil {
		return s.err
	}
	if c.silentSince.IsZero() {
		c.silentSince = time.Now()
	}
	s.id, s.sentEnd, s.sendWindow = c.nextID, end, c.initialWindow
	c.nextID += 2
	c.streams[s.id] = s
	c.sendSection(section, s.id, end)
	if end {
		c.flush()
	}
	return nil
}

// Flush sends what SendHead has added.
func (s *Stream) Flush() {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	s.conn.flush()
}

// Fail makes all methods return err, for a request that cannot be sent.
func (s *Stream) Fail(err error) {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	s.fail(err)
}

// Send sends a part of the request's body. It waits while the server accepts no data. end is whether it is the last one.
func (s *Stream) Send(data []byte, end bool) error {
	c := s.conn
	c.mu.Lock()
	defer c.mu.Unlock()
	for first := true; first || len(data) > 0; first = false {
		if err := s.awaitWritable(len(data)); err != nil {
			return err
		}
		n := int64(0)
		if len(data) > 0 { // an empty frame needs no window, and there may be less than none
			n = min(int64(len(data)), s.sendWindow, c.sendWindow, maxFrameSize)
		}
		flags := uint8(0)
		if end && int(n) == len(data) {
			flags = flagEndStream
		}
		c.writer.out = append(appendFrameHeader(c.writer.out, int(n), frameData, flags, s.id), data[:n]...)
		s.sendWindow, c.sendWindow, data = s.sendWindow-n, c.sendWindow-n, data[n:]
		if n > 0 {
			s.transferred()
		}
		if n > 0 && c.sendWindow == 0 {
			c.stalledSince = time.Now()
		}
	}
	if end {
		s.sendEnded()
	}
	c.flush()
	return nil
}

// transferred is called for each frame with data. The caller holds mu.
func (s *Stream) transferred() {
	s.conn.flood.earn(1)
	if s.moved != nil {
		s.moved.Store(true)
	}
}

// awaitWritable waits until some of n bytes can be sent. The caller holds mu.
func (s *Stream) awaitWritable(n int) error {
	c := s.conn
	for {
		if err := s.sendError(); err != nil {
			return err
		}
		mayQueue := c.sendWindow > 0 && len(c.writer.out) < maxQueued
		if n == 0 || mayQueue && s.sendWindow > 0 {
			return nil
		}
		if !mayQueue {
			c.writer.await(s)
		}
		if len(c.writer.out) >= maxQueued && c.server != nil {
			c.writer.memory.Set(c.server.Owner, budget.Windows, queueMemory)
		}
		c.flush()
		s.wait(s.writable, s.sendBy)
	}
}

// sendEnded records the end of the request. The caller holds mu.
func (s *Stream) sendEnded() {
	if s.sentEnd = true; s.ended {
		delete(s.conn.streams, s.id)
		wake(s.readable) // for AwaitEnd
	}
}

// SendTrailer ends the request with a trailer section.
func (s *Stream) SendTrailer(section []byte) error {
	c := s.conn
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := s.sendError(); err != nil {
		return err
	}
	s.sendEnded()
	c.sendSection(section, s.id, true)
	c.flush()
	return nil
}

// sendError returns why nothing can be sent, or nil. The caller holds mu.
func (s *Stream) sendError() error {
	switch {
	case s.closed || s.sentEnd:
		return ErrClosed
	case s.err != nil:
		return s.err
	case passed(s.sendBy):
		return os.ErrDeadlineExceeded
	}
	return nil
}

// ReceiveHead returns the next header section of the response. Sections with a status 1xx come before the final one. last is whether the response
// has neither body nor trailers. The fields are valid until the next call. If nothing has come, it waits, or returns nil without wait.
func (s *Stream) ReceiveHead(wait bool) (fields *Fields, last bool, err error) {
	c := s.conn
	c.mu.Lock()
	defer c.mu.Unlock()
	for len(s.heads) == 0 {
		if !wait {
			return nil, false, nil
		}
		if err := s.awaitReadable(); err != nil {
			return nil, false, err
		}
	}
	s.keepFields(s.read)
	s.read = s.heads[0]
	s.heads = s.heads[:copy(s.heads, s.heads[1:])]
	return s.read, s.final && s.ended && len(s.heads) == 0 && len(s.data) == 0 && s.trailer == nil, nil
}

// Receive reads the response's body. After it, it returns io.EOF, and Trailer has the trailers. A body that is shorter than its Content-Length ends with
// io.ErrUnexpectedEOF. If nothing has come, it waits, or returns 0 without wait.
func (s *Stream) Receive(into []byte, wait bool) (int, error) {
	c := s.conn
	c.mu.Lock()
	defer c.mu.Unlock()
	for s.unread == len(s.data) {
		if s.ended {
			if s.left > 0 {
				return 0, io.ErrUnexpectedEOF
			}
			return 0, io.EOF
		}
		if !wait {
			return 0, nil
		}
		if err := s.awaitReadable(); err != nil {
			return 0, err
		}
	}
	n := copy(into, s.data[s.unread:])
	if s.unread += n; s.unread == len(s.data) {
		if s.data, s.unread = s.data[:0], 0; cap(s.data) > 4*maxSpare {
			s.data = nil // the stream may be idle for long
		}
	}
	if !s.ended && s.err == nil && !s.closed {
		s.consume(n)
	}
	return n, nil
}

// AwaitEnd waits, after the end of the response, until the request has been sent or the server takes no more of it. Then it returns io.EOF.
func (s *Stream) AwaitEnd() error {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	for !s.sentEnd && s.err == nil {
		if err := s.awaitReadable(); err != nil {
			return err
		}
	}
	return io.EOF
}

// Trailer returns the trailers after Receive has returned io.EOF, or nil.
func (s *Stream) Trailer() *Fields {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	return s.trailer
}

// awaitReadable waits for anything new from the server. The caller holds mu.
func (s *Stream) awaitReadable() error {
	switch {
	case s.closed:
		return ErrClosed
	case s.err != nil:
		return s.err
	case passed(s.receiveBy):
		return os.ErrDeadlineExceeded
	}
	s.wait(s.readable, s.receiveBy)
	return nil
}

// wait waits for a signal, at most until a deadline. The caller holds mu, which is released meanwhile.
func (s *Stream) wait(signal chan struct{}, deadline time.Time) {
	s.conn.mu.Unlock()
	defer s.conn.mu.Lock()
	if deadline.IsZero() {
		<-signal
		return
	}
	timer := time.NewTimer(time.Until(deadline))
	defer timer.Stop()
	select {
	case <-signal:
	case <-timer.C:
	}
}

// passed reports whether a deadline has passed. The zero time is none.
func passed(deadline time.Time) bool { return !deadline.IsZero() && time.Until(deadline) <= 0 }

// SetReceiveDeadline sets when current and later calls that wait for the server fail with os.ErrDeadlineExceeded. Zero: never.
func (s *Stream) SetReceiveDeadline(t time.Time) {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	s.receiveBy = t
	wake(s.readable)
}

// SetSendDeadline does the same for calls that wait until the server accepts more.
func (s *Stream) SetSendDeadline(t time.Time) {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	s.sendBy = t
	wake(s.writable)
}

// maxLateEnds is how many closed streams may wait for the server's end.
const maxLateEnds = 100

// Close ends the stream. If request or response are not complete, the server gets a reset. A body is complete when it has its Content-Length, since many
// servers send the end of the stream a moment later, and count resets as an attack. If the response was awaited in vain and the server has sent
// nothing for longSilence, the connection takes no new requests: it may be dead.
//
// free is whether the connection does not refer to the stream any more.
func (s *Stream) Close() (free bool) {
	if s.conn.server != nil {
		s.conn.server.closeStream(s)
		return false
	}
	c := s.conn.client
	c.mu.Lock()
	defer c.mu.Unlock()
	if s.closed {
		return false
	}
	s.closed = true
	s.window.memory.Release()
	if cap(s.data) > maxSpare {
		s.data, s.unread = nil, 0
	}
	wake(s.readable)
	wake(s.writable)
	if _, open := c.streams[s.id]; open && !(s.left == 0 && s.sentEnd && len(c.streams) < c.reserved+maxLateEnds) {
		delete(c.streams, s.id)
		c.writer.out = appendReset(c.writer.out, s.id, Cancel)
		c.flush()
		if passed(s.receiveBy) && !c.silentSince.IsZero() && time.Since(c.silentSince) >= longSilence {
			c.retired, c.unusable = true, errUnused
		}
	}
	if s.id == 0 {
		c.requests--
	}
	c.reserved--
	if c.reserved == 0 {
		c.idleSince = time.Now()
		if c.retired {
			c.fail(ErrRetired)
		}
	}
	_, open := c.streams[s.id]
	return !open && !s.awaitsWriter
}
