package listener

import (
	"golang.org/x/sys/unix"

	"github.com/pyserve/pyserve/node/wire/socket"
)

// acknowledge sends the ACK for received data at once. After the client's end of a TLS 1.3 handshake, the server has nothing to send, so the kernel delays
// the ACK by 40 ms. Clients without TCP_NODELAY, such as PHP's streams and ab, wait for it before they send their request.
func acknowledge(tcp *socket.Conn) {
	raw, err := tcp.SyscallConn()
	if err != nil {
		return // closed
	}
	raw.Control(func(fd uintptr) { unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_QUICKACK, 1) }) // an error only means the delay
}
