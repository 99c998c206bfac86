package proxy

import "testing"

// The next request reuses the replay buffer, so the buffer must stay small.
func TestReplayBufferIsBounded(t *testing.T) {
	var k replayBody
	k.on = true
	for range 100 {
		k.keep(make([]byte, 1<<10), false)
	}
	if k.on || len(k.wire) > maxKept || k.whole.Load() {
		t.Errorf("%d bytes in the replay buffer", len(k.wire))
	}
	k.reset()
	if cap(k.wire) > ClientBufferSize {
		t.Errorf("the replay buffer has a capacity of %d bytes after the request", cap(k.wire))
	}
}
