//go:build !linux

package http1conn

import "github.com/pyserve/pyserve/node/wire/socket"

// waitable returns nil because waiting for data requires a read on this platform.
func waitable(*socket.Conn) *socket.Conn { return nil }

func (c *conn) takeReady(uintptr) bool { return true }

func (c *conn) waitReady() error { return nil }

func (c *conn) readQueued() {}
