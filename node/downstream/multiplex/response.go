package multiplex

import (
	"bytes"
	"errors"
	"iter"
	"net/http"

	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/proxy/deadline"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// Fields yields the name and value of each header line, except those that only HTTP/1 has: Upgrade, which comes with a
// 426, and the end of a WebSocket handshake.
func Fields(lines []byte) iter.Seq2[[]byte, []byte] {
	return func(yield func(name, value []byte) bool) {
		for rest := lines; len(rest) > 0; {
			var line []byte
			line, rest, _ = bytes.Cut(rest, []byte("\r\n"))
			name, value, ok := bytes.Cut(line, []byte(": "))
			if ok && !http1.EqualFold(name, "upgrade") && !http1.EqualFold(name, "sec-websocket-accept") &&
				!yield(name, value) {
				return
			}
		}
	}
}

// IsWebSocket reports whether the request is a CONNECT for a WebSocket (RFC 8441, RFC 9220). The backend gets an
// HTTP/1.1 upgrade instead, and its 101 becomes a 200.
func (x *Exchange) IsWebSocket() bool { return x.handshake.Begun() }

// Dated returns header with a Date line appended (RFC 9110 section 6.6.1).
func (x *Exchange) Dated(header []byte, clock *deadline.Sweeper) []byte {
	x.lines = append(append(x.lines[:0], header...), clock.Date()...)
	return x.lines
}

// Header returns the header lines of a streamed response.
func (x *Exchange) Header(r *proxy.Response, clock *deadline.Sweeper) []byte {
	if r.Dated {
		return r.Header
	}
	return x.Dated(r.Header, clock)
}

// Trailer returns the lines of the trailers that may be forwarded.
func (x *Exchange) Trailer(t *http1.Fields) []byte {
	x.lines = x.lines[:0]
	for i, field := range t.List() {
		if !field.Hop {
			x.lines = t.AppendLine(x.lines, i)
		}
	}
	return x.lines
}

// LateStatus returns the trailer lines that end a gRPC call which failed after its response began, because clients
// report a reset as an internal error. It is empty for other requests.
func (x *Exchange) LateStatus() []byte {
	x.lines = x.AppendLateStatus(x.lines[:0])
	return x.lines
}

// SendBody passes each piece of the body to send without delay, so that event streams and long polls need no special
// case. The first call has to send the head too. Only the first and the last piece may be empty.
func (x *Exchange) SendBody(r *proxy.Response, send func(data []byte, last bool) *proxy.Failure) *proxy.Failure {
	if x.IsWebSocket() && r.Status/100 == 2 { // for the client, that would open the WebSocket
		return notSwitched()
	}
	in := r.Body.Buffer()
	for first := true; ; first = false {
		data, n, err := in.Take(false)
		if err != nil {
			return r.Body.Failure(err)
		}
		if first {
			x.BeginResponse(r.Status)
		}
		if last := in.Body.Done(); len(data) > 0 || first || last {
			if f := send(data, last); f != nil || last {
				return f
			}
		}
		if n > 0 {
			continue
		}
		if f := x.ArmBody(); f != nil {
			return f
		}
		if f := r.Body.Fill(); f != nil {
			return f
		}
	}
}

var errNotSwitched = errors.New("the backend did not change to WebSocket")

func notSwitched() *proxy.Failure {
	return &proxy.Failure{
		Class: proxy.ClassUpstreamBefore, Status: http.StatusBadGateway,
		Message: "The backend does not speak WebSocket here.", Err: errNotSwitched,
	}
}

// AcceptWebSocket verifies the backend's 101, and calls sendHead to send the client a 200 in its place.
func (x *Exchange) AcceptWebSocket(r *proxy.Response, clock *deadline.Sweeper, sendHead func() error) *proxy.Failure {
	if !x.handshake.Accepted(r.Upstream) {
		return notSwitched()
	}
	if !x.Arm(&x.Timer, deadline.PhaseBody, clock.After(WriteTimeout)) {
		return x.ResponseFailure(errNotSwitched)
	}
	x.BeginResponse(http.StatusOK)
	if err := sendHead(); err != nil {
		return x.WriteFailure(err)
	}
	if !x.Arm(&x.Timer, deadline.PhaseNone, 0) {
		return x.ResponseFailure(errNotSwitched)
	}
	return nil
}
