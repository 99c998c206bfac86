package listener

import (
	"net"

	"golang.org/x/sys/unix"
)

// receiveBuffer returns the size of the kernel's buffer for incoming packets; 0: unknown.
func receiveBuffer(udp *net.UDPConn) (size int) {
	raw, err := udp.SyscallConn()
	if err != nil {
		return 0
	}
	raw.Control(func(fd uintptr) { size, _ = unix.GetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVBUF) })
	return size / 2 // the kernel doubles the value for its own data
}
