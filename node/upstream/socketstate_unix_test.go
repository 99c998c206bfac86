//go:build unix

package upstream

import (
	"crypto/tls"
	"io"
	"net"
	"os"
	"runtime"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pyserve/pyserve/node/nodetest/certtest"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// connected returns both ends of a backend connection. One byte has been read, so that TLS session tickets do
// not count as unread data.
func connected(t testing.TB, secured bool) (c *Conn, peer net.Conn) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	spec := specOf(t, l.Addr().String())
	if secured {
		authority := certtest.New(t)
		l = tls.NewListener(l, &tls.Config{Certificates: []tls.Certificate{authority.Issue(t, "127.0.0.1").TLS}})
		spec.TLS = &resourcev1.BackendTls{CaPem: authority.PEM}
	}
	defer l.Close()
	accepted := make(chan net.Conn, 1)
	go func() {
		peer, err := l.Accept()
		if err == nil {
			_, err = peer.Write([]byte("x"))
		}
		if err != nil {
			t.Error(err)
		}
		accepted <- peer
	}()
	c = open(t, acquire(t, newRegistry(t, Options{}), spec))
	if _, err := io.ReadFull(c, make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	peer = <-accepted
	t.Cleanup(func() { c.Close(); peer.Close() })
	return c, peer
}

// awaitBytes returns once the kernel has unread data.
func awaitBytes(t *testing.T, c *Conn) {
	t.Helper()
	c.SetReadDeadline(time.Now().Add(5 * time.Second))
	err := c.kernel.raw.Read(func(fd uintptr) bool {
		_, _, err := syscall.Recvfrom(int(fd), make([]byte, 1), syscall.MSG_PEEK)
		return err != syscall.EAGAIN
	})
	c.SetReadDeadline(time.Time{})
	if err != nil {
		t.Fatal(err)
	}
}

// awaitClosed waits until the connection is no longer Alive, since the peer's FIN takes a moment to arrive.
func awaitClosed(t *testing.T, c *Conn, after string) {
	t.Helper()
	for deadline := time.Now().Add(5 * time.Second); c.Alive(); runtime.Gosched() {
		if time.Now().After(deadline) {
			t.Fatalf("a connection counts as alive after %s", after)
		}
	}
}

func eachWay(t *testing.T, test func(t *testing.T, c *Conn, peer net.Conn)) {
	for name, secured := range map[string]bool{"plain": false, "TLS": true} {
		t.Run(name, func(t *testing.T) {
			c, peer := connected(t, secured)
			test(t, c, peer)
		})
	}
}

func TestIdleConnectionIsAlive(t *testing.T) {
	eachWay(t, func(t *testing.T, c *Conn, peer net.Conn) {
		c.SetReadDeadline(time.Unix(1, 0)) // must have no effect
		for range 3 {
			if !c.Alive() {
				t.Error("an open and silent connection is not alive")
			}
		}
		c.SetReadDeadline(time.Time{})
		if _, err := peer.Write([]byte("y")); err != nil {
			t.Fatal(err)
		}
		if _, err := io.ReadFull(c, make([]byte, 1)); err != nil {
			t.Errorf("reading after the check: %v", err)
		}
	})
}

func TestConnectionClosedByThePeerIsNotAlive(t *testing.T) {
	eachWay(t, func(t *testing.T, c *Conn, peer net.Conn) {
		peer.Close()
		awaitClosed(t, c, "the peer's close")
	})
}

func TestConnectionResetByThePeerIsNotAlive(t *testing.T) {
	eachWay(t, func(t *testing.T, c *Conn, peer net.Conn) {
		below := peer
		if secured, ok := peer.(*tls.Conn); ok {
			below = secured.NetConn()
		}
		below.(*net.TCPConn).SetLinger(0)
		below.Close()
		awaitClosed(t, c, "the peer's reset")
	})
}

func TestConnectionClosedHereIsNotAlive(t *testing.T) {
	eachWay(t, func(t *testing.T, c *Conn, _ net.Conn) {
		c.Close()
		if c.Alive() {
			t.Error("a closed connection counts as alive")
		}
	})
}

func TestUnsolicitedDataEndsAPlainConnection(t *testing.T) {
	c, peer := connected(t, false)
	if _, err := peer.Write([]byte("HTTP/1.1 408 Request Timeout\r\n\r\n")); err != nil {
		t.Fatal(err)
	}
	awaitBytes(t, c)
	if c.Alive() {
		t.Error("a connection with unread data counts as alive, and the data would be the next response")
	}
}

func TestUnreadBytesEndAConnectionOverTLSToo(t *testing.T) {
	c, peer := connected(t, true)
	if !c.Alive() {
		t.Error("a connection that is silent after its tickets were read is alive")
	}
	if _, err := peer.Write([]byte("y")); err != nil {
		t.Fatal(err)
	}
	awaitBytes(t, c)
	if c.Alive() {
		t.Error("unsolicited data would be the next response")
	}
}

func TestAliveAllocatesNothing(t *testing.T) {
	eachWay(t, func(t *testing.T, c *Conn, _ net.Conn) {
		if n := testing.AllocsPerRun(100, func() { c.Alive() }); n != 0 {
			t.Errorf("%v allocations", n)
		}
	})
}

func BenchmarkAlive(b *testing.B) {
	c, _ := connected(b, false)
	b.ReportAllocs()
	for b.Loop() {
		if !c.Alive() {
			b.Fatal("not alive")
		}
	}
}

// Closing the connection here does not affect the peer.
func TestDetachedConnectionCountsUntilItsEnd(t *testing.T) {
	c, peer := connected(t, false)
	raw, err := c.Plain().SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	duplicate := -1
	if controlErr := raw.Control(func(fd uintptr) { duplicate, err = unix.Dup(int(fd)) }); controlErr != nil || err != nil {
		t.Fatal(controlErr, err)
	}
	own := os.NewFile(uintptr(duplicate), "duplicate")
	defer own.Close()
	open := c.Backend().Counters().Open
	counted := c.Detach()
	if err := c.Close(); err != nil {
		t.Errorf("close of a detached connection: %v", err)
	}
	c.Keep(0)
	if c.Backend().Take(0) != nil {
		t.Error("a detached connection was kept")
	}
	if _, err := own.Write([]byte("x")); err != nil {
		t.Error(err)
	}
	if n, err := peer.Read(make([]byte, 2)); n != 1 || err != nil {
		t.Errorf("the peer reads %d bytes, %v", n, err)
	}
	if now := c.Backend().Counters().Open; now != open {
		t.Errorf("%d are open, before %d", now, open)
	}
	if got := c.Backend().InFlight(); got != 1 {
		t.Errorf("%d in flight, want 1", got)
	}
	for range 2 {
		counted.Close()
		if now := c.Backend().Counters().Open; now != open-1 {
			t.Errorf("%d are open at the end, before %d", now, open)
		}
	}
}
