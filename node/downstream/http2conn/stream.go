package http2conn

import (
	"io"
	"runtime/debug"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/node/downstream/multiplex"
	"github.com/pyserve/pyserve/node/downstream/requesthead"
	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/proxy/deadline"
	"github.com/pyserve/pyserve/node/wire/http1"
	"github.com/pyserve/pyserve/node/wire/http2"
	tcpsocket "github.com/pyserve/pyserve/node/wire/socket"
)

const (
	// shortBodyWait is the maximum time to wait for the end of a short body before forwarding the request.
	shortBodyWait = time.Millisecond
)

// stream is one HTTP/2 request. It is the downstream of its exchange. Streams are pooled with their buffers.
type stream struct {
	deadline.Watch
	conn   *conn
	client *http2.Stream
	x      multiplex.Exchange

	builder requesthead.Builder
	section []byte // encoded response headers
	request
}

// request is the per-request state of a stream.
type request struct {
	length   int64 // body length, or -1 if unknown
	read     int64 // body bytes read
	reads    atomic.Int64
	nudged   int64 // value of reads at the previous FlushHeld
	unframed bool  // return the body without chunk framing
	first    int   // size of the piece returned by Buffered, or -1
	again    bool  // the next Buffered call must return the first piece again

	tunneled bool // a tunnel owns the client's stream

	begun bool   // the response headers were sent
	held  []byte // body of a held response
	open  bool   // END_STREAM is still to be sent
}

// serveStream serves one request.
func (c *conn) serveStream(client *http2.Stream) {
	c.streams.Add(1)
	h := c.server
	s := h.streams.Get().(*stream)
	defer s.end()
	s.conn, s.client, s.request = c, client, request{first: -1, held: s.held[:0]}
	s.Watch = deadline.Watch{
		ClientConn: s, Stream: client, Counters: c.socket.Counters, Carrier: &c.socket.carrier, Task: client.Task(),
	}
	client.Track(&s.Moved)
	number := h.Numbers.Add(1)
	h.Watch(&s.Watch, number)
	s.Begin()
	s.x.Attach(&c.common, &s.Watch, s, number)
	failed := s.handle()
	switch {
	case s.tunneled:
	case failed == nil || failed.Status != 0:
		s.finish(failed == nil && s.Interrupted() == deadline.CauseUpload)
	case s.begun:
		s.endCall()
	}
}

// end closes the stream, resetting it if the response is incomplete. It calls recover, so it must be deferred
// directly.
func (s *stream) end() {
	cause := recover()
	if cause != nil {
		s.Task.Leave()
		s.x.Logger.Error("panic while serving a request", "client", s.conn.common.Peer,
			"panic", cause, "stack", string(debug.Stack()))
	}
	s.conn.server.Forget(&s.Watch)
	if !s.tunneled {
		s.conn.close(s.client)
	}
	if cause == nil && s.x.Detach() && max(cap(s.section), s.builder.Memory()) <= proxy.MaxPooledSize {
		h := s.conn.server
		s.conn, s.client = nil, nil
		h.streams.Put(s)
	}
}

// handle serves the request and returns any failure. The failure's status is 0 if no response was sent.
func (s *stream) handle() *proxy.Failure {
	b := &s.builder
	b.Reset()
	fields, bodiless := s.client.Request()
	for i := range fields.Len() {
		name, value := fields.At(i)
		requesthead.Add(b, name, value)
	}
	if fields.TooLarge {
		b.TooLong()
	}
	err := s.x.Parse(b, s.measure(bodiless))
	f, ok := s.x.Serve(err)
	if !ok {
		s.client.Reject()
		return &proxy.Failure{Class: proxy.ClassClient, Err: err}
	}
	return f
}

// measure sets s.length. If the request has no Content-Length but its whole body has arrived, as is usual for
// short bodies, measure returns the body length. This avoids sending chunked requests, which many backends
// reject.
func (s *stream) measure(bodiless bool) int64 {
	if bodiless {
		s.length = 0
		return 0
	}
	b := &s.builder
	if s.length = b.Length(); s.length == requesthead.Unknown && b.Protocol() == nil && !b.ExpectsContinue() {
		if n, whole := s.client.AwaitBody(shortBodyWait); whole {
			s.length = int64(n)
			return s.length
		}
	}
	return requesthead.Unknown
}

func (s *stream) EndsWithin(d time.Duration, most int) bool {
	if s.x.Request.ExpectContinue {
		return false
	}
	n, whole := s.client.AwaitBody(d)
	return whole && n <= most
}

func (s *stream) Version() string { return "2.0" }

func (s *stream) Received(forwarded int64) int64 { return min(forwarded, s.read) }

func (s *stream) Rewind(unframed bool) { s.unframed, s.again = unframed, s.first >= 0 }

func (s *stream) Unbuffered() (*tcpsocket.Conn, *http1.Body) { return nil, nil }

// Buffered returns the first piece of the body, which remains buffered for retries.
func (s *stream) Buffered() (wire []byte, done bool, err error) {
	switch {
	case s.again:
		s.again = false
		return s.piece(s.first, false)
	case s.first >= 0:
		return nil, false, nil
	}
	n, err := s.receive(false)
	if n == 0 && err != io.EOF {
		return nil, false, err
	}
	s.first = n
	return s.piece(n, err == io.EOF)
}

// ReadMore reads the body, and adds chunk framing if its length is unknown.
func (s *stream) ReadMore() (wire []byte, done bool, err error) {
	if s.again {
		return s.Buffered()
	}
	s.reads.Add(1) // odd while a read is blocked
	n, err := s.receive(true)
	s.reads.Add(1)
	if err != nil && err != io.EOF {
		return nil, false, err
	}
	return s.piece(n, err == io.EOF)
}

// receive reads a piece of the body into the exchange's buffer.
func (s *stream) receive(wait bool) (int, error) {
	n, err := s.client.Receive(s.x.BodyBuffer(), wait)
	s.read += int64(n)
	if err := s.x.CheckSize(s.read); err != nil {
		return 0, err
	}
	return n, err
}

// piece returns the n request body bytes just received, framed for the backend. done reports whether the body is
// complete.
func (s *stream) piece(n int, ended bool) (wire []byte, done bool, err error) {
	if s.length >= 0 || s.unframed {
		return s.x.BodyBuffer()[:n], ended || s.read == s.length, nil
	}
	var trailers *requesthead.Trailers
	if ended {
		trailers = new(requesthead.Trailers)
		for t, i := s.client.Trailer(), 0; t != nil && i < t.Len(); i++ {
			name, value := t.At(i)
			requesthead.AddTrailer(trailers, name, value)
		}
	}
	wire, err = s.x.Chunk(n, trailers)
	return wire, ended, err
}

// SetReadDeadline and SetWriteDeadline interrupt a read or write if the deadline is in the past.
func (s *stream) SetReadDeadline(t time.Time) error {
	s.client.SetReceiveDeadline(t)
	return nil
}

func (s *stream) SetWriteDeadline(t time.Time) error {
	s.client.SetSendDeadline(t)
	return nil
}
