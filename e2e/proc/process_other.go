//go:build !linux

package proc

import "syscall"

// OwnGroup starts a child in its own process group. It exists only for compilation; measurements require Linux.
func OwnGroup() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }
