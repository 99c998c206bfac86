package splice

import (
	"context"

	"github.com/pyserve/pyserve/node/wire/socket"
)

// Least is the least length, in bytes, for which splice is worth its system calls. Measured over the loopback, it saves a
// fifth of the CPU time of copying at 64 KiB and at 1 MiB, two fifths at 128 KiB and at 32 MiB, and nothing at 32 KiB.
const Least = 64 << 10

// StartBody is Start for a body with left bytes to come; -1: it ends with the connection. Nil: it has to be copied. src and dst are nil if that side
// is not plain TCP.
func StartBody(left int64, dst, src *socket.Conn) *Mover {
	if left >= 0 && left < Least || dst == nil || src == nil {
		return nil
	}
	m, err := Start(dst, src)
	if err != nil {
		return nil // the body is copied instead
	}
	return m
}

// DrainAll writes all that m holds. arm is called before each piece, which has its own timeout, so that slow but steady clients get the whole
// body. If arm returns false, the transfer ends with context.Canceled.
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
