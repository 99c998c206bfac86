package listener

import (
	"time"

	"golang.org/x/sys/unix"

	"github.com/pyserve/pyserve/node/wire/socket"
)

// delaysOthers reports whether a client has sent no data for maxQueuedSilence since connecting, while other
// connections wait in the accept queue.
func (l *Listener) delaysOthers(tcp *socket.Conn) bool {
	var silence time.Duration
	_ = tcp.ReadFunc(func(fd uintptr) (done bool) { // fails only if the connection is closed
		info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
		if err == nil && info.Bytes_received == 0 {
			silence = time.Duration(info.Last_data_recv) * time.Millisecond // measured from the handshake if no data has arrived
		}
		return true
	})
	return silence >= maxQueuedSilence && l.hasQueue()
}

// hasQueue reports whether the accept queue is non-empty.
func (l *Listener) hasQueue() (waiting bool) {
	raw, err := l.Socket().SyscallConn()
	if err != nil {
		return false
	}
	_ = raw.Control(func(fd uintptr) { // fails only if the socket is closed
		n, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
		waiting = err == nil && n > 0
	})
	return waiting
}
