//go:build !linux

package deadline

import "syscall"

// ReadTraffic returns nothing on this system: only completed reads and writes extend a deadline.
func ReadTraffic(syscall.RawConn, bool) (t Traffic) { return t }

// closeDetector detects nothing on this system. The end of a client is noticed by the next write to it.
type closeDetector struct{}

func (*closeDetector) check(syscall.RawConn) bool { return false }
