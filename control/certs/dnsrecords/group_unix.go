//go:build unix

package dnsrecords

import (
	"os/exec"
	"syscall"
)

// inOwnGroup makes the end of the context also end the children of the command.
func inOwnGroup(c *exec.Cmd) {
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	c.Cancel = func() error { return syscall.Kill(-c.Process.Pid, syscall.SIGKILL) }
}
