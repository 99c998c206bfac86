package deadline

import (
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/pyserve/pyserve/node/wire/socket"
)

// ReadTraffic returns the kernel's TCP byte counters, or zero if raw is nil or closed. If queued is true, it
// also reads the send queue size, which costs an additional system call.
func ReadTraffic(raw syscall.RawConn, queued bool) (t Traffic) {
	if raw == nil {
		return t
	}
	raw.Control(func(fd uintptr) { // fails only if the connection is closed
		if info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			t.Sent, t.Received = info.Bytes_acked, info.Bytes_received
		}
		if queued {
			n, _ := unix.IoctlGetInt(int(fd), unix.SIOCOUTQ)
			t.Queued = uint64(n)
		}
	})
	return t
}

// closeDetector detects whether the peer has closed a connection, even if unread data remains. It is not safe
// for concurrent use.
type closeDetector struct {
	closed bool
	ask    func(uintptr) // d.poll, bound once to avoid an allocation per check
}

func (d *closeDetector) check(raw syscall.RawConn) bool {
	if d.ask == nil {
		d.ask = d.poll
	}
	if raw.Control(d.ask) != nil {
		return true // closed locally
	}
	return d.closed
}

func (d *closeDetector) poll(fd uintptr) {
	events, _ := socket.Poll(fd, unix.POLLRDHUP)
	d.closed = events&(unix.POLLRDHUP|unix.POLLHUP|unix.POLLERR) != 0
}
