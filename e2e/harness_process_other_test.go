//go:build !linux

package e2e

import "syscall"

// diesWithUs is a no-op on this platform: children survive if the test process exits without running its
// cleanups.
func diesWithUs() *syscall.SysProcAttr { return nil }
