package http3conn

import "time"

// maxPause bounds each pause of limitWindow, which timeouts cannot interrupt.
const maxPause = 2 * time.Second

// limitWindow keeps the stream's receive window within the memory budget. It is called after n body bytes have
// been read.
//
// quic-go has no hook for stream windows. It doubles a window if half of the window is consumed at a rate above
// a quarter of the window per round trip. The request therefore claims memory for the size that the window may
// have reached, and throttles its reads while the claim is denied.
func (t *stream) limitWindow(n int) {
	if t.bodyComplete() || t.declared > 0 && t.declared <= maxEarly {
		return
	}
	most := int64(maxWindow)
	if t.declared > 0 {
		most = min(most, t.declared)
	}
	if t.x.GrowWindow(int(min(most, firstWindow)), int(min(most, firstWindow+2*t.received))) {
		return
	}
	const perRoundTrip = firstWindow / 5 // throttled rate in bytes per round trip
	pause := time.NewTimer(min(t.conn.quic.ConnectionStats().SmoothedRTT*time.Duration(n)/perRoundTrip, maxPause))
	defer pause.Stop()
	select {
	case <-pause.C:
	case <-t.life.connection.Done():
	}
}
