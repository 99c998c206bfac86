//go:build !linux

package listener

import "syscall"

// freeBind has no effect on this platform, so the bind reports the missing address.
func freeBind(string, string, syscall.RawConn) error { return nil }
