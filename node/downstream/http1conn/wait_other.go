//go:build !linux

package http1conn

import "github.com/pyserve/pyserve/node/wire/socket"

// waitable returns nil: here, waiting for data takes a read.
func waitable(*socket.Conn) *socket.Conn { return nil }

func (c *conn) takeReady(uintptr) bool { return true }

func (c *conn) waitReady() error { return nil }
