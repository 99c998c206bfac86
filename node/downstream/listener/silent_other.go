//go:build !linux

package listener

import "github.com/pyserve/pyserve/node/wire/socket"

// delaysOthers returns false: not every system says when a client connected, so all clients wait for their turn.
func (l *Listener) delaysOthers(*socket.Conn) bool { return false }
