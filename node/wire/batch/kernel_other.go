//go:build !linux

package batch

import (
	"log/slog"
	"syscall"
)

// kernel cannot batch writes on this system, so New returns nil.
type kernel struct{}

func (kernel) init(*slog.Logger) bool         { return false }
func (kernel) usable() bool                   { return false }
func (kernel) submit(opcode, []*Transfer) int { return 0 }
func (kernel) close()                         {}

func transferOne(opcode, *Transfer) (int, syscall.Errno) { return 0, syscall.ENOSYS }
