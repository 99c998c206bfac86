package http2

import (
	"time"

	"github.com/pyserve/pyserve/node/budget"
)

const (
	// defaultWindow is the window of connections and streams before any setting (RFC 9113 section 6.9.2).
	defaultWindow = 65_535
	maxWindow     = 1<<31 - 1
	// leastWindow is how much of a response body may wait in memory. If the reader keeps up and the window still limits the server, it grows up to
	// mostWindow: 4 MiB allow 40 MB/s at a round trip of 100 ms.
	leastWindow = 256 << 10
	mostWindow  = 4 << 20
)

// receiveWindow is the flow control of a body that is received.
type receiveWindow struct {
	size     int // what the peer may send before an update
	open     int // what it may still send
	consumed int // what was read since the last update
	updated  time.Time

	owner  budget.Owner
	memory budget.Claim // empty while the window has not grown and little data waits
}

// begin is called when data arrives.
func (w *receiveWindow) begin() {
	if w.updated.IsZero() {
		w.updated = time.Now()
	}
}

// smallBacklog is how much data may wait in a stream without a claim.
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

// claimBacklog claims the initial window once the peer makes use of it. The caller holds mu.
func (s *Stream) claimBacklog() {
	if w := &s.window; len(s.data) > smallBacklog && !s.closed {
		w.memory.Set(w.owner, budget.Windows, w.size)
	}
}

// consume records that n bytes were read, and returns the increment for a WINDOW_UPDATE, or 0 if there is no need for one yet. The window takes what it
// grows by from spare. It grows faster than TCP's slow start, so that it does not limit a distant peer.
func (w *receiveWindow) consume(n int, roundTrip time.Duration, spare *int) uint32 {
	if w.consumed += n; w.consumed < w.size/2 {
		return 0
	}
	now := time.Now()
	if more := 3 * w.size; w.size < mostWindow && more <= *spare && !w.updated.IsZero() &&
		now.Sub(w.updated) < 2*roundTrip && // half of the window lasts for less than two round trips
		w.memory.Grow(w.owner, budget.Windows, w.size+more) {
		*spare -= more
		w.consumed += more
		w.size += more
	}
	increment := w.consumed
	w.open, w.consumed, w.updated = w.open+increment, 0, now
	return uint32(increment)
}
