//go:build !linux

package listener

import "github.com/pyserve/pyserve/node/wire/socket"

// acknowledge does nothing: only Linux has TCP_QUICKACK.
func acknowledge(*socket.Conn) {}
