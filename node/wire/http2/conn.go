package http2

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"time"

	"github.com/pyserve/pyserve/node/budget"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// Conn adapts a stream to a [net.Conn] for a single request. The caller writes the request and reads the
// response as HTTP/1.1, so the same forwarding rules apply to every backend protocol. One goroutine may write
// while another reads.
type Conn struct {
	stream      *Stream
	concurrency int

	// Write state.
	request  http1.Request
	head     []byte // incomplete head
	headSent bool
	body     http1.Body
	rest     []byte // incomplete framing
	section  []byte
	size     int // header list size, as defined for SETTINGS_MAX_HEADER_LIST_SIZE

	// Read state.
	out     []byte // translated response bytes not yet read
	at      int
	state   readState
	chunked bool
	failed  error // translation error
}

type readState uint8

const (
	beforeHead readState = iota
	inBody
	atEnd
)

// NewConn returns a Conn for use with [Client.Open].
func NewConn() *Conn { return &Conn{stream: newStream()} }

// reset prepares c for a new stream, reusing its memory.
func (c *Conn) reset(client *Client) {
	c.stream.renew(&client.endpoint)
	c.concurrency = client.reserved
	c.request.Reset()
	c.head, c.rest, c.section, c.out = c.head[:0], c.rest[:0], c.section[:0], c.out[:0]
	c.headSent, c.size, c.at, c.state, c.chunked, c.failed = false, 0, 0, beforeHead, false, nil
}

// ChargeTo charges the stream's receive window to o's memory budget. Call it before the first Write.
func (c *Conn) ChargeTo(o budget.Owner) { c.stream.window.owner = o }

// Concurrency returns the number of streams that were open on the connection when this stream was opened,
// including this stream.
func (c *Conn) Concurrency() int { return c.concurrency }

// Write sends part of the request.
func (c *Conn) Write(p []byte) (int, error) {
	if !c.headSent {
		return c.writeHead(p)
	}
	return len(p), c.writeBody(p)
}

// writeHead buffers the head until it is complete, then sends it along with any body data.
func (c *Conn) writeHead(p []byte) (int, error) {
	head := p
	if len(c.head) > 0 {
		c.head = append(c.head, p...)
		head = c.head
	}
	n, err := c.request.Parse(head)
	switch {
	case err != nil:
		if err == http1.HeadTooLong || err == http1.TooManyFields { // the limits include headers added by the node
			err = ErrHeaderTooLarge
		}
		err = fmt.Errorf("translate request to HTTP/2: %w", err)
		c.stream.Fail(err)
		return 0, err
	case n == 0:
		c.head = append(c.head[:0], head...)
		return len(p), nil
	}
	c.headSent = true
	c.body.Reset(&c.request.Head)
	c.encodeHead()
	if err := c.stream.SendHead(c.section, c.size, c.body.Done()); err != nil || c.body.Done() {
		return len(p), err
	}
	err = c.writeBody(head[n:])
	c.stream.Flush() // the client may wait for a response before it sends more
	return len(p), err
}

// encodeHead encodes the request's head (RFC 9113 section 8.3.1).
func (c *Conn) encodeHead() {
	r := &c.request
	c.section = slices.Grow(c.section[:0], 1024)
	scheme := "http"
	if c.stream.conn.client.secure {
		scheme = "https"
	}
	c.encode([]byte(":method"), r.MethodName())
	c.encode([]byte(":scheme"), []byte(scheme))
	c.encode([]byte(":authority"), r.Authority())
	c.encode([]byte(":path"), r.RawTarget())
	for i, f := range r.List() {
		if !f.Hop && f.ID != http1.Host {
			c.encode(r.Name(i), r.Value(i))
		}
	}
	if r.TakesTrailers {
		c.encode([]byte("te"), []byte("trailers"))
	}
}

// encode appends a header to the section.
func (c *Conn) encode(name, value []byte) {
	c.section = AppendField(c.section, name, value)
	c.size += len(name) + len(value) + fieldOverhead
}

// writeBody sends body data. The final DATA frame carries END_STREAM, which saves an empty frame.
func (c *Conn) writeBody(p []byte) error {
	if c.body.Done() {
		return nil
	}
	if len(c.rest) > 0 {
		c.rest = append(c.rest, p...)
		p = c.rest
	}
	var data []byte // pending data
	for {
		next, n, err := c.body.Next(p)
		if err != nil {
			return err
		}
		p = p[n:]
		if len(data) > 0 && len(next) > 0 {
			if err := c.stream.Send(data, false); err != nil {
				return err
			}
		}
		if len(next) > 0 {
			data = next
		}
		if c.body.Done() {
			return c.endBody(data)
		}
		if n == 0 {
			break
		}
	}
	if len(data) > 0 {
		if err := c.stream.Send(data, false); err != nil {
			return err
		}
	}
	c.rest = append(c.rest[:0], p...)
	return nil
}

// endBody sends the last data and the trailers.
func (c *Conn) endBody(data []byte) error {
	t := c.body.Trailer()
	c.section = c.section[:0]
	for i, f := range t.List() {
		if !f.Hop {
			c.encode(t.Name(i), t.Value(i))
		}
	}
	if len(c.section) == 0 {
		return c.stream.Send(data, true)
	}
	if len(data) > 0 {
		if err := c.stream.Send(data, false); err != nil {
			return err
		}
	}
	return c.stream.SendTrailer(c.section)
}

// Read reads the response, blocking until data is available. After the response, it waits until the request
// has been sent and returns io.EOF.
func (c *Conn) Read(p []byte) (n int, err error) {
	for {
		copied := copy(p[n:], c.out[c.at:])
		n, c.at = n+copied, c.at+copied
		if c.at < len(c.out) {
			return n, nil
		}
		c.out, c.at = c.out[:0], 0
		more := 0
		switch {
		case c.failed != nil:
			err = c.failed
		case c.state == beforeHead:
			err = c.readHead(n == 0)
		case c.state == inBody:
			more, err = c.readBody(p[n:], n == 0)
		case n == 0:
			err = c.stream.AwaitEnd()
		}
		n += more
		switch {
		case len(c.out) > 0 || more > 0 && n < len(p):
		case n > 0:
			return n, nil // the next call returns any error
		case err != nil:
			return 0, err
		}
	}
}

// readHead translates the next head into out. It blocks only if wait is set.
func (c *Conn) readHead(wait bool) error {
	fields, last, err := c.stream.ReceiveHead(wait)
	if fields == nil {
		return err
	}
	c.out = slices.Grow(c.out, fields.size())
	status, hasLength, bodiless := 0, false, false
	hasTrailer := c.mayHaveTrailer(fields) // HTTP/1.1 allows trailers only after a chunked body
	for i := range fields.Len() {
		name, value := fields.At(i)
		if i == 0 { // :status, which is always present
			status = int(value[0]-'0')*100 + int(value[1]-'0')*10 + int(value[2]-'0')
			bodiless = last || c.request.Method == http1.HEAD || status == http.StatusNoContent || status == http.StatusNotModified
			c.out, err = http1.AppendStatusLine(c.out, status, http.StatusText(status))
		} else if isLength := string(name) == "content-length"; !isConnectionField(string(name)) &&
			!(isLength && hasTrailer && !bodiless) {
			hasLength = hasLength || isLength
			c.out, err = http1.AppendField(c.out, name, trim(value))
		}
		if err != nil {
			c.out, c.failed = c.out[:0], fmt.Errorf("translate response from HTTP/2: %w", err)
			return c.failed
		}
	}
	switch {
	case status < 200:
	case bodiless:
		c.state = atEnd
		if !hasLength && status != http.StatusNoContent && status != http.StatusNotModified && c.request.Method != http1.HEAD {
			c.out = http1.AppendContentLength(c.out, 0)
		}
	case hasLength:
		c.state = inBody
	default:
		c.state, c.chunked = inBody, true
		c.out = append(c.out, "Transfer-Encoding: chunked\r\n"...)
	}
	c.out = http1.AppendHeadEnd(c.out)
	return nil
}

// mayHaveTrailer reports whether the response announces trailers or is a gRPC response, which never announces
// them. "TE: trailers" in the request is not sufficient: Firefox always sends that header, but needs
// Content-Length to show download progress.
func (c *Conn) mayHaveTrailer(response *Fields) bool {
	_, announced := response.find("trailer")
	kind, _ := response.find("content-type")
	return announced || c.request.TakesTrailers && bytes.HasPrefix(kind, []byte("application/grpc"))
}

// isConnectionField reports whether a header is forbidden in HTTP/2 (RFC 9113 section 8.2.2). Some servers
// send them anyway.
func isConnectionField(name string) bool {
	switch name {
	case "connection", "keep-alive", "proxy-connection", "transfer-encoding", "upgrade":
		return true
	}
	return false
}

// readBody reads data into p, chunked if the length is unknown, or appends the end of the body to out. It
// blocks only if wait is set.
func (c *Conn) readBody(p []byte, wait bool) (int, error) {
	if !c.chunked {
		n, err := c.stream.Receive(p, wait)
		if err == io.EOF {
			c.state, err = atEnd, nil
		}
		return n, err
	}
	const frame = http1.MaxChunkHeader + len("\r\n")
	into, whole := p, len(p) > 2*frame
	switch {
	case whole:
		into = p[http1.MaxChunkHeader : len(p)-len("\r\n")]
	case !wait:
		return 0, nil
	default: // p is too small for a chunk
		into = make([]byte, 512)
	}
	n, err := c.stream.Receive(into, wait)
	switch {
	case err == io.EOF:
		c.state = atEnd
		return 0, c.endChunks()
	case n == 0:
		return 0, err
	case !whole:
		c.out = http1.AppendChunkEnd(append(http1.AppendChunkHeader(c.out, int64(n)), into[:n]...))
		return 0, nil
	}
	start := http1.PutChunkHeader(p[:http1.MaxChunkHeader], int64(n))
	end := len(http1.AppendChunkEnd(p[:http1.MaxChunkHeader+n]))
	return copy(p, p[start:end]), nil
}

// endChunks appends the last chunk and the trailers to c.out.
func (c *Conn) endChunks() (err error) {
	c.out = http1.AppendLastChunk(c.out)
	if t := c.stream.Trailer(); t != nil {
		for i := range t.Len() {
			name, value := t.At(i)
			if isConnectionField(string(name)) || string(name) == "content-length" || string(name) == "host" {
				continue // as HTTP/1.1 trailers, they would make the whole response invalid
			}
			if c.out, err = http1.AppendField(c.out, name, trim(value)); err != nil {
				c.out, c.failed = c.out[:0], fmt.Errorf("translate trailers from HTTP/2: %w", err)
				return c.failed
			}
		}
	}
	c.out = http1.AppendHeadEnd(c.out)
	return nil
}

// Release is like Close, but reports whether c can be reused for another request. No other goroutine may be
// using c.
func (c *Conn) Release() (free bool) { return c.stream.Close() }

// Close closes the stream.
func (c *Conn) Close() error {
	c.stream.Close()
	return nil
}

// CloseWrite does nothing: the stream is half-closed when the request body ends.
func (c *Conn) CloseWrite() error { return nil }

// LocalAddr and RemoteAddr return the addresses of the connection that carries the stream.
func (c *Conn) LocalAddr() net.Addr  { return c.stream.conn.conn.LocalAddr() }
func (c *Conn) RemoteAddr() net.Addr { return c.stream.conn.conn.RemoteAddr() }

// SetDeadline implements [net.Conn].
func (c *Conn) SetDeadline(t time.Time) error {
	c.stream.SetReceiveDeadline(t)
	c.stream.SetSendDeadline(t)
	return nil
}

// SetReadDeadline implements [net.Conn].
func (c *Conn) SetReadDeadline(t time.Time) error {
	c.stream.SetReceiveDeadline(t)
	return nil
}

// SetWriteDeadline implements [net.Conn].
func (c *Conn) SetWriteDeadline(t time.Time) error {
	c.stream.SetSendDeadline(t)
	return nil
}
