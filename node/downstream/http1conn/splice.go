package http1conn

import (
	"errors"
	"io"

	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/wire/splice"
)

// splice forwards a large body or chunk without copying through user space, if both sides are plain TCP.
// moved reports whether anything was forwarded; more may remain.
func (c *conn) splice(a *proxy.Response, how delivery) (moved bool, f *proxy.Failure) {
	body := &a.Body.Buffer().Body
	if how != deliverData && how != deliverRaw {
		return false, nil
	}
	m := splice.StartBody(body.Left(), c.tcp, a.Body.Socket())
	if m == nil {
		return false, nil
	}
	defer m.Stop()
	c.Task.Leave()
	for body.Left() != 0 {
		more, f := c.spliceMore(m, a.Body)
		if f != nil || !more {
			return moved, f
		}
		moved = true
	}
	return moved, nil
}

// spliceMore splices the next part of the response body to the client. more is false if splice is unavailable or
// the body ended at EOF.
func (c *conn) spliceMore(m *splice.Mover, from proxy.Body) (more bool, f *proxy.Failure) {
	x, body := c.x, &from.Buffer().Body
	if f := x.ArmBody(); f != nil {
		return false, f
	}
	n, err := m.Fill(body.Left())
	switch {
	case errors.Is(err, splice.ErrUnavailable):
		return false, nil
	case err == io.EOF:
		if err = body.EOF(); err == nil {
			return false, nil
		}
		return false, from.Failure(err)
	case err != nil:
		return false, from.Failure(err)
	}
	body.Skip(n)
	written, err := m.DrainAll(func() bool { return x.ArmBody() == nil })
	if x.CountSent(int(written)); err != nil {
		return false, x.WriteFailure(err)
	}
	return true, nil
}
