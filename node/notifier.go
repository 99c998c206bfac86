package node

// notifier wakes one goroutine. Signals are coalesced.
type notifier chan struct{}

func newNotifier() notifier { return make(notifier, 1) }

// signal never blocks, so it may be called from hooks and under any lock.
func (n notifier) signal() {
	select {
	case n <- struct{}{}:
	default:
	}
}
