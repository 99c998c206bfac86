package http2conn

import (
	"bytes"
	"context"
	"net/http"
	"time"

	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/proxy/deadline"
	"github.com/pyserve/pyserve/node/wire/http1"
	"github.com/pyserve/pyserve/node/wire/http2"
)

// The response's way to an HTTP/2 client. Some clients (curl 7.88) lose a response whose stream closes while they still send, and some read no window
// updates once they have the whole response. So the end of an early response waits for the end of the request, and a short one is sent as a whole then.

const (
	// maxHeld is the maximum size of such a short response, in bytes.
	maxHeld = 4 << 10
	// endTimeout is how long the end of a response waits, and maxRest how many bytes of the request are read and dropped meanwhile. That is more than the
	// client may send before it reads the response: its window has up to 4 MiB.
	endTimeout = time.Second
	maxRest    = 16 << 20
)

// encode encodes the head of a response from the lines in s.out.
func (s *stream) encode(status int) {
	s.section = appendLines(http2.AppendStatus(s.section[:0], status), s.out)
}

// appendLines encodes header lines that http1 has checked.
func appendLines(section, lines []byte) []byte {
	var space [64]byte
	for len(lines) > 0 {
		var line []byte
		line, lines, _ = bytes.Cut(lines, []byte("\r\n"))
		name, value, ok := bytes.Cut(line, []byte(": "))
		if !ok {
			continue
		}
		lower := append(space[:0], name...)
		for i, c := range lower {
			if 'A' <= c && c <= 'Z' {
				lower[i] = c + 'a' - 'A'
			}
		}
		switch string(lower) {
		case "upgrade", "sec-websocket-accept": // they are there with a 426 or a 101, for HTTP/1
		default:
			section = http2.AppendField(section, lower, value)
		}
	}
	return section
}

// SendInterim sends a 1xx response.
func (s *stream) SendInterim(status int, _, header []byte) error {
	if s.handshake.Begun() {
		return nil // few clients expect a 1xx response to CONNECT
	}
	s.out = append(s.out[:0], header...)
	s.encode(status)
	err := s.client.Respond(s.section, false)
	s.client.Flush()
	return err
}

// encodeFinal encodes the head of a final response or a 101.
func (s *stream) encodeFinal(status int, a *proxy.Response) {
	if s.out = append(s.out[:0], a.Header...); !a.Dated { // RFC 9110 section 6.6.1
		s.out = append(s.out, s.conn.server.Date()...)
	}
	s.encode(status)
	s.leave()
}

// leave sends GOAWAY with this response if the connection is to end.
func (s *stream) leave() {
	if s.conn.server.leaving.Load() || s.conn.stale != nil && s.conn.stale() {
		s.conn.GoAway()
	}
}

func (s *stream) SendResponse(a *proxy.Response) *proxy.Failure {
	x := s.x
	if s.handshake.Begun() && a.Status/100 == 2 {
		return s.notSwitched()
	}
	s.encodeFinal(a.Status, a)
	in := a.Body.Buffer()
	s.body = a.Body
	for first, last := true, false; !last; first = false { // the end of the connection may end the body
		data, n, err := in.Take(false)
		if err != nil {
			return a.Body.Failure(err)
		}
		if first {
			x.BeginResponse(a.Status)
		}
		last = in.Body.Done()
		if len(data) > 0 || last || first {
			if f := s.armSend(); f != nil {
				return f
			}
			x.CountSent(len(data))
			if err := s.send(data, last); err != nil {
				return x.WriteFailure(err)
			}
		}
		if len(data) == 0 && n == 0 && !last {
			if f := x.ArmBody(); f != nil {
				return f
			}
			if f := a.Body.Fill(); f != nil {
				return f
			}
		}
	}
	return nil
}

// armSend starts the timeout for the client to accept the next bytes.
func (s *stream) armSend() *proxy.Failure {
	if s.x.BodyTimeout() > 0 {
		return s.x.ArmBody()
	}
	if !s.Arm(&s.Timer, deadline.PhaseBody, s.conn.server.After(deadline.StallTimeout)) {
		return s.x.ResponseFailure(context.Canceled)
	}
	return nil
}

// send sends a piece of the body, the first time with the head.
func (s *stream) send(data []byte, last bool) error {
	trailer := last && s.body.Trailer().Len() > 0
	s.open = last && !trailer && !s.client.Ended()
	if s.open && !s.begun && len(data) <= maxHeld {
		s.held = append(s.held, data...)
		return nil
	}
	return s.sendNow(data, last && !trailer && !s.open, trailer)
}

func (s *stream) sendNow(data []byte, end, trailer bool) error {
	if !s.begun {
		s.begun = true
		headOnly := end && len(data) == 0
		if err := s.client.Respond(s.section, headOnly); err != nil || headOnly {
			return err
		}
	}
	if len(data) > 0 || end {
		if err := s.client.Send(data, end); err != nil || !trailer {
			return err
		}
	}
	if trailer {
		return s.sendTrailer()
	}
	s.client.Flush()
	return nil
}

func (s *stream) sendTrailer() error {
	t := s.body.Trailer()
	s.out = s.out[:0]
	for i, field := range t.List() {
		if !field.Hop {
			s.out = t.AppendLine(s.out, i)
		}
	}
	if len(s.out) == 0 {
		return s.client.Send(nil, true)
	}
	s.section = appendLines(s.section[:0], s.out)
	return s.client.Respond(s.section, true)
}

// sendHeld sends a short response, without its end.
func (s *stream) sendHeld() error {
	if !s.open || s.begun {
		return nil
	}
	return s.sendNow(s.held, false, false)
}

// ContinueUpload gives the client little time for each piece: some clients send nothing more until the response ends. A client that may send trailers, as
// with gRPC, sends until then.
func (s *stream) ContinueUpload() (timeout time.Duration, ok bool) {
	r := &s.x.Request
	if s.length < 0 && (r.Has(http1.Trailer) || r.Has(http1.TE)) || r.ExpectContinue && s.read == 0 {
		return 0, false
	}
	return endTimeout + 2*proxy.RestInterval, true
}

// FlushHeld sends a held response if the client has sent nothing for an interval.
func (s *stream) FlushHeld(over bool) {
	reads := s.reads.Load()
	if over || reads == s.nudged && reads%2 == 1 {
		s.client.SetSendDeadline(time.Now().Add(writeTimeout))
		if s.sendHeld() != nil { // the client has gone, or accepts no data
			s.open = false
		}
	}
	s.nudged = reads
}

// finish ends a response whose request has not ended. idle is whether the client has made no progress before.
func (s *stream) finish(idle bool) {
	if !s.open {
		return
	}
	s.RequestEnd.Store(deadline.Never)
	s.client.SetSendDeadline(time.Time{}) // the request may have timed out
	s.armOwn()
	patience := s.endPatience(idle)
	if patience > 0 {
		if s.sendHeld() != nil {
			return
		}
		s.dropRest(patience)
	}
	if s.begun {
		s.held = s.held[:0]
	}
	s.sendNow(s.held, true, false) // the error means that the client has gone
}

// endCall ends a gRPC call that has failed after its response had begun. Clients report a reset as an internal error.
func (s *stream) endCall() {
	if s.out = s.x.AppendLateStatus(s.out[:0]); len(s.out) > 0 {
		s.client.SetSendDeadline(time.Time{}) // the request may have timed out
		s.section = appendLines(s.section[:0], s.out)
		s.client.Respond(s.section, true) // the error means that the client has gone
	}
}

// dropRest reads the rest of the request for a while.
func (s *stream) dropRest(patience time.Duration) {
	s.client.SetReceiveDeadline(time.Now().Add(patience))
	for n := 0; n < maxRest; {
		more, err := s.client.Receive(s.buf, true)
		if n += more; err != nil {
			return
		}
	}
}

// endPatience returns how long the end of the response waits for that of the request.
func (s *stream) endPatience(idle bool) time.Duration {
	r := &s.x.Request
	switch {
	case idle, r.ExpectContinue && s.read == 0, r.Has(http1.TE):
		return 0
	case s.builder.Length() > 0:
		return endTimeout
	}
	return endTimeout / 5 // it may be a stream that ends when the response does
}

// armOwn starts the timeout for the client to accept what does not come from the backend.
func (s *stream) armOwn() {
	if !s.Arm(&s.Timer, deadline.PhaseBody, s.conn.server.After(writeTimeout)) { // the time of the backend was up, not that of the client
		s.Timer.Set(deadline.PhaseBody, s.conn.server.After(writeTimeout))
		s.client.SetSendDeadline(time.Time{})
	}
}

func (s *stream) SendOwn(status int, fields, body []byte) error {
	s.out = append(append(s.out[:0], fields...), s.conn.server.Date()...)
	s.encode(status)
	s.leave()
	s.armOwn()
	s.x.BeginResponse(status)
	if string(s.builder.Method()) == http.MethodHead {
		body = nil
	}
	s.x.CountSent(len(body))
	if s.open = !s.client.Ended(); s.open {
		s.held = append(s.held[:0], body...)
		return nil
	}
	return s.sendNow(body, true, false)
}
