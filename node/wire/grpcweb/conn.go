package grpcweb

import (
	"net"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/node/wire/http1"
)

// Conn carries a single call to a gRPC server. The caller writes the request and reads the response in the
// client's protocol, as HTTP/1.1 messages. Once the head is written, one goroutine may write while another
// reads.
type Conn struct {
	net.Conn // accepts the gRPC call as HTTP/1.1

	// MayHold reports whether a large unary response message may be buffered until its status and trailers
	// arrive. If it is nil or returns false, the message is streamed without the trailers. It is called from
	// Read.
	MayHold func(size int) bool
	// Edited, if non-nil, reports whether the caller modifies the named response header. In a trailers-only
	// response, such a header stays in the head instead of moving to the body.
	Edited func(name []byte) bool

	request  request
	sent     []byte // scratch buffer
	rejected atomic.Bool

	response response
	ready    []byte // translated response bytes not yet read
	at       int
	begun    bool // part of the response has been translated
}

// NewConn returns a Conn that sends a call over the given connection, which must be unused.
func NewConn(to net.Conn, p Protocol) *Conn {
	c := &Conn{Conn: to, request: request{protocol: p}}
	c.response.call = &c.request
	c.response.mayHold = func(size int) bool { return c.MayHold != nil && c.MayHold(size) }
	c.response.edited = func(name []byte) bool { return c.Edited != nil && c.Edited(name) }
	return c
}

// Write sends part of the request. If the client's body is invalid, the call is aborted and Read returns an
// error response.
func (c *Conn) Write(p []byte) (int, error) {
	if c.rejected.Load() {
		return len(p), nil
	}
	out, err := c.request.translate(c.sent[:0], p)
	c.sent = out[:0]
	switch {
	case err == errBase64:
		c.rejected.Store(true)
		return len(p), c.Conn.SetReadDeadline(time.Unix(1, 0)) // unblocks Read
	case err != nil:
		return 0, err
	case len(out) == 0:
		return len(p), nil
	}
	if _, err := c.Conn.Write(out); err != nil {
		return 0, err
	}
	return len(p), nil
}

// Read reads the translated response.
func (c *Conn) Read(p []byte) (int, error) {
	for c.at == len(c.ready) {
		n, err := c.Conn.Read(p) // p doubles as scratch space
		c.ready, c.at = c.ready[:0], 0
		switch {
		case n > 0:
			if c.ready, err = c.response.translate(c.ready, p[:n]); err != nil {
				return 0, err
			}
		case c.rejected.Load() && !c.begun:
			c.response.status, c.response.hasStatus = status{code: codeInvalidArgument, message: errBase64.Error()}, true
			c.ready = c.request.appendRejection(c.ready, c.response.status)
		default:
			return 0, err
		}
		c.begun = c.begun || len(c.ready) > 0
	}
	n := copy(p, c.ready[c.at:])
	c.at += n
	return n, nil
}

// Abort ends a streamed response with an error status. Read then returns the rest of the response without
// waiting for the backend. Abort reports false if no stream is in progress or the client has received a partial
// message. Only the reading goroutine may call it.
func (c *Conn) Abort(code int, message string) bool {
	a := &c.response
	if a.state != inBody || c.request.protocol == Unary || a.stream.left > 0 {
		return false
	}
	if c.rejected.Load() {
		code, message = codeInvalidArgument, errBase64.Error()
	}
	a.state, a.status, a.hasStatus = ended, status{code: code, message: encodePercent(message)}, true
	c.ready = a.appendLastMessage(c.ready)
	return true
}

// HasMessage reports whether the backend has started sending a message. Only the reading goroutine may call
// it.
func (c *Conn) HasMessage() bool { return c.response.hasMessage }

// Status returns the gRPC status, or -1 if it has not arrived. Undefined codes map to UNKNOWN. Only the
// reading goroutine may call it.
func (c *Conn) Status() int {
	if !c.response.hasStatus {
		return -1
	}
	return c.response.status.known()
}

// appendRejection appends the response to a call with an invalid body.
func (q *request) appendRejection(out []byte, s status) []byte {
	_, kind, body := q.errorResponse(http.StatusBadRequest, s)
	out = appendLine(append(out, "HTTP/1.1 200 OK\r\n"...), "Content-Type", kind)
	out = append(out, "Connection: close\r\n"...) // the backend has received a partial call
	return append(http1.AppendHeadEnd(http1.AppendContentLength(out, int64(len(body)))), body...)
}

// ErrorResponse formats an error in the client's protocol and returns the HTTP status, Content-Type and body.
// proposed is the HTTP status for a unary Connect call; the other protocols always use 200. code is the gRPC
// status.
func ErrorResponse(r *http1.Request, p Protocol, proposed, code int, message string) (httpStatus int, kind string, body []byte) {
	q := request{protocol: p}
	q.readTypes(r)
	return q.errorResponse(proposed, status{code: code, message: encodePercent(message)})
}

func (q *request) errorResponse(proposed int, s status) (httpStatus int, kind string, body []byte) {
	if q.protocol == Unary {
		return proposed, typeJSON, marshal(s.connect())
	}
	body = q.lastMessage(&s, nil)
	if q.textReply {
		body = appendText(nil, body)
	}
	return http.StatusOK, q.responseType(), body
}
