package socket

import (
	"errors"
	"io"
	"net"
	"runtime"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pyserve/pyserve/node/wire/batch/batchtest"
)

// dialedPair is like pair, but uses Dial.
func dialedPair(t *testing.T) (*Conn, net.Conn) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	c, err := Dial(t.Context(), "tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	peer, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close(); peer.Close() })
	return c.(*Conn), peer
}

func TestSkipBatchAppliesToOneWrite(t *testing.T) {
	c, peer := dialedPair(t)
	b := batchtest.Always(t)
	c.UseBatcher(b)
	c.SkipBatch()
	var echo sync.WaitGroup
	echo.Go(func() { io.CopyN(peer, peer, 2) })
	for want := range uint64(2) {
		if _, _, n, err := c.RoundTrip([]byte("x"), make([]byte, 1)); n != 1 {
			t.Fatal(err)
		}
		if _, got := b.Totals(); got != want {
			t.Errorf("%d batched writes, want %d", got, want)
		}
	}
	echo.Wait()
}

func TestErrorsOfDialedConnectionNameThePeer(t *testing.T) {
	c, peer := dialedPair(t)
	c.SetDeadline(time.Unix(1, 0))
	_, readErr := c.Read(make([]byte, 1))
	_, writeErr := c.Write([]byte("x"))
	_, _, _, tripErr := c.RoundTrip([]byte("x"), make([]byte, 1))
	for _, err := range []error{readErr, writeErr, tripErr} {
		if op, ok := errors.AsType[*net.OpError](err); !ok || !op.Timeout() || op.Addr.String() != peer.LocalAddr().String() {
			t.Errorf("got %v, want a timeout that names %s", err, peer.LocalAddr())
		}
	}
}

// No event follows a write that fails with EAGAIN, so the batch must interrupt the wait.
func TestRoundTripReturnsIfBatchedWriteIsIncomplete(t *testing.T) {
	c, peer := dialedPair(t)
	c.UseBatcher(batchtest.Always(t))
	request := make([]byte, 16<<10)
	c.raw.Control(func(fd uintptr) {
		for errno := syscall.Errno(0); errno == 0; {
			_, errno = Write(fd, request)
		}
		// Acknowledgments that are still on their way must not make room.
		unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_SNDBUF, 1)
		for errno := syscall.Errno(0); errno == 0; {
			_, errno = Write(fd, request)
		}
	})
	usable, wrote, n, err := c.RoundTrip(request, make([]byte, 64))
	if !usable || wrote == len(request) || n != 0 || err != nil {
		t.Fatalf("RoundTrip = %t, %d, %d, %v, want an incomplete write", usable, wrote, n, err)
	}
	send(t, peer, "later")
	expect(t, c, "later") // the interruption left no deadline behind
}

// Close must not release a descriptor whose write is still in a batch: the result that RoundTrip reports would differ
// from what the peer receives, and another connection could receive the request.
func TestCloseDuringBatchedRoundTrip(t *testing.T) {
	b := batchtest.Always(t)
	const request = "GET /abc"
	for range 10 {
		var all sync.WaitGroup
		start := make(chan struct{})
		for i := range 20 {
			c, peer := dialedPair(t)
			c.UseBatcher(b)
			all.Go(func() {
				<-start
				all.Go(func() {
					for range i % 3 {
						runtime.Gosched()
					}
					c.Close()
				})
				_, wrote, _, err := c.RoundTrip([]byte(request), make([]byte, 64))
				if wrote > 0 && !errors.Is(err, net.ErrClosed) || err == nil {
					t.Errorf("RoundTrip = %d, %v, want %v", wrote, err, net.ErrClosed)
				}
				if got, _ := io.ReadAll(peer); string(got) != request[:wrote] {
					t.Errorf("the peer received %q, want %q", got, request[:wrote])
				}
			})
		}
		close(start)
		all.Wait()
	}
}
