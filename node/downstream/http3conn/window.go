package http3conn

import "time"

// maxPause bounds each pause of limitWindow, which timeouts cannot interrupt.
const maxPause = 2 * time.Second

// limitWindow keeps the receive window of the stream within the memory budget, after n bytes of the body were read.
//
// quic-go has no hook for stream windows. It doubles a window after half of it was read at more than a quarter of its
// size per round trip. So the request claims the size that the window may have reached, and reads below that rate while
// the claim is denied.
func (t *stream) limitWindow(n int) {
	if t.isWhole() || t.declared > 0 && t.declared <= maxEarly {
		return
	}
	most := int64(maxWindow)
	if t.declared > 0 {
		most = min(most, t.declared)
	}
	if t.x.GrowWindow(int(min(most, firstWindow)), int(min(most, firstWindow+2*t.received))) {
		return
	}
	const perRoundTrip = firstWindow / 5 // bytes
	pause := time.NewTimer(min(t.conn.quic.ConnectionStats().SmoothedRTT*time.Duration(n)/perRoundTrip, maxPause))
	defer pause.Stop()
	select {
	case <-pause.C:
	case <-t.life.connection.Done():
	}
}
