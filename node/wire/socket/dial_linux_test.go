package socket

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// boundSocket returns a loopback socket that does not listen yet.
func boundSocket(t *testing.T) (fd int, address string) {
	t.Helper()
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { unix.Close(fd) })
	loopback := [4]byte{127, 0, 0, 1}
	if err := unix.Bind(fd, &unix.SockaddrInet4{Addr: loopback}); err != nil {
		t.Fatal(err)
	}
	name, err := unix.Getsockname(fd)
	if err != nil {
		t.Fatal(err)
	}
	return fd, netip.AddrPortFrom(netip.AddrFrom4(loopback), uint16(name.(*unix.SockaddrInet4).Port)).String()
}

// fullListener returns a listener that drops SYNs until a connection is accepted.
func fullListener(t *testing.T) (fd int, address string) {
	t.Helper()
	fd, address = boundSocket(t)
	if err := unix.Listen(fd, 0); err != nil {
		t.Fatal(err)
	}
	first, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { first.Close() })
	for queue := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}; queue[0].Revents == 0; {
		unix.Poll(queue, -1)
	}
	return fd, address
}

func TestDialSetsTheOptionsOfPackageNet(t *testing.T) {
	for _, host := range []string{"127.0.0.1", "[::1]"} {
		t.Run(host, func(t *testing.T) {
			l, err := net.Listen("tcp", host+":0")
			if err != nil {
				t.Skip(err)
			}
			defer l.Close()
			conn, err := Dial(t.Context(), "tcp", l.Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			peer, err := l.Accept()
			if err != nil {
				t.Fatal(err)
			}
			defer peer.Close()
			if got, want := conn.RemoteAddr().String()+conn.LocalAddr().String(),
				peer.LocalAddr().String()+peer.RemoteAddr().String(); got != want {
				t.Errorf("addresses %s, want %s", got, want)
			}
			send(t, conn, "ping")
			expect(t, peer, "ping")
			reference, err := net.Dial("tcp", l.Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			defer reference.Close()
			for _, o := range []struct{ level, name int }{
				{unix.IPPROTO_TCP, unix.TCP_NODELAY}, {unix.SOL_SOCKET, unix.SO_KEEPALIVE}, {unix.IPPROTO_TCP, unix.TCP_KEEPIDLE},
				{unix.IPPROTO_TCP, unix.TCP_KEEPINTVL}, {unix.IPPROTO_TCP, unix.TCP_KEEPCNT},
			} {
				read := func(c *Conn) (value int) {
					c.raw.Control(func(fd uintptr) { value, _ = unix.GetsockoptInt(int(fd), o.level, o.name) })
					return value
				}
				if got, want := read(conn.(*Conn)), read(New(reference.(*net.TCPConn))); got != want {
					t.Errorf("option %d of level %d is %d, want %d", o.name, o.level, got, want)
				}
			}
		})
	}
}

func TestDialFailsLikePackageNet(t *testing.T) {
	_, refusing := boundSocket(t)
	_, silent := fullListener(t)
	_, want := net.Dial("tcp", refusing)
	if _, err := Dial(t.Context(), "tcp", refusing); !errors.Is(err, unix.ECONNREFUSED) || err.Error() != want.Error() {
		t.Errorf("closed port: got %v, want %v", err, want)
	}

	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
	defer cancel()
	_, err := Dial(ctx, "tcp", silent)
	if !errors.Is(err, context.DeadlineExceeded) || !os.IsTimeout(err) || err.Error() != "dial tcp "+silent+": i/o timeout" {
		t.Errorf("deadline: got %v, want a timeout", err)
	}

	ctx, cancel = context.WithCancel(t.Context())
	defer time.AfterFunc(20*time.Millisecond, cancel).Stop()
	if _, err := Dial(ctx, "tcp", silent); !errors.Is(err, context.Canceled) {
		t.Errorf("cancellation: got %v, want %v", err, context.Canceled)
	}
}

// The first SYN is dropped, so the connection completes after a retransmission.
func TestDialWaitsForSlowPeer(t *testing.T) {
	fd, address := fullListener(t)
	defer time.AfterFunc(20*time.Millisecond, func() { unix.Listen(fd, 8) }).Stop()
	conn, err := Dial(t.Context(), "tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	send(t, conn, "ping")
}
