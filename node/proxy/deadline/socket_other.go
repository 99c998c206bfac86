//go:build !linux

package deadline

import "syscall"

// ReadTraffic returns zero on this platform, so only completed reads and writes extend a deadline.
func ReadTraffic(syscall.RawConn, bool) (t Traffic) { return t }

// closeDetector is a no-op on this platform. A disconnect is detected by the next write.
type closeDetector struct{}

func (*closeDetector) check(syscall.RawConn) bool { return false }
