package grpcweb

import (
	"net"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/node/wire/http1"
)

// Conn is a connection for one call to a gRPC server. Its user writes the request and reads the response as the client's protocol has them, in HTTP/1.1.
// One goroutine may write while another one reads, after the head was written.
type Conn struct {
	net.Conn // takes the gRPC call in HTTP/1.1

	// MayHold reports whether a long unary response message may be buffered until its status and trailers arrive. Otherwise,
	// or if MayHold is nil, it is streamed without the trailers. Read calls it.
	MayHold func(size int) bool
	// Edited reports whether the caller edits a response header. In a trailers-only response, such a header stays in
	// the head instead of moving to the body. It may be nil.
	Edited func(name []byte) bool

	request request
	sent    []byte // reused memory
	refused atomic.Bool

	response response
	ready    []byte // of the response, not read yet
	at       int
	begun    bool // some of the response was ready
}

// NewConn returns a connection for a call over to, on which nothing was written.
func NewConn(to net.Conn, p Protocol) *Conn {
	c := &Conn{Conn: to, request: request{protocol: p}}
	c.response.call = &c.request
	c.response.mayHold = func(size int) bool { return c.MayHold != nil && c.MayHold(size) }
	c.response.edited = func(name []byte) bool { return c.Edited != nil && c.Edited(name) }
	return c
}

// Write sends a part of the request. If the client's body is invalid, the call ends, and Read returns an error response.
func (c *Conn) Write(p []byte) (int, error) {
	if c.refused.Load() {
		return len(p), nil
	}
	out, err := c.request.translate(c.sent[:0], p)
	c.sent = out[:0]
	switch {
	case err == errBase64:
		c.refused.Store(true)
		return len(p), c.Conn.SetReadDeadline(time.Unix(1, 0)) // ends the wait for a response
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

// Read reads a part of the response.
func (c *Conn) Read(p []byte) (int, error) {
	for c.at == len(c.ready) {
		n, err := c.Conn.Read(p) // its result is translated, and takes the same place
		c.ready, c.at = c.ready[:0], 0
		switch {
		case n > 0:
			if c.ready, err = c.response.translate(c.ready, p[:n]); err != nil {
				return 0, err
			}
		case c.refused.Load() && !c.begun:
			c.response.status, c.response.hasStatus = status{code: codeInvalidArgument, message: errBase64.Error()}, true
			c.ready = c.request.appendRefusal(c.ready, c.response.status)
		default:
			return 0, err
		}
		c.begun = c.begun || len(c.ready) > 0
	}
	n := copy(p, c.ready[c.at:])
	c.at += n
	return n, nil
}

// Abort ends a streamed response with an error status: Read returns the rest of the response without waiting for the
// backend. It reports false if the response is not a stream in progress, or if the client has part of a message. It is for
// the goroutine that reads.
func (c *Conn) Abort(code int, message string) bool {
	a := &c.response
	if a.state != inBody || c.request.protocol == Unary || a.stream.left > 0 {
		return false
	}
	if c.refused.Load() {
		code, message = codeInvalidArgument, errBase64.Error()
	}
	a.state, a.status, a.hasStatus = ended, status{code: code, message: encodePercent(message)}, true
	c.ready = a.appendLastMessage(c.ready)
	return true
}

// HasMessage reports whether the backend has begun to send a message. It is for the goroutine that reads.
func (c *Conn) HasMessage() bool { return c.response.hasMessage }

// Status returns the status of the call, or -1 if it has not come. It is for the goroutine that reads. A status that gRPC does not define is UNKNOWN.
func (c *Conn) Status() int {
	if !c.response.hasStatus {
		return -1
	}
	return c.response.status.known()
}

// appendRefusal appends the response to a call whose body is invalid.
func (q *request) appendRefusal(out []byte, s status) []byte {
	_, kind, body := q.errorResponse(http.StatusBadRequest, s)
	out = appendLine(append(out, "HTTP/1.1 200 OK\r\n"...), "Content-Type", kind)
	out = append(out, "Connection: close\r\n"...) // the backend has a part of the call
	return append(http1.AppendHeadEnd(http1.AppendContentLength(out, int64(len(body)))), body...)
}

// ErrorResponse returns the form of an error for the client of a call: the HTTP status, the Content-Type and the body. proposed is the HTTP status for
// clients that read it, and code the status of gRPC.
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
