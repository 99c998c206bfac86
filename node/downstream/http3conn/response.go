package http3conn

import (
	"cmp"
	"time"

	"github.com/pyserve/pyserve/node/downstream/multiplex"
	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/proxy/deadline"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// slowRate is the minimum assumed rate, in bytes per second, at which a client reads buffered data. QUIC clients
// send a flow control update only after consuming half their buffer (3 MiB for Chrome) and appear stalled
// between updates.
const slowRate = 16 << 10

// maxBuffered is the assumed maximum size of a client's buffers, in bytes.
const maxBuffered = 8 << 20

// appendHeaders appends a HEADERS frame for a status and HTTP/1.1 header lines. Status 0 means trailers.
func appendHeaders(dst []byte, status int, lines []byte) []byte {
	begin := len(dst)
	dst = append(dst, make([]byte, maxFrameHeader)...)
	dst = append(dst, sectionPrefix...)
	if status > 0 {
		dst = appendStatus(dst, status)
	}
	for name, value := range multiplex.Fields(lines) {
		dst = appendField(dst, name, value)
	}
	var header [maxFrameHeader]byte
	section := dst[begin+maxFrameHeader:]
	n := len(appendFrameHeader(header[:0], frameHeaders, len(section)))
	copy(dst[begin:], header[:n])
	return dst[:begin+n+copy(dst[begin+n:], section)]
}

// SendInterim sends a 1xx response.
func (t *stream) SendInterim(status int, _, header []byte) error {
	if t.x.IsWebSocket() {
		return nil // few clients expect a 1xx response to CONNECT
	}
	t.in.wire = appendHeaders(t.in.wire[:0], status, header)
	if err := t.quic.SetWriteDeadline(time.Now().Add(multiplex.WriteTimeout)); err != nil {
		return err
	}
	defer t.quic.SetWriteDeadline(time.Time{}) // see readEarly
	_, err := t.quic.Write(t.in.wire)
	return err
}

func (t *stream) SendResponse(r *proxy.Response) *proxy.Failure {
	head := appendHeaders(t.in.wire[:0], r.Status, t.x.Header(r, t.server.Sweeper))
	t.leave()
	f := t.x.SendBody(r, func(data []byte, _ bool) (f *proxy.Failure) {
		if len(head)+len(data) > 0 {
			f = t.send(head, data, r.Body)
		}
		head = t.in.wire[:0]
		return f
	})
	if f != nil {
		return f
	}
	if trailer := t.x.Trailer(r.Body.Trailer()); len(trailer) > 0 {
		return t.send(appendHeaders(head, 0, trailer), nil, r.Body)
	}
	return nil
}

// leave sends GOAWAY if the connection should close.
func (t *stream) leave() {
	if t.server.Leaving.Load() || t.conn.stale != nil && t.conn.stale() {
		t.conn.GoAway()
	}
}

// send writes head, followed by a DATA frame.
func (t *stream) send(head, data []byte, body proxy.Body) *proxy.Failure {
	x := t.x
	if f := x.ArmBody(); f != nil {
		return f
	}
	idle := cmp.Or(x.BodyTimeout(), deadline.StallTimeout) // a stalled client must not hold the backend forever
	buffered := time.Duration(min(t.sent, maxBuffered)) * time.Second / slowRate
	t.Timer.Change(deadline.PhaseBody, deadline.PhaseBody, t.server.After(idle+buffered))
	if len(data) > 0 {
		head = appendFrameHeader(head, frameData, len(data))
	}
	t.in.wire = head
	t.sent += int64(len(data))
	x.CountSent(len(data))
	if whole := body.Buffer().Prepend(head, data); whole != nil {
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

// endCall sends a grpc-status trailer to end a gRPC call that failed mid-response, and reports whether it did.
// Clients would report a stream reset as an internal error.
func (t *stream) endCall() bool {
	if !t.whole {
		return false
	}
	trailer := t.x.LateStatus()
	if len(trailer) == 0 {
		return false
	}
	t.quic.SetWriteDeadline(time.Now().Add(multiplex.WriteTimeout)) // the request may have timed out
	_, err := t.quic.Write(appendHeaders(t.in.wire[:0], 0, trailer))
	return err == nil
}

func (t *stream) SendLocalResponse(status int, fields, body []byte) error {
	t.leave()
	out := appendHeaders(t.in.wire[:0], status, t.x.WithDate(fields, t.server.Sweeper))
	if !t.Arm(&t.Timer, deadline.PhaseBody, t.server.After(multiplex.WriteTimeout)) { // the backend timed out, not the client
		t.Timer.Set(deadline.PhaseBody, t.server.After(multiplex.WriteTimeout))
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

// ContinueUpload ends the response before the upload continues, because some clients send no more of the request
// body until the response has ended.
func (t *stream) ContinueUpload() (timeout time.Duration, ok bool) {
	t.complete()
	if t.length < 0 && t.mayStream || !t.x.ContinuesUpload() {
		return 0, false
	}
	t.delivers = true
	return cmp.Or(t.x.BodyTimeout(), deadline.StallTimeout), true
}

func (t *stream) FlushHeld(bool) {} // a response is never held back
