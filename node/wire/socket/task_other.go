//go:build !linux

package socket

import "github.com/pyserve/pyserve/node/wire/loop"

// This system has no event loops.

func (c *Conn) Bind(*loop.Task) {}
func (c *Conn) Unbind()         {}
func (c *Conn) Home() int       { return 0 }
func (c *Conn) LeaveLoop()      {}
