package http1conn

import (
	"errors"
	"io"

	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/wire/socket"
)

// sendFile sends the response head and then the body from its file, without copying through user space. If
// sendfile is unsupported, it returns nil and leaves the whole body for the caller to send.
func (c *conn) sendFile(a *proxy.Response) *proxy.Failure {
	x, body, head := c.x, &a.Body.Buffer().Body, c.in.out
	x.BeginResponse(a.Status)
	cache := socket.CacheUnknown
	if a.File.Hot {
		cache = socket.CacheHot
	}
	for offset := a.File.Offset; ; head = nil {
		n, err := c.tcp.SendFile(head, a.File.File, offset, body.Left(), &cache)
		switch {
		case errors.Is(err, errors.ErrUnsupported) && offset == a.File.Offset:
			return nil
		case err == io.EOF:
			return a.Body.Failure(io.ErrUnexpectedEOF)
		case err != nil:
			return x.WriteFailure(err)
		}
		x.CountSent(int(n))
		if body.Skip(n); body.Done() {
			return nil
		}
		offset += n
		if f := x.ArmBody(); f != nil {
			return f
		}
	}
}
