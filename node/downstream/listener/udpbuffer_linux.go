package listener

import (
	"net"

	"golang.org/x/sys/unix"
)

// receiveBuffer returns the socket's receive buffer size, or 0 if it is unknown.
func receiveBuffer(udp *net.UDPConn) (size int) {
	raw, err := udp.SyscallConn()
	if err != nil {
		return 0
	}
	raw.Control(func(fd uintptr) { size, _ = unix.GetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVBUF) })
	return size / 2 // the kernel doubles the value to allow for bookkeeping
}
