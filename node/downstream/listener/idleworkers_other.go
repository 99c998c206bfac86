//go:build !linux

package listener

import "time"

// idleWorkers is not supported on this system: every connection gets a new goroutine.
type idleWorkers struct{ timeout time.Duration }

func (*idleWorkers) pass(acceptedConn) bool          { return false }
func (*idleWorkers) wait() (_ acceptedConn, ok bool) { return acceptedConn{}, false }
func (*idleWorkers) close()                          {}
