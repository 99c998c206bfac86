package porttest

import (
	"errors"
	"net"
	"syscall"
	"testing"
)

func TestClosedPortStaysClosed(t *testing.T) {
	address := Closed(t).String()
	if _, err := net.Dial("tcp", address); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("dial: %v", err)
	}
	if _, err := net.Listen("tcp", address); !errors.Is(err, syscall.EADDRINUSE) {
		t.Errorf("listen: %v", err)
	}
}
