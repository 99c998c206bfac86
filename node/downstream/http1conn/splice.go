package http1conn

import (
	"errors"
	"io"

	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/wire/splice"
)

// splice forwards a large body or chunk without copying it through user space, if both sides are plain TCP. moved is whether it
// forwarded anything; there may be more to come.
func (c *conn) splice(how delivery) (moved bool, f *proxy.Failure) {
	x := c.x
	if how != deliverData && how != deliverRaw {
		return false, nil
	}
	m := splice.StartBody(x.FromBackend.Body.Left(), c.tcp, x.Unbuffered())
	if m == nil {
		return false, nil
	}
	defer m.Stop()
	for x.FromBackend.Body.Left() != 0 {
		more, f := c.spliceMore(m)
		if f != nil || !more {
			return moved, f
		}
		moved = true
	}
	return moved, nil
}

// spliceMore forwards a piece. more is false if splice is not available, or if the body has ended with its connection.
func (c *conn) spliceMore(m *splice.Mover) (more bool, f *proxy.Failure) {
	x := c.x
	if f := x.ArmBody(); f != nil {
		return false, f
	}
	n, err := m.Fill(x.FromBackend.Body.Left())
	switch {
	case errors.Is(err, splice.ErrUnavailable):
		return false, nil
	case err == io.EOF:
		if err = x.FromBackend.Body.EOF(); err == nil {
			return false, nil
		}
		return false, x.ResponseFailure(err)
	case err != nil:
		return false, x.ResponseFailure(err)
	}
	x.FromBackend.Body.Skip(n)
	written, err := m.DrainAll(func() bool { return x.ArmBody() == nil })
	if x.CountSent(int(written)); err != nil {
		return false, x.WriteFailure(err)
	}
	return true, nil
}
