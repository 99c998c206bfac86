package http2

import (
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/pyserve/pyserve/node/wire/http1"
)

// maxInterims limits the number of unread 1xx responses.
const maxInterims = 64

// The functions below handle frames for a stream. The caller holds conn.mu.

// receiveSection handles a header or trailer section, taking ownership of its fields.
func (s *Stream) receiveSection(in *section) {
	status, err := checkResponse(in.fields, s.final)
	switch {
	case in.fields.TooLarge:
		s.abort(Cancel, fmt.Errorf("response headers exceed 64 KiB: %w", http1.HeadTooLong))
		return
	case err != nil:
		s.abort(ProtocolError, err)
		return
	case status < 200 && in.end:
		s.abort(ProtocolError, errors.New("response ended with a 1xx status"))
		return
	case len(s.heads) >= maxInterims:
		s.abort(EnhanceYourCalm, errors.New("too many 1xx responses"))
		return
	case s.final && (!in.end || s.ended):
		s.abort(ProtocolError, errors.New("unexpected header section in response body"))
		return
	case s.final:
		s.trailer = in.fields
	default:
		if s.final = status >= 200; s.final {
			s.left = contentLength(in.fields)
		}
		s.heads = append(s.heads, in.fields)
		s.conn.client.receiveResponse(s.id)
	}
	in.fields = s.takeFields()
	if in.end {
		s.end()
	}
	s.conn.arrived(s)
}

// contentLength returns the declared length, or -1 if it is absent or invalid. Invalid lengths are rejected
// by the stream's consumer.
func contentLength(head *Fields) int64 {
	value, ok := head.find("content-length")
	if !ok {
		return -1
	}
	n, err := strconv.ParseInt(string(value), 10, 64)
	if err != nil {
		return -1
	}
	return n
}

// receiveData handles a DATA frame with a payload of length bytes. A client may cut its body short once it
// has a response, as curl does on errors. Receive then fails, but the stream is not reset, so the response is
// not lost.
func (s *Stream) receiveData(data []byte, length int, end bool) {
	s.window.open -= length
	switch {
	case !s.final:
		s.abort(ProtocolError, errors.New("DATA frame before HEADERS frame"))
		return
	case s.ended:
		s.abort(StreamClosed, errors.New("DATA frame after end of stream"))
		return
	case s.window.open < 0:
		s.abort(FlowControlError, errors.New("flow control window exceeded"))
		return
	case s.left >= 0 && int64(len(data)) > s.left, s.conn.server != nil && !s.responds && end && int64(len(data)) < s.left:
		s.abort(ProtocolError, errors.New("body length does not match Content-Length"))
		return
	case s.left > 0:
		s.left -= int64(len(data))
	}
	if len(data) > 0 {
		s.transferred()
		s.window.begin()
	}
	s.store(data)
	if end {
		s.end()
	} else if length > len(data) {
		s.consume(length - len(data)) // padding is consumed immediately
	}
	s.conn.arrived(s)
}

// consume credits n bytes to the receive window, sending WINDOW_UPDATE when due.
func (s *Stream) consume(n int) {
	if s.closed {
		return
	}
	roundTrip := s.conn.roundTrip
	if roundTrip == 0 && s.conn.server != nil { // not measured yet; the connection's age is a lower bound
		roundTrip = time.Since(s.conn.opened)
	}
	if increment := s.window.consume(n, roundTrip, &s.conn.spareWindow); increment > 0 {
		s.conn.writer.out = appendWindowUpdate(s.conn.writer.out, s.id, increment)
		s.conn.flush()
	}
}

// end records the peer's END_STREAM.
func (s *Stream) end() {
	s.ended = true
	if s.sentEnd {
		delete(s.conn.streams, s.id)
	}
}

// reset handles RST_STREAM. After a complete response, it only means that the server does not need the rest
// of the request (RFC 9113 section 8.1).
func (s *Stream) reset(code ErrorCode) {
	if s.ended && s.conn.client != nil {
		if s.err == nil {
			s.err = ErrClosed
		}
		wake(s.readable)
		wake(s.writable)
		return
	}
	s.fail(&ResetError{code})
	if code == RefusedStream && s.conn.client != nil {
		s.conn.client.receiveRefusal()
	}
}

// fail marks the stream as failed. Data already received can still be read.
func (s *Stream) fail(err error) {
	if s.final && s.conn.client != nil && errors.Is(err, ErrUnprocessed) { // the request must not be retried
		err = errors.New("stream refused after the response header")
	}
	if s.err == nil {
		s.err = err
		if s.gone != nil {
			close(s.gone)
		}
	}
	wake(s.readable)
	wake(s.writable)
}

// abort resets the stream, usually after a peer error.
func (s *Stream) abort(code ErrorCode, err error) {
	delete(s.conn.streams, s.id)
	if s.conn.server != nil {
		s.conn.server.rememberReset(s.id)
	}
	s.conn.writer.out = appendReset(s.conn.writer.out, s.id, code)
	s.conn.flush()
	s.fail(err)
}
