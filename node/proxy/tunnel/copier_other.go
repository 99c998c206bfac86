//go:build !linux

package tunnel

import (
	"net"
	"syscall"
)

// rawConn returns nil because polling is not supported on this platform.
func rawConn(net.Conn) syscall.RawConn { return nil }

func (c *copier) waitRead() (int, error) { return c.src.Read(c.minBuf) }

func (c *copier) tryRead(uintptr) bool { return true }

func (c *copier) copyRaw() error { return c.callbackErr }

func (c *copier) copyReady(uintptr) bool { return true }
