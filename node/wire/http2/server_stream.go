package http2

import (
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/node/budget"
)

// The methods below are for the streams of a Server.

// Request returns the fields of the request, which the caller has to check, and whether it ends with them. They are valid until the stream is closed.
func (s *Stream) Request() (head *Fields, bodiless bool) { return s.read, s.bodiless }

// Reject resets the stream of a malformed request (RFC 9113 section 8.1.1).
func (s *Stream) Reject() {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	if s.err == nil && !s.closed {
		s.conn.resetStream(s.id, ProtocolError, "the request is malformed") // if there are too many, the next request ends the connection
	}
}

// Track makes the stream set moved whenever it transfers a part of a body. Nil: it sets nothing.
func (s *Stream) Track(moved *atomic.Bool) {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	s.moved = moved
}

// ChargeTo makes the stream claim its receive window from the budget of o.
func (s *Stream) ChargeTo(o budget.Owner) {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	s.window.owner = o
	s.claimBacklog()
}

// Err returns why the stream has ended before request and response were complete, or nil.
func (s *Stream) Err() error {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	return s.err
}

// Done returns a channel that is closed when Err does not return nil any more.
func (s *Stream) Done() <-chan struct{} {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	if s.gone == nil {
		s.gone = make(chan struct{})
		if s.err != nil {
			close(s.gone)
		}
	}
	return s.gone
}

// Respond sends a header section of the response, encoded with [AppendField]. Without end, it waits for Flush or the next part of the response.
func (s *Stream) Respond(section []byte, end bool) error {
	c := s.conn
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := s.sendError(); err != nil {
		return err
	}
	s.responds = true
	c.sendSection(section, s.id, end)
	if end {
		s.sendEnded()
		c.flush()
	}
	return nil
}

// AwaitBody waits up to d for the end of the request. It returns how many bytes of the body were not received yet, and whether that is all of the rest,
// without trailers.
func (s *Stream) AwaitBody(d time.Duration) (n int, whole bool) {
	c := s.conn
	c.mu.Lock()
	defer c.mu.Unlock()
	for deadline := time.Now().Add(d); !s.ended && s.err == nil && !passed(deadline); {
		s.wait(s.readable, deadline)
	}
	return len(s.data) - s.unread, s.ended && s.trailer == nil
}

// Ended reports whether the client has ended its request.
func (s *Stream) Ended() bool {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	return s.ended
}
