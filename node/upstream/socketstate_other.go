//go:build !unix

package upstream

import "syscall"

// socketState is not supported on this system.
type socketState struct {
	raw syscall.RawConn // always nil
}

func (s *socketState) attach(syscall.Conn) {}

func (s *socketState) check() (readable, ended bool) { return false, false }
