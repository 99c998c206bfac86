//go:build unix

package listener

import (
	"context"
	"fmt"
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// bindReusePort listens on address while old holds the same port on another address. This requires
// SO_REUSEPORT on both sockets. The option is set only during the bind, because it also lets the same user's
// other processes hijack the port.
func bindReusePort(ctx context.Context, address string, old *net.TCPListener) (*net.TCPListener, error) {
	if err := reusePort(old, true); err != nil {
		return nil, err
	}
	defer reusePort(old, false) // errors are harmless, since old is about to be closed
	lc := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error { return setReusePort(c, true) }}
	socket, err := listen(ctx, lc, address)
	if err != nil {
		return nil, err
	}
	if err := reusePort(socket, false); err != nil {
		socket.Close()
		return nil, err
	}
	return socket, nil
}

// bindReusePortUDP is like bindReusePort, for UDP. Until old is closed, the socket with the more specific
// address receives the packets.
func bindReusePortUDP(ctx context.Context, network, address string, old *net.UDPConn) (net.PacketConn, error) {
	if err := reusePort(old, true); err != nil {
		return nil, err
	}
	defer reusePort(old, false) // errors are harmless; see bindReusePort
	lc := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error { return setReusePort(c, true) }}
	conn, err := lc.ListenPacket(ctx, network, address)
	if err != nil {
		return nil, err
	}
	if err := reusePort(conn.(*net.UDPConn), false); err != nil {
		conn.Close()
		return nil, err
	}
	return conn, nil
}

func reusePort(s syscall.Conn, on bool) error {
	raw, err := s.SyscallConn()
	if err != nil {
		return fmt.Errorf("set SO_REUSEPORT: %w", err)
	}
	return setReusePort(raw, on)
}

func setReusePort(c syscall.RawConn, on bool) error {
	value := 0
	if on {
		value = 1
	}
	var set error
	err := c.Control(func(fd uintptr) { set = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEPORT, value) })
	if err == nil {
		err = set
	}
	if err != nil {
		return fmt.Errorf("set SO_REUSEPORT: %w", err)
	}
	return nil
}
