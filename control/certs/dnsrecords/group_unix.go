//go:build unix

package dnsrecords

import (
	"os/exec"
	"syscall"
)

// inOwnGroup runs c in a new process group, so that canceling its context also kills its children.
func inOwnGroup(c *exec.Cmd) {
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	c.Cancel = func() error { return syscall.Kill(-c.Process.Pid, syscall.SIGKILL) }
}
