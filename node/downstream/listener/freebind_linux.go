package listener

import (
	"cmp"
	"syscall"
)

// freeBind lets a socket bind an address that no interface has yet. The option also applies to IPv6 sockets.
func freeBind(_, _ string, c syscall.RawConn) error {
	var set error
	err := c.Control(func(fd uintptr) {
		set = syscall.SetsockoptInt(int(fd), syscall.SOL_IP,
			syscall.IP_FREEBIND, 1)
	})
	return cmp.Or(err, set)
}
