package systemd

import (
	"net"
	"os"
	"strconv"
	"strings"
	"syscall"
	"testing"
)

func TestActivatedTCPSocket(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	file, err := l.(*net.TCPListener).File()
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	fd, err := syscall.Dup(int(file.Fd())) // tcpSockets closes it
	if err != nil {
		t.Fatal(err)
	}
	sockets, err := tcpSockets(fd, 1)
	if err != nil || len(sockets) != 1 || sockets[0].Addr().String() != l.Addr().String() {
		t.Fatalf("%v, %v, want the socket of %s", sockets, err, l.Addr())
	}
	defer sockets[0].Close()
}

func TestActivatedUnixSocketIsRejected(t *testing.T) {
	pair, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer syscall.Close(pair[1])
	if _, err := tcpSockets(pair[0], 1); err == nil || !strings.Contains(err.Error(), "ListenStream=") {
		t.Errorf("a Unix socket: %v", err)
	}
}

// A successor process inherits the variables but not the sockets.
func TestActivationChecksListenPID(t *testing.T) {
	t.Setenv("LISTEN_FDS", "1")
	t.Setenv("LISTEN_PID", strconv.Itoa(os.Getppid()))
	if sockets, err := ActivatedSockets(); len(sockets) != 0 || err != nil {
		t.Errorf("%v, %v", sockets, err)
	}
	t.Setenv("LISTEN_PID", strconv.Itoa(os.Getpid()))
	t.Setenv("LISTEN_FDS", "some")
	if _, err := ActivatedSockets(); err == nil {
		t.Error("a wrong number of sockets was accepted")
	}
}
