package e2e

import "syscall"

// diesWithUs makes the kernel kill a child if the test process exits without running its cleanups, as after a
// -timeout.
func diesWithUs() *syscall.SysProcAttr { return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} }
