package http2

import (
	"time"

	"github.com/pyserve/pyserve/node/budget"
)

const (
	// defaultWindow is the initial connection and stream window (RFC 9113 section 6.9.2).
	defaultWindow = 65_535
	maxWindow     = 1<<31 - 1
	// minStreamWindow is the initial receive window for a response. If the reader keeps up, the window grows
	// to maxStreamWindow, which allows 40 MB/s at a 100 ms round trip.
	minStreamWindow = 256 << 10
	maxStreamWindow = 4 << 20
)

// receiveWindow is a stream's inbound flow control state.
type receiveWindow struct {
	size     int // full window size
	open     int // bytes the peer may still send
	consumed int // bytes read since the last update
	updated  time.Time

	owner  budget.Owner
	memory budget.Claim // empty until the window grows or data backs up
}

// begin records the arrival time of the first data. Later calls do nothing.
func (w *receiveWindow) begin() {
	if w.updated.IsZero() {
		w.updated = time.Now()
	}
}

// smallBacklog is the number of bytes a stream may buffer without being charged to the memory budget.
const smallBacklog = 2 * maxFrameSize

// store appends received data. The buffer never grows beyond the window. The caller holds mu.
func (s *Stream) store(data []byte) {
	if len(s.data)+len(data) > cap(s.data) {
		rest := s.data[s.unread:]
		if need := len(rest) + len(data); need > cap(s.data) || len(rest) > s.unread && cap(s.data) < s.window.size {
			s.data = make([]byte, 0, max(need, min(2*cap(s.data), s.window.size)))
		}
		s.data, s.unread = append(s.data[:0], rest...), 0
	}
	s.data = append(s.data, data...)
	s.claimBacklog()
}

// claimBacklog charges the window to the memory budget once the backlog exceeds smallBacklog. The caller
// holds mu.
func (s *Stream) claimBacklog() {
	if w := &s.window; len(s.data) > smallBacklog && !s.closed {
		w.memory.Set(w.owner, budget.Windows, w.size)
	}
}

// consume records that n bytes were read and returns the WINDOW_UPDATE increment, or 0 if no update is due. Any
// window growth is deducted from *spare. The window grows faster than TCP slow start, so that it does not
// throttle a high-latency peer.
func (w *receiveWindow) consume(n int, roundTrip time.Duration, spare *int) uint32 {
	if w.consumed += n; w.consumed < w.size/2 {
		return 0
	}
	now := time.Now()
	if more := 3 * w.size; w.size < maxStreamWindow && more <= *spare && !w.updated.IsZero() &&
		now.Sub(w.updated) < 2*roundTrip && // half the window was used within two round trips
		w.memory.Grow(w.owner, budget.Windows, w.size+more) {
		*spare -= more
		w.consumed += more
		w.size += more
	}
	increment := w.consumed
	w.open, w.consumed, w.updated = w.open+increment, 0, now
	return uint32(increment)
}
