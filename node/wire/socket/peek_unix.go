//go:build unix

package socket

import (
	"io"
	"os"
	"syscall"
)

// Peek waits until least bytes have arrived, and copies up to len(b) bytes without consuming them. least must fit in
// the receive buffer. If the peer closes the connection after fewer bytes, Peek waits for the read deadline.
func (c *Conn) Peek(b []byte, least int) (n int, err error) {
	var failed error
	err = c.ReadFunc(func(fd uintptr) (done bool) {
		n, _, failed = syscall.Recvfrom(int(fd), b, syscall.MSG_PEEK)
		return failed != syscall.EAGAIN && (n <= 0 || n >= least)
	})
	switch {
	case err != nil:
		return max(n, 0), err
	case failed != nil:
		return 0, os.NewSyscallError("recvfrom", failed)
	case n == 0:
		return 0, io.EOF
	}
	return n, nil
}
