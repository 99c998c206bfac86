package http2

import (
	"bytes"
	"net/netip"
	"testing"
	"time"

	"github.com/pyserve/pyserve/node/budget"
)

func TestWindowsGrowWithinTheBudget(t *testing.T) {
	memory := budget.New(8<<30, budget.DefaultCap)
	var sizes []int
	for i := range 100 {
		w := receiveWindow{size: firstWindow, open: firstWindow, owner: memory.Owner("/", netip.AddrFrom4([4]byte{10, 0, 0, byte(i)}))}
		w.begin()
		for spare := spareWindow; len(sizes) == i; {
			before := w.size
			if w.consume(w.size/2, time.Hour, &spare); w.size == before {
				sizes = append(sizes, w.size)
			}
		}
	}
	if sizes[0] != maxStreamWindow {
		t.Errorf("the first window has %d bytes, want %d", sizes[0], maxStreamWindow)
	}
	total := 0
	for _, size := range sizes {
		total += size
	}
	if total > budget.DefaultCap {
		t.Errorf("100 windows have %d MiB, want at most 256", total>>20)
	}
}

func TestBufferIsNoLargerThanTheWindow(t *testing.T) {
	s := &Stream{window: receiveWindow{size: 1 << 20}}
	var want []byte
	for i := range 1000 {
		frame := bytes.Repeat([]byte{byte(i)}, maxFrameSize)
		if len(want)+len(frame) > s.window.size { // the reader consumes part of the data
			s.unread, want = s.unread+300_000, want[300_000:]
		}
		s.store(frame)
		want = append(want, frame...)
	}
	if !bytes.Equal(s.data[s.unread:], want) {
		t.Error("the unread data differs from what was stored")
	}
	if cap(s.data) > s.window.size {
		t.Errorf("got a buffer of %d bytes, want at most %d", cap(s.data), s.window.size)
	}
}
