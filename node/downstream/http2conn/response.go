package http2conn

import (
	"context"
	"net/http"
	"time"

	"github.com/pyserve/pyserve/node/downstream/multiplex"
	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/proxy/deadline"
	"github.com/pyserve/pyserve/node/wire/http1"
	"github.com/pyserve/pyserve/node/wire/http2"
)

// Some clients (curl 7.88) lose a response if its stream closes while they are still sending, and some stop
// reading window updates once they have the whole response. The end of an early response is therefore delayed
// until the request ends, and a short response is held back entirely.

const (
	// maxHeld is the maximum size, in bytes, of a response that is held back until the request ends.
	maxHeld = 4 << 10
	// endTimeout is the maximum time for which the end of a response is delayed until the request ends, and
	// maxRest is the maximum number of request bytes discarded meanwhile. maxRest exceeds the 4 MiB flow control
	// window that a client may fill before it reads the response.
	endTimeout = time.Second
	maxRest    = 16 << 20
)

// encode encodes header lines into s.section. Status 0 means trailers.
func (s *stream) encode(status int, lines []byte) {
	if s.section = s.section[:0]; status > 0 {
		s.section = http2.AppendStatus(s.section, status)
	}
	for name, value := range multiplex.Fields(lines) {
		s.section = http2.AppendField(s.section, name, value)
	}
}

// SendInterim sends a 1xx response.
func (s *stream) SendInterim(status int, _, header []byte) error {
	if s.x.IsWebSocket() {
		return nil // few clients expect a 1xx response to CONNECT
	}
	s.encode(status, header)
	err := s.client.Respond(s.section, false)
	s.client.Flush()
	return err
}

// leave sends GOAWAY along with this response if the server's Leaving flag is set or the connection is stale.
func (s *stream) leave() {
	if s.conn.server.Leaving.Load() || s.conn.stale != nil && s.conn.stale() {
		s.conn.GoAway()
	}
}

func (s *stream) SendResponse(r *proxy.Response) *proxy.Failure {
	s.encode(r.Status, s.x.Header(r, s.conn.server.Sweeper))
	s.leave()
	return s.x.SendBody(r, func(data []byte, last bool) *proxy.Failure {
		if f := s.armSend(); f != nil {
			return f
		}
		s.x.CountSent(len(data))
		var trailer []byte
		if last {
			trailer = s.x.Trailer(r.Body.Trailer())
		}
		if err := s.send(data, last, trailer); err != nil {
			return s.x.WriteFailure(err)
		}
		return nil
	})
}

// armSend starts the timeout for the next write to the client.
func (s *stream) armSend() *proxy.Failure {
	if s.x.BodyTimeout() > 0 {
		return s.x.ArmBody()
	}
	if !s.Arm(&s.Timer, deadline.PhaseBody, s.conn.server.After(deadline.StallTimeout)) {
		return s.x.ResponseFailure(context.Canceled)
	}
	return nil
}

// send sends part of the body, preceded by the headers on the first call.
func (s *stream) send(data []byte, last bool, trailer []byte) error {
	ends := last && len(trailer) == 0
	s.open = ends && !s.client.Ended()
	if s.open && !s.begun && len(data) <= maxHeld {
		s.held = append(s.held, data...)
		return nil
	}
	return s.sendNow(data, ends && !s.open, trailer)
}

func (s *stream) sendNow(data []byte, end bool, trailer []byte) error {
	if !s.begun {
		s.begun = true
		headOnly := end && len(data) == 0
		if err := s.client.Respond(s.section, headOnly); err != nil || headOnly {
			return err
		}
	}
	if len(data) > 0 || end {
		if err := s.client.Send(data, end); err != nil || len(trailer) == 0 {
			return err
		}
	}
	if len(trailer) > 0 {
		s.encode(0, trailer)
		return s.client.Respond(s.section, true)
	}
	s.client.Flush()
	return nil
}

// sendHeld sends a response that was buffered because the request body was incomplete. It does not end the
// stream.
func (s *stream) sendHeld() error {
	if !s.open || s.begun {
		return nil
	}
	return s.sendNow(s.held, false, nil)
}

// ContinueUpload returns a short per-read timeout, because some clients stop sending until the response ends. ok
// is false for clients that may keep streaming until the response ends, such as gRPC clients.
func (s *stream) ContinueUpload() (timeout time.Duration, ok bool) {
	r := &s.x.Request
	if s.length < 0 && (r.Has(http1.Trailer) || r.Has(http1.TE)) || r.ExpectContinue && s.read == 0 {
		return 0, false
	}
	return endTimeout + 2*proxy.RestInterval, true
}

// FlushHeld sends the held-back response if the client has sent nothing since the previous call, or if over is
// true, which means that the backend has stopped reading.
func (s *stream) FlushHeld(over bool) {
	reads := s.reads.Load()
	if over || reads == s.nudged && reads%2 == 1 {
		s.client.SetSendDeadline(time.Now().Add(multiplex.WriteTimeout))
		if s.sendHeld() != nil { // the client is gone or not reading
			s.open = false
		}
	}
	s.nudged = reads
}

// finish ends a response whose request is still open. idle reports whether the upload had already stalled.
func (s *stream) finish(idle bool) {
	if !s.open {
		return
	}
	s.RequestEnd.Store(deadline.Never)
	s.client.SetSendDeadline(time.Time{}) // the request may have timed out
	s.armWrite()
	timeout := s.endDelay(idle)
	if timeout > 0 {
		if s.sendHeld() != nil {
			return
		}
		s.discardRest(timeout)
	}
	if s.begun {
		s.held = s.held[:0]
	}
	s.sendNow(s.held, true, nil) // fails only if the client is gone
}

// endCall sends a grpc-status trailer to end a gRPC call that failed mid-response, because clients report a
// stream reset as an internal error.
func (s *stream) endCall() {
	if trailer := s.x.LateStatus(); len(trailer) > 0 {
		s.client.SetSendDeadline(time.Time{}) // the request may have timed out
		s.encode(0, trailer)
		s.client.Respond(s.section, true) // fails only if the client is gone
	}
}

// discardRest discards the rest of the request, for up to timeout.
func (s *stream) discardRest(timeout time.Duration) {
	s.client.SetReceiveDeadline(time.Now().Add(timeout))
	for n := 0; n < maxRest; {
		more, err := s.client.Receive(s.x.BodyBuffer(), true)
		if n += more; err != nil {
			return
		}
	}
}

// endDelay returns how long to delay the end of the response while the request is still open.
func (s *stream) endDelay(idle bool) time.Duration {
	r := &s.x.Request
	switch {
	case idle, r.ExpectContinue && s.read == 0, r.Has(http1.TE):
		return 0
	case s.builder.Length() > 0:
		return endTimeout
	}
	return endTimeout / 5 // the client may stream until the response ends
}

// armWrite starts the write timeout for data generated by the proxy.
func (s *stream) armWrite() {
	if !s.Arm(&s.Timer, deadline.PhaseBody, s.conn.server.After(multiplex.WriteTimeout)) { // the backend timed out, not the client
		s.Timer.Set(deadline.PhaseBody, s.conn.server.After(multiplex.WriteTimeout))
		s.client.SetSendDeadline(time.Time{})
	}
}

func (s *stream) SendLocalResponse(status int, fields, body []byte) error {
	s.encode(status, s.x.WithDate(fields, s.conn.server.Sweeper))
	s.leave()
	s.armWrite()
	s.x.BeginResponse(status)
	if string(s.builder.Method()) == http.MethodHead {
		body = nil
	}
	s.x.CountSent(len(body))
	if s.open = !s.client.Ended(); s.open {
		s.held = append(s.held[:0], body...)
		return nil
	}
	return s.sendNow(body, true, nil)
}
