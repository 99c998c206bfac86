package socket

import (
	"bytes"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/pyserve/pyserve/node/wire/batch"
	"github.com/pyserve/pyserve/node/wire/batch/batchtest"
	"github.com/pyserve/pyserve/node/wire/loop"
)

func newLoops(t *testing.T) *loop.Set {
	loops := loop.New(loop.Options{
		Mode: batch.Always, Batcher: batchtest.Batcher(), Logger: slog.New(slog.DiscardHandler), CheckInterval: time.Hour,
	})
	t.Cleanup(loops.Close)
	return loops
}

// onLoop calls f in a task that c is bound to, and reports whether the task stayed on its loop.
func onLoop(loops *loop.Set, c *Conn, f func()) (stayed bool) {
	loops.Run(func(task *loop.Task) {
		c.Bind(task)
		defer c.Unbind()
		f()
		stayed = task.OnLoop()
	})
	return stayed
}

func TestConnMovesBetweenLoopsAndGoroutines(t *testing.T) {
	loops := newLoops(t)
	c, peer := dialedPair(t)
	var others sync.WaitGroup
	defer others.Wait()
	others.Go(func() { io.Copy(peer, peer) })
	moving := make(chan struct{}, 1)
	defer close(moving)
	others.Go(func() { // as the sweeper does
		for range moving {
			for range 100 {
				if _, ok := c.Descriptor(); !ok {
					t.Error("Descriptor failed during a move")
				}
			}
		}
		c.Close()
	})
	roundTrip := func() {
		got := make([]byte, 8)
		if usable, _, n, err := c.RoundTrip([]byte("ping"), got); !usable || err != nil || string(got[:n]) != "ping" {
			t.Errorf("got %v, %q, %v, want ping", usable, got[:n], err)
		}
	}
	for range 200 {
		roundTrip()
		if c.Home() != 0 {
			t.Fatalf("a goroutine left the connection on loop %d", c.Home())
		}
		moving <- struct{}{}
		if !onLoop(loops, c, roundTrip) || c.Home() == 0 {
			t.Fatal("the round trip did not run on a loop")
		}
	}
}

func TestInterruptedWaitOnLoop(t *testing.T) {
	for _, c := range []struct {
		name      string
		interrupt func(c *Conn, peer net.Conn)
		want      error
	}{
		{"Close", func(c *Conn, _ net.Conn) { c.Close() }, net.ErrClosed},
		{"past deadline", func(c *Conn, _ net.Conn) { c.SetDeadline(time.Unix(1, 0)) }, os.ErrDeadlineExceeded},
		{"EOF", func(_ *Conn, peer net.Conn) { peer.Close() }, io.EOF},
		{"future deadline", func(c *Conn, peer net.Conn) {
			c.SetDeadline(time.Now().Add(time.Hour))
			peer.Write([]byte("x"))
		}, nil},
	} {
		t.Run(c.name, func(t *testing.T) {
			conn, peer := dialedPair(t)
			var interrupting sync.WaitGroup
			defer interrupting.Wait()
			interrupting.Go(func() {
				peer.Read(make([]byte, 1))
				c.interrupt(conn, peer)
			})
			onLoop(newLoops(t), conn, func() {
				usable, wrote, _, err := conn.RoundTrip([]byte("?"), make([]byte, 1))
				if !usable || wrote != 1 || !errors.Is(err, c.want) {
					t.Errorf("got %v, %d, %v, want true, 1, %v", usable, wrote, err, c.want)
				}
			})
		})
	}
}

func TestConnWithDeadlineStaysOffLoop(t *testing.T) {
	c, _ := dialedPair(t)
	c.SetReadDeadline(time.Unix(1, 0))
	loops := newLoops(t)
	if onLoop(loops, c, func() {}) {
		t.Error("the connection joined a loop, which would ignore its deadline")
	}
	if c.SetReadDeadline(time.Time{}); !onLoop(loops, c, func() {}) {
		t.Error("the connection did not join a loop after its deadline was cleared")
	}
}

func TestBlockedWriteContinuesOffLoop(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	loops := newLoops(t)
	c, peer := dialedPair(t)
	want := make([]byte, 32<<20)
	for i := range want {
		want[i] = byte(i % 251)
	}
	var writing sync.WaitGroup
	defer writing.Wait()
	writing.Go(func() {
		defer c.Close()
		onLoop(loops, c, func() {
			if n, err := c.Write(want); n != len(want) || err != nil {
				t.Errorf("wrote %d, %v, want %d", n, err, len(want))
			}
		})
	})
	first := make([]byte, 1)
	peer.Read(first)
	loops.Run(func(*loop.Task) {}) // hangs if the write holds the loop
	if rest, err := io.ReadAll(peer); err != nil || !bytes.Equal(append(first, rest...), want) {
		t.Errorf("got %d bytes, %v, want the %d bytes that were written", 1+len(rest), err, len(want))
	}
}
