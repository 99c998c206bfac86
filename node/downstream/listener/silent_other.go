//go:build !linux

package listener

import "github.com/pyserve/pyserve/node/wire/socket"

// delaysOthers returns false because a connection's age is not available on this platform, so silent clients
// keep their place in the queue.
func (l *Listener) delaysOthers(*socket.Conn) bool { return false }
