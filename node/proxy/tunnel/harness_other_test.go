//go:build !linux

package tunnel

import "testing"

func implementations(testing.TB) map[string]func(Options) *Set {
	return map[string]func(Options) *Set{"goroutines": newGoroutineSet}
}

func isClosing(l liveTunnel) bool { return l.(*goroutineTunnel).closing.Load() != nil }

func clientCloseForwarded(l liveTunnel) bool {
	return l.(*goroutineTunnel).toBackend.closeForwarded.Load()
}

func clientEndedWithoutClose(l liveTunnel) bool {
	return l.(*goroutineTunnel).toBackend.endedWithoutClose.Load()
}
