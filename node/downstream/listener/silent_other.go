//go:build !linux

package listener

import "github.com/pyserve/pyserve/node/wire/socket"

// delaysOthers returns false because the connection time is not portably available, so silent clients keep
// their turn.
func (l *Listener) delaysOthers(*socket.Conn) bool { return false }
