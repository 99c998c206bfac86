package listener

import (
	"golang.org/x/sys/unix"

	"github.com/pyserve/pyserve/node/wire/socket"
)

// acknowledge sends a pending ACK immediately. After a TLS 1.3 client's Finished message the server has
// nothing to send, so the kernel delays the ACK by 40 ms. Clients without TCP_NODELAY, such as PHP streams
// and ab, wait for it before sending their request.
func acknowledge(tcp *socket.Conn) {
	raw, err := tcp.SyscallConn()
	if err != nil {
		return // closed
	}
	raw.Control(func(fd uintptr) { unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_QUICKACK, 1) }) // best effort
}
