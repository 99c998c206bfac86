//go:build !unix

package listener

import (
	"context"
	"errors"
	"net"
)

// bindReusePort always fails on this platform, so the caller reports the original bind error.
func bindReusePort(context.Context, string, *net.TCPListener) (*net.TCPListener, error) {
	return nil, errors.New("SO_REUSEPORT is not supported on this system")
}

func bindReusePortUDP(context.Context, string, string, *net.UDPConn) (net.PacketConn, error) {
	return nil, errors.New("SO_REUSEPORT is not supported on this system")
}
