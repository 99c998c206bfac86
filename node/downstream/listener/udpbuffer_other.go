//go:build !linux

package listener

import "net"

func receiveBuffer(*net.UDPConn) int { return 0 }
