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

// Fields yields the name and value of each header line. It skips the HTTP/1-only headers Upgrade, which
// accompanies a 426, and Sec-WebSocket-Accept.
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

// IsWebSocket reports whether the request is a WebSocket extended CONNECT (RFC 8441, RFC 9220). The backend
// receives an HTTP/1.1 upgrade instead, and its 101 is translated to a 200.
func (x *Exchange) IsWebSocket() bool { return x.handshake.Begun() }

// WithDate returns header with a Date line appended (RFC 9110 section 6.6.1).
func (x *Exchange) WithDate(header []byte, clock *deadline.Sweeper) []byte {
	x.lines = append(append(x.lines[:0], header...), clock.Date()...)
	return x.lines
}

// Header returns the header lines of a streamed response.
func (x *Exchange) Header(r *proxy.Response, clock *deadline.Sweeper) []byte {
	if r.HasDate {
		return r.Header
	}
	return x.WithDate(r.Header, clock)
}

// Trailer returns the forwardable trailers as header lines.
func (x *Exchange) Trailer(t *http1.Fields) []byte {
	x.lines = x.lines[:0]
	for i, field := range t.List() {
		if !field.Hop {
			x.lines = t.AppendLine(x.lines, i)
		}
	}
	return x.lines
}

// LateStatus returns the status trailers for a gRPC call that failed mid-response, since clients would report
// a stream reset as an internal error. The result is empty for non-gRPC requests.
func (x *Exchange) LateStatus() []byte {
	x.lines = x.AppendLateStatus(x.lines[:0])
	return x.lines
}

// SendBody passes each piece of the body to send immediately, so that event streams and long polls need no
// special handling. The first call to send must also write the headers. Only the first and last pieces may be
// empty.
func (x *Exchange) SendBody(r *proxy.Response, send func(data []byte, last bool) *proxy.Failure) *proxy.Failure {
	if x.IsWebSocket() && r.Status/100 == 2 { // the client would treat a 2xx as a successful handshake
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

var errNotSwitched = errors.New("backend did not upgrade to WebSocket")

func notSwitched() *proxy.Failure {
	return &proxy.Failure{
		Class: proxy.ClassUpstreamBefore, Status: http.StatusBadGateway,
		Message: "The backend did not accept the WebSocket upgrade.", Err: errNotSwitched,
	}
}

// AcceptWebSocket verifies the backend's 101 and calls sendHead to send the client a 200 instead.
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
