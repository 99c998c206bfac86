//go:build !linux

package listener

// parkedConns is not supported on this system: every connection keeps its goroutine.
type parkedConns struct{ resume func(acceptedConn) }

func (*parkedConns) add(acceptedConn) bool { return false }
func (*parkedConns) stop()                 {}
