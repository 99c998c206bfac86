package listener

import (
	"time"

	"golang.org/x/sys/unix"

	"github.com/pyserve/pyserve/node/wire/socket"
)

// delaysOthers reports whether a client has sent nothing for maxQueuedSilence after it connected, while others wait behind it in the kernel's queue.
func (l *Listener) delaysOthers(tcp *socket.Conn) bool {
	var silence time.Duration
	_ = tcp.ReadFunc(func(fd uintptr) (done bool) { // the error is that of a closed connection
		info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
		if err == nil && info.Bytes_received == 0 {
			silence = time.Duration(info.Last_data_recv) * time.Millisecond // since the handshake, if there was no data
		}
		return true
	})
	return silence >= maxQueuedSilence && l.hasQueue()
}

// hasQueue reports whether a client waits for Accept.
func (l *Listener) hasQueue() (waiting bool) {
	raw, err := l.Socket().SyscallConn()
	if err != nil {
		return false
	}
	_ = raw.Control(func(fd uintptr) { // the error is that of a closed socket
		n, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
		waiting = err == nil && n > 0
	})
	return waiting
}
