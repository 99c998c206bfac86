//go:build !linux

package listener

import "github.com/pyserve/pyserve/node/wire/socket"

// acknowledge is a no-op because TCP_QUICKACK is Linux-only.
func acknowledge(*socket.Conn) {}
