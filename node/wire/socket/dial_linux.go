package socket

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Dial is like [net.Dialer.DialContext] with default settings. For a TCP connection to an IP address, it returns a
// *Conn that is registered with Go's poller only when it first blocks.
func Dial(ctx context.Context, network, address string) (net.Conn, error) {
	to, err := netip.ParseAddrPort(address)
	if network != "tcp" || err != nil || to.Addr().Zone() != "" || to.Addr().IsUnspecified() || ctx.Err() != nil {
		return new(net.Dialer).DialContext(ctx, network, address)
	}
	to = netip.AddrPortFrom(to.Addr().Unmap(), to.Port())
	c, err := dial(ctx, to)
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: network, Addr: net.TCPAddrFromAddrPort(to), Err: err}
	}
	return c, nil
}

// dialOptions are the socket options that package net sets.
var dialOptions = [...]struct{ level, name, value int }{
	{unix.IPPROTO_TCP, unix.TCP_NODELAY, 1},
	{unix.SOL_SOCKET, unix.SO_KEEPALIVE, 1},
	{unix.IPPROTO_TCP, unix.TCP_KEEPIDLE, 15},  // seconds
	{unix.IPPROTO_TCP, unix.TCP_KEEPINTVL, 15}, // seconds
	{unix.IPPROTO_TCP, unix.TCP_KEEPCNT, 9},
}

func dial(ctx context.Context, to netip.AddrPort) (*Conn, error) {
	peer, size := rawAddress(to)
	fd, _, errno := syscall.RawSyscall(unix.SYS_SOCKET,
		uintptr(peer.Addr.Family), unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if errno != 0 {
		return nil, os.NewSyscallError("socket", errno)
	}
	for _, o := range dialOptions {
		setOption(fd, o.level, o.name, o.value)
	}
	// Repeating connect reports the outcome of the first call.
	connected := func(fd uintptr) bool {
		_, _, errno = syscall.RawSyscall(unix.SYS_CONNECT, fd, uintptr(unsafe.Pointer(&peer)), size)
		return errno != unix.EINPROGRESS && errno != unix.EALREADY && errno != unix.EINTR
	}
	done := connected(fd)
	// If nothing listens on a local port in the ephemeral range, the socket can connect to itself.
	if localAddress(fd) == to {
		Close(fd)
		return nil, os.NewSyscallError("connect", unix.ECONNREFUSED)
	}
	c := newLazy(int(fd), &peer)
	c.dialed = true
	var err error
	// A connection to a local peer is usually established by the second connect call.
	if !done && !connected(fd) {
		err = c.awaitWritable(ctx, connected)
	}
	if err == nil && errno != 0 && errno != unix.EISCONN {
		err = os.NewSyscallError("connect", errno)
	}
	if err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

// awaitWritable calls ready whenever c may be writable, until it returns true or ctx is done.
func (c *Conn) awaitWritable(ctx context.Context, ready func(fd uintptr) bool) error {
	stop := context.AfterFunc(ctx, func() { c.SetWriteDeadline(time.Unix(1, 0)) })
	err := c.raw.Write(ready)
	switch {
	case stop():
		return err
	case errors.Is(ctx.Err(), context.Canceled):
		return ctx.Err()
	}
	return dialTimeout{}
}

// dialTimeout is a timeout error that behaves like the error that package net returns when a dial's context
// expires.
type dialTimeout struct{}

func (dialTimeout) Error() string   { return "i/o timeout" }
func (dialTimeout) Timeout() bool   { return true }
func (dialTimeout) Temporary() bool { return true }
func (dialTimeout) Is(err error) bool {
	return err == context.DeadlineExceeded || err == os.ErrDeadlineExceeded
}
