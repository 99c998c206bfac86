//go:build !linux

package listener

// parkedConns is a no-op on this platform, so every connection keeps its goroutine.
type parkedConns struct{ resume func(acceptedConn) }

func (*parkedConns) add(acceptedConn) bool { return false }
func (*parkedConns) stop()                 {}
