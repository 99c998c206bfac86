package socket

import (
	"errors"
	"io"
	"net"
	"runtime"
	"sync"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pyserve/pyserve/node/wire/batch/batchtest"
)

// No event follows a write that fails with EAGAIN, so the batch must interrupt the wait.
func TestRoundTripReturnsIfBatchedWriteIsIncomplete(t *testing.T) {
	c, peer := pair(t)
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
			c, peer := pair(t)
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
