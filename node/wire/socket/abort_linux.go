package socket

import (
	"net/netip"
	"os"
	"strconv"
	"unsafe"

	"golang.org/x/sys/unix"
)

// AbortUnresponsive resets this process's TCP connections to the given peers if the peer's kernel has
// stopped acknowledging them, as after a power failure. It returns their number. Linux would retransmit
// for 15 minutes. TCP_USER_TIMEOUT is no alternative, because it also ends connections to a peer that is
// slow to read.
//
// It examines every descriptor, so that the owners of connections need no bookkeeping.
func AbortUnresponsive(peers map[netip.AddrPort]bool) (aborted int, err error) {
	dir, err := os.Open("/proc/self/fd")
	if err != nil {
		return 0, err
	}
	defer dir.Close()
	names, err := dir.Readdirnames(0)
	if err != nil {
		return 0, err
	}

	for _, name := range names {
		fd, err := strconv.Atoi(name)
		if err != nil || !isUnresponsive(fd) {
			continue
		}
		// The owner may close fd at any time, and its number be reused. A duplicate stays the same socket.
		own, err := Duplicate(uintptr(fd))
		if err != nil {
			continue
		}
		if isUnresponsive(own) && peers[peerOf(own)] && disconnect(own) {
			aborted++
		}
		Close(uintptr(own))
	}
	return aborted, nil
}

// isUnresponsive reports whether fd is a TCP connection whose retransmissions or keepalive probes have
// gone unanswered for ten seconds.
func isUnresponsive(fd int) bool {
	info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
	if err != nil || info.State == unix.BPF_TCP_SYN_SENT || info.State == unix.BPF_TCP_CLOSE {
		return false
	}
	return (info.Retransmits >= 4 || info.Probes >= 2) && info.Last_ack_recv >= 10_000 // milliseconds
}

func peerOf(fd int) netip.AddrPort {
	switch peer, _ := unix.Getpeername(fd); peer := peer.(type) {
	case *unix.SockaddrInet4:
		return netip.AddrPortFrom(netip.AddrFrom4(peer.Addr), uint16(peer.Port))
	case *unix.SockaddrInet6:
		return netip.AddrPortFrom(netip.AddrFrom16(peer.Addr).Unmap(), uint16(peer.Port))
	}
	return netip.AddrPort{}
}

// disconnect fails a connection with ECONNRESET; see AF_UNSPEC in connect(2). After shutdown, a reader
// would see EOF, and could take a truncated response for a complete one.
func disconnect(fd int) bool {
	address := unix.RawSockaddr{Family: unix.AF_UNSPEC}
	_, _, errno := unix.Syscall(unix.SYS_CONNECT, uintptr(fd), uintptr(unsafe.Pointer(&address)), unsafe.Sizeof(address))
	return errno == 0
}
