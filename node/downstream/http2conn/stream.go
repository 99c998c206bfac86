package http2conn

import (
	"errors"
	"io"
	"net/http"
	"runtime/debug"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/node/downstream/requesthead"
	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/proxy/deadline"
	"github.com/pyserve/pyserve/node/telemetry/meter"
	"github.com/pyserve/pyserve/node/wire/http1"
	"github.com/pyserve/pyserve/node/wire/http2"
	tcpsocket "github.com/pyserve/pyserve/node/wire/socket"
)

const (
	// writeTimeout is for the proxy's own responses and the head of a tunnel.
	writeTimeout = 10 * time.Second
	// bodyPatience is how long the head of a request waits for the end of a short body.
	bodyPatience = time.Millisecond
)

// stream is one HTTP/2 request. It is the downstream of its exchange. Streams are pooled with their buffers.
type stream struct {
	deadline.Watch
	conn   *conn
	client *http2.Stream
	x      *proxy.Exchange

	builder requesthead.Builder
	buf     []byte // the head in the form of HTTP/1, and the last piece of the body
	headEnd int
	last    []byte // the last piece, with trailers
	out     []byte // the header lines of the response
	section []byte // the same, encoded
	request
}

// request is the state of a stream that does not outlive its request.
type request struct {
	length   int64 // of the body; -1: unknown
	read     int64 // bytes of it
	reads    atomic.Int64
	nudged   int64 // reads at the last FlushHeld
	unframed bool  // the body is returned without chunk framing
	first    int   // bytes of the piece that Buffered has returned; -1: none
	again    bool  // Buffered returns it once more

	handshake requesthead.Handshake // with a WebSocket backend
	tunneled  bool                  // a tunnel owns the client's stream

	body  proxy.Body
	begun bool   // the head of the response was sent
	held  []byte // the body of a short response that was not sent
	open  bool   // the end of the response was not sent
}

func newStream(p *proxy.Proxy) *stream {
	return &stream{x: p.NewExchange(), buf: make([]byte, proxy.ClientBufferSize), out: make([]byte, 0, proxy.HeadBufferSize)}
}

// serveStream serves one request.
func (c *conn) serveStream(client *http2.Stream) {
	c.streams.Add(1)
	h := c.server
	s := h.streams.Get().(*stream)
	defer s.end()
	s.conn, s.client, s.request = c, client, request{first: -1, held: s.held[:0]}
	s.Watch = deadline.Watch{ClientConn: s, Stream: client, Counters: c.socket.Counters, Carrier: &c.socket.carrier}
	client.Track(&s.Moved)
	number := h.numbers.Add(1)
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

// end closes the client's stream, which resets it if the response is not complete. It must be deferred directly.
func (s *stream) end() {
	cause := recover()
	if cause != nil {
		s.x.Logger.Error("panic while serving a request", "client", s.conn.common.Client.Peer, "panic", cause, "stack", string(debug.Stack()))
	}
	s.conn.server.Forget(&s.Watch)
	if !s.tunneled {
		s.conn.close(s.client)
	}
	if cause == nil && s.x.Detach() && max(cap(s.buf), cap(s.last), cap(s.out), cap(s.section), s.builder.Memory()) <= proxy.MaxPooledSize {
		h := s.conn.server
		s.conn, s.client = nil, nil
		h.streams.Put(s)
	}
}

// handle returns the failure, whose status is 0 if the client got no response.
func (s *stream) handle() *proxy.Failure {
	err := s.head()
	switch {
	case err == nil:
		return s.x.Handle()
	case errors.Is(err, requesthead.ErrMalformed):
		s.client.Reject()
		return &proxy.Failure{Class: proxy.ClassClient, Err: err}
	}
	status, sentence := http.StatusNotImplemented, "Only WebSocket is supported as a protocol of CONNECT."
	if reason, ok := errors.AsType[http1.Reason](err); ok {
		status, sentence = reason.Status(), "The request is invalid: "+reason.String()+"."
		s.x.Meter.Rejected(meter.Client, int(reason))
	}
	return s.x.Reject(status, sentence, err, nil)
}

// head converts and parses the head of the request. That of a rejected request is parsed for the error response.
func (s *stream) head() error {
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
	out, rejected := b.Finish(s.buf[:0], s.measure(bodiless))
	switch {
	case rejected == requesthead.ErrMalformed:
		return rejected
	case rejected == nil && b.Protocol() != nil:
		out, rejected = s.handshake.Append(out, b.Protocol())
	}
	out = http1.AppendHeadEnd(out)
	s.buf, s.headEnd = out[:cap(out)], len(out)
	s.x.Request.Reset()
	n, err := s.x.Request.Parse(out)
	if err != nil {
		s.x.Request.Reset() // the parts of a head that was not read to its end cannot be used
	}
	switch {
	case rejected != nil:
		err = rejected
	case err == nil && n != len(out):
		err = http1.BadRequestLine // a head within the head, which package requesthead prevents
	}
	return err
}

// measure returns the length of the body if all of it has come, as is usual for a short one: many backends do not accept chunks. It sets s.length.
func (s *stream) measure(bodiless bool) int64 {
	if bodiless {
		s.length = 0
		return 0
	}
	b := &s.builder
	if s.length = b.Length(); s.length == requesthead.Unknown && b.Protocol() == nil && !b.ExpectsContinue() {
		if n, whole := s.client.AwaitBody(bodyPatience); whole {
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

// Buffered returns one piece, which stays in the buffer for another attempt.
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
	s.reads.Add(1) // odd while one waits
	n, err := s.receive(true)
	s.reads.Add(1)
	if err != nil && err != io.EOF {
		return nil, false, err
	}
	return s.piece(n, err == io.EOF)
}

// receive reads a piece into the buffer, with room for its framing.
func (s *stream) receive(wait bool) (int, error) {
	if len(s.buf)-s.headEnd < proxy.ClientBufferSize/2 {
		larger := make([]byte, s.headEnd+proxy.ClientBufferSize)
		copy(larger, s.buf[:s.headEnd])
		s.buf = larger
	}
	n, err := s.client.Receive(s.buf[s.headEnd+http1.MaxChunkHeader:len(s.buf)-len("\r\n")], wait)
	s.read += int64(n)
	if most := s.x.MaxBody(); most > 0 && s.read > most {
		return 0, http1.BodyTooLong
	}
	return n, err
}

// piece returns n bytes in the buffer as the backend gets them.
func (s *stream) piece(n int, ended bool) (wire []byte, done bool, err error) {
	start := s.headEnd + http1.MaxChunkHeader
	if s.length >= 0 || s.unframed {
		return s.buf[start : start+n], ended || s.read == s.length, nil
	}
	begin, end := http1.PutChunkHeader(s.buf[:start], int64(n)), start+n
	if n > 0 {
		end += copy(s.buf[end:], "\r\n")
	}
	if !ended {
		return s.buf[begin:end], false, nil
	}
	s.last, err = s.appendLastChunk(append(s.last[:0], s.buf[begin:end]...))
	return s.last, true, err
}

// appendLastChunk appends the last chunk with the trailers.
func (s *stream) appendLastChunk(out []byte) ([]byte, error) {
	t := s.client.Trailer()
	if t == nil {
		return http1.AppendHeadEnd(http1.AppendLastChunk(out)), nil
	}
	var trailers requesthead.Trailers
	for i := range t.Len() {
		name, value := t.At(i)
		requesthead.AddTrailer(&trailers, name, value)
	}
	return trailers.Finish(out, &s.x.Request.Head)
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
