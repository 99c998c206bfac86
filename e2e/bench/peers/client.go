package main

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"net"
)

// requestBytes returns the request in HTTP/1.1 format.
func (e exchange) requestBytes() []byte {
	text := fmt.Appendf(nil, "%s %s HTTP/1.1\r\nHost: %s\r\n", e.method, e.path, hostName)
	for _, f := range e.header {
		text = fmt.Appendf(text, "%s: %s\r\n", f.name, f.value)
	}
	return append(append(text, "\r\n"...), e.body...)
}

// client is one HTTP/1.1 connection.
type client struct {
	conn    net.Conn
	r       *bufio.Reader
	scratch []byte
}

func newClient(conn net.Conn) *client {
	return &client{conn: conn, r: bufio.NewReaderSize(conn, 64<<10)}
}

// exchange sends a request and checks the response. closing reports whether the proxy will close the
// connection.
func (c *client) exchange(request, want []byte) (closing bool, err error) {
	if _, err := c.conn.Write(request); err != nil {
		return false, err
	}
	h, err := readHead(c.r)
	if err != nil {
		return false, fmt.Errorf("read response: %w", err)
	}
	if !bytes.HasPrefix(h.first, []byte("HTTP/1.1 200 ")) {
		return false, fmt.Errorf("unexpected response %q", h.first)
	}
	if h.length != int64(len(want)) {
		return false, fmt.Errorf("response has Content-Length %d, want %d", h.length, len(want))
	}
	return h.close, c.compare(want)
}

var errWrongBody = errors.New("unexpected response body")

// compare reads a body and returns an error if it differs from want.
func (c *client) compare(want []byte) error {
	for len(want) > 0 {
		if _, err := c.r.Peek(1); err != nil {
			return fmt.Errorf("read response body: %w", err)
		}
		chunk, err := c.r.Peek(min(c.r.Buffered(), len(want)))
		if err != nil {
			return err
		}
		if !bytes.Equal(chunk, want[:len(chunk)]) {
			return errWrongBody
		}
		want = want[len(chunk):]
		if _, err := c.r.Discard(len(chunk)); err != nil {
			return err
		}
	}
	return nil
}

// keepAlive is a worker that sends sequential requests on one connection.
func keepAlive(t target, e exchange, r *recorder) error {
	conn, err := t.dial()
	if err != nil {
		return err
	}
	defer conn.Close()
	c, request := newClient(conn), e.requestBytes()
	for r.running() {
		began := r.begin()
		closing, err := c.exchange(request, e.want)
		if err != nil {
			return err
		}
		r.done(began)
		if closing {
			return nil
		}
	}
	return nil
}

// newConnection is a worker that opens a connection for each request.
func newConnection(t target, e exchange, r *recorder) error {
	c, request := newClient(nil), e.requestBytes()
	for r.running() {
		began := r.begin()
		conn, err := t.dial()
		if err != nil {
			return err
		}
		c.conn = conn
		c.r.Reset(conn)
		_, err = c.exchange(request, e.want)
		conn.Close() // may fail: the proxy has usually closed it already
		if err != nil {
			return err
		}
		r.done(began)
	}
	return nil
}

func openKeepAlive(t target, e exchange) (net.Conn, error) {
	conn, err := t.dial()
	if err != nil {
		return nil, err
	}
	if _, err := newClient(conn).exchange(e.requestBytes(), e.want); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return conn, nil
}
