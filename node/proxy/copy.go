package proxy

import (
	"bytes"
	"net"

	"github.com/pyserve/pyserve/node/budget"
	"github.com/pyserve/pyserve/node/filter/mirror"
	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/wire/grpcweb"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// sendCopy sends a copy of the request to the route's mirror. It is called after the response was sent, while the request is still in its buffers.
func (x *Exchange) sendCopy() {
	m := x.route.mirror
	b := m.Backend()
	var memory budget.Claim
	if !x.appendCopy(b) || !memory.Grow(x.owner(), budget.Copies, len(x.out)+mirror.Overhead) {
		m.Drop()
		return
	}
	c := mirror.Copy{Request: bytes.Clone(x.out), Method: x.Request.Method, HTTP2: x.protocol(b) == upstream.HTTP2, Memory: memory}
	if call := x.webCall; call != grpcweb.None {
		c.Translate = func(conn net.Conn) net.Conn { return grpcweb.NewConn(conn, call) }
	}
	x.mirrors.Send(m, c)
}

// appendCopy writes the copy to x.out. It returns false if the body is not available as a whole, or too long.
func (x *Exchange) appendCopy(b *upstream.Backend) bool {
	if x.appendRequestHead(b) != nil {
		return false
	}
	x.out = append(x.out[:len(x.out)-len("\r\n")], mirror.Header+": 1\r\n\r\n"...)
	switch kept := &x.upload.kept; {
	case x.Request.Framing == http1.None:
		return true
	case kept.whole.Load():
		x.out = append(x.out, kept.wire...)
		return len(kept.wire) <= mirror.MaxBody
	case x.upload.started:
		return false
	}
	x.downstream.Rewind(false)
	for size := 0; size <= mirror.MaxBody; {
		wire, last, err := x.downstream.Buffered()
		if err != nil || len(wire) == 0 && !last {
			return false
		}
		if x.out, size = append(x.out, wire...), size+len(wire); last {
			return size <= mirror.MaxBody
		}
	}
	return false
}
