package tunnel

import "testing"

func implementations(testing.TB) map[string]func(Options) *Set {
	return map[string]func(Options) *Set{"goroutines": newGoroutineSet, "reactor": NewSet}
}

func isClosing(l liveTunnel) bool {
	if l, ok := l.(*goroutineTunnel); ok {
		return l.closing.Load() != nil
	}
	p := l.(*epollTunnel)
	p.reactor.mu.Lock()
	defer p.reactor.mu.Unlock()
	return p.closing
}

func clientCloseForwarded(l liveTunnel) bool {
	if l, ok := l.(*goroutineTunnel); ok {
		return l.toBackend.closeForwarded.Load()
	}
	p := l.(*epollTunnel)
	p.reactor.mu.Lock()
	defer p.reactor.mu.Unlock()
	return p.halves[toBackend].closeForwarded
}

// clientEndedWithoutClose reports whether the client-to-backend direction ended without a Close frame from
// the proxy.
func clientEndedWithoutClose(l liveTunnel) bool {
	if l, ok := l.(*goroutineTunnel); ok {
		return l.toBackend.endedWithoutClose.Load()
	}
	p := l.(*epollTunnel)
	p.reactor.mu.Lock()
	defer p.reactor.mu.Unlock()
	return p.halves[toBackend].endedWithoutClose
}
