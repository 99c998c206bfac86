package http3conn

import (
	"bytes"
	"cmp"
	"time"

	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/proxy/deadline"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// slowRate is the lowest rate, in bytes per second, at which a client can read a response that its buffers hold. QUIC clients report what
// they have read in steps of half a buffer, which is 3 MiB for Chrome, and nothing shows that they read in between.
const slowRate = 16 << 10

// maxBuffered is how much of a response the buffers of a client may hold, in bytes.
const maxBuffered = 8 << 20

// appendHeaders appends a HEADERS frame with a status and header lines, in the form of HTTP/1.1. Status 0: trailers, which have none.
func appendHeaders(dst []byte, status int, lines []byte) []byte {
	begin := len(dst)
	dst = append(dst, make([]byte, maxFrameHeader)...)
	dst = append(dst, sectionPrefix...)
	if status > 0 {
		dst = appendStatus(dst, status)
	}
	for len(lines) > 0 {
		line, rest, _ := bytes.Cut(lines, crlf)
		lines = rest
		if name, value, ok := bytes.Cut(line, colon); ok && !isLeftOut(name) {
			dst = appendField(dst, name, value)
		}
	}
	var header [maxFrameHeader]byte
	section := dst[begin+maxFrameHeader:]
	n := len(appendFrameHeader(header[:0], frameHeaders, len(section)))
	copy(dst[begin:], header[:n])
	return dst[:begin+n+copy(dst[begin+n:], section)]
}

var crlf, colon = []byte("\r\n"), []byte(": ")

// isLeftOut reports whether a field is only for HTTP/1.1: Upgrade, which a 426 response has, and the end of a WebSocket handshake.
func isLeftOut(name []byte) bool {
	return http1.EqualFold(name, "upgrade") || http1.EqualFold(name, "sec-websocket-accept")
}

// SendInterim sends a 1xx response.
func (t *stream) SendInterim(status int, _, header []byte) error {
	if t.handshake.Begun() {
		return nil // few clients expect a 1xx response to CONNECT
	}
	t.in.wire = appendHeaders(t.in.wire[:0], status, header)
	if err := t.quic.SetWriteDeadline(time.Now().Add(writeTimeout)); err != nil {
		return err
	}
	defer t.quic.SetWriteDeadline(time.Time{}) // as in readEarly
	_, err := t.quic.Write(t.in.wire)
	return err
}

// fillHead writes the HEADERS frame of the final response to in.wire.
func (t *stream) fillHead(status int, a *proxy.Response) {
	if t.in.out = append(t.in.out[:0], a.Header...); !a.Dated { // RFC 9110 section 6.6.1
		t.in.out = append(t.in.out, t.server.Date()...)
	}
	t.in.wire = appendHeaders(t.in.wire[:0], status, t.in.out)
}

func (t *stream) SendResponse(a *proxy.Response) *proxy.Failure {
	t.body = a.Body
	if t.handshake.Begun() && a.Status/100 == 2 {
		return t.notSwitched()
	}
	t.fillHead(a.Status, a)
	t.sayClosing()
	f := t.sendFirst(a.Status)
	for f == nil && !t.body.Buffer().Body.Done() {
		f = t.sendMore()
	}
	if f == nil {
		f = t.sendTrailers()
	}
	return f
}

// sayClosing asks the client to use another connection, if this one is to end.
func (t *stream) sayClosing() {
	if t.server.leaving.Load() || t.conn.stale != nil && t.conn.stale() {
		t.conn.goAway()
	}
}

// sendFirst sends the head, with the first bytes of the body.
func (t *stream) sendFirst(status int) *proxy.Failure {
	x := t.x
	data, _, err := t.body.Buffer().Take(false)
	if err != nil {
		return t.body.Failure(err)
	}
	x.BeginResponse(status)
	return t.send(t.in.wire, data)
}

// sendMore sends a piece of the body, or reads more. It sends every piece at once, so that event streams and long polls need no special case.
func (t *stream) sendMore() *proxy.Failure {
	x := t.x
	data, n, err := t.body.Buffer().Take(false)
	switch {
	case err != nil:
		return t.body.Failure(err)
	case len(data) > 0:
		return t.send(t.in.wire[:0], data)
	case n > 0 || t.body.Buffer().Body.Done():
		return nil
	}
	if f := x.ArmBody(); f != nil {
		return f
	}
	return t.body.Fill()
}

// send writes what is in head, and a DATA frame.
func (t *stream) send(head, data []byte) *proxy.Failure {
	x := t.x
	if f := x.ArmBody(); f != nil {
		return f
	}
	idle := cmp.Or(x.BodyTimeout(), deadline.StallTimeout) // a client that does not read must not keep the backend for ever
	buffered := time.Duration(min(t.sent, maxBuffered)) * time.Second / slowRate
	t.Timer.Change(deadline.PhaseBody, deadline.PhaseBody, t.server.After(idle+buffered))
	if len(data) > 0 {
		head = appendFrameHeader(head, frameData, len(data))
	}
	t.in.wire = head
	t.sent += int64(len(data))
	x.CountSent(len(data))
	if whole := t.body.Buffer().Prepend(head, data); whole != nil {
		head, data = whole, nil
	}
	t.whole = false
	_, err := t.quic.Write(head)
	if err == nil && len(data) > 0 {
		_, err = t.quic.Write(data)
	}
	if err != nil {
		return x.WriteFailure(err)
	}
	t.whole = true
	return nil
}

func (t *stream) sendTrailers() *proxy.Failure {
	trailer := t.body.Trailer()
	lines := t.in.out[:0]
	for i, field := range trailer.List() {
		if !field.Hop {
			lines = trailer.AppendLine(lines, i)
		}
	}
	t.in.out = lines
	if len(lines) == 0 {
		return nil
	}
	return t.send(appendHeaders(t.in.wire[:0], 0, lines), nil)
}

// endCall ends a gRPC call that has failed after its response had begun, and reports whether it did. Clients report a reset as an internal error.
func (t *stream) endCall() bool {
	if !t.whole {
		return false
	}
	if t.in.out = t.x.AppendLateStatus(t.in.out[:0]); len(t.in.out) == 0 {
		return false
	}
	t.quic.SetWriteDeadline(time.Now().Add(writeTimeout)) // the request may have timed out
	_, err := t.quic.Write(appendHeaders(t.in.wire[:0], 0, t.in.out))
	return err == nil
}

func (t *stream) SendOwn(status int, fields, body []byte) error {
	t.sayClosing()
	t.in.out = append(append(t.in.out[:0], fields...), t.server.Date()...)
	out := appendHeaders(t.in.wire[:0], status, t.in.out)
	if !t.Arm(&t.Timer, deadline.PhaseBody, t.server.After(writeTimeout)) { // the time of the backend was up, not that of the client
		t.Timer.Set(deadline.PhaseBody, t.server.After(writeTimeout))
	}
	t.x.BeginResponse(status)
	if t.x.Request.Method != http1.HEAD && len(body) > 0 {
		out = append(appendFrameHeader(out, frameData, len(body)), body...)
		t.x.CountSent(len(body))
	}
	t.in.wire = out
	_, err := t.quic.Write(out)
	return err
}

// ContinueUpload completes the response first: some clients wait for its end.
func (t *stream) ContinueUpload() (timeout time.Duration, ok bool) {
	t.complete()
	if t.length < 0 && t.sendsLong || !t.x.ContinuesUpload() {
		return 0, false
	}
	t.delivers = true
	return cmp.Or(t.x.BodyTimeout(), deadline.StallTimeout), true
}

func (t *stream) FlushHeld(bool) {} // a response is never held back
