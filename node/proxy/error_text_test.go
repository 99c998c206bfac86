package proxy

import (
	"errors"
	"fmt"
	"net"
	"os"
	"syscall"
	"testing"
)

func TestErrorsAreDescribedInPlainWords(t *testing.T) {
	client, backend := &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 1}, &net.TCPAddr{IP: net.IPv4(10, 0, 0, 1), Port: 80}
	failed := func(op string, err error) error {
		return &net.OpError{Op: op, Net: "tcp", Source: client, Addr: backend, Err: err}
	}
	for want, err := range map[string]error{
		"reading from 10.0.0.1:80: timed out":                    failed("raw-read", os.ErrDeadlineExceeded),
		"read request body: reading from 10.0.0.1:80: timed out": &clientError{failed("read", os.ErrDeadlineExceeded)},
		"writing to 10.0.0.1:80: connection closed by this node": failed("raw-write", net.ErrClosed),
		"writing to 10.0.0.1:80: connection closed by peer":      failed("write", os.NewSyscallError("write", syscall.EPIPE)),
		"reading from 10.0.0.1:80: read: no route to host": failed("read",
			os.NewSyscallError("read", syscall.EHOSTUNREACH)),
		"connecting to b:80: dial tcp 127.0.0.1:1->10.0.0.1:80: connection refused": fmt.Errorf("connecting to b:80: %w",
			failed("dial", syscall.ECONNREFUSED)),
		"timed out": os.ErrDeadlineExceeded,
		"another":   errors.New("another"),
	} {
		if got := errorText(err); got != want {
			t.Errorf("%v: %q, want %q", err, got, want)
		}
	}
}
