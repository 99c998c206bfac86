package splice

import (
	"context"

	"github.com/pyserve/pyserve/node/wire/socket"
)

// MinLength is the minimum body length, in bytes, at which splicing is worthwhile. Over loopback, splice saves
// 20-40% of the CPU time for bodies of 64 KiB or more, and nothing at 32 KiB.
const MinLength = 64 << 10

// StartBody is like Start for a body with left bytes remaining, or -1 if it extends to EOF. src or dst is nil
// if that side is not plain TCP. It returns nil if the body must be copied instead.
func StartBody(left int64, dst, src *socket.Conn) *Mover {
	if left >= 0 && left < MinLength || dst == nil || src == nil {
		return nil
	}
	m, err := Start(dst, src)
	if err != nil {
		return nil
	}
	return m
}

// DrainAll empties the pipe. arm is called before each write to renew the timeout, so that slow but steady
// clients get the whole body. If arm returns false, DrainAll returns context.Canceled.
func (m *Mover) DrainAll(arm func() bool) (written int64, err error) {
	for m.Held() > 0 {
		if !arm() {
			return written, context.Canceled
		}
		n, err := m.Drain()
		if written += n; err != nil {
			return written, err
		}
	}
	return written, nil
}
