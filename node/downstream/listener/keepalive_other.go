//go:build !linux

package listener

import "net"

// keepAliveInherited is false: package net sets the options on each connection.
const keepAliveInherited = false

func setKeepAlive(*net.TCPListener) error { return nil }
