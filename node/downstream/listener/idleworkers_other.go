//go:build !linux

package listener

import "time"

// idleWorkers is a no-op on this platform, so every connection gets a new goroutine.
type idleWorkers struct {
	timeout time.Duration
	limit   int
}

func (*idleWorkers) pass(acceptedConn) bool          { return false }
func (*idleWorkers) wait() (_ acceptedConn, ok bool) { return acceptedConn{}, false }
func (*idleWorkers) close()                          {}
