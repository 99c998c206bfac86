//go:build !linux

package splice

import "syscall"

// Mover is not supported on this system.
type Mover struct{}

// Start returns ErrUnavailable: this system has no splice(2).
func Start(dst, src syscall.Conn) (*Mover, error) { return nil, ErrUnavailable }

// Stop does nothing.
func (*Mover) Stop() {}

// Held returns 0.
func (*Mover) Held() int64 { return 0 }

// Fill returns ErrUnavailable.
func (*Mover) Fill(n int64) (int64, error) { return 0, ErrUnavailable }

// Drain returns ErrUnavailable.
func (*Mover) Drain() (int64, error) { return 0, ErrUnavailable }

// CloseIdle does nothing.
func CloseIdle() {}

// OpenPipes returns 0.
func OpenPipes() int { return 0 }
