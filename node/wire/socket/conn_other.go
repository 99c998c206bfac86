//go:build !linux

package socket

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"

	"github.com/pyserve/pyserve/node/wire/batch"
)

// Conn is a thin wrapper around [net.TCPConn].
type Conn struct {
	*net.TCPConn
	paused bool // see PauseReads
}

// New wraps a connection.
func New(tcp *net.TCPConn) *Conn { return &Conn{TCPConn: tcp} }

// Dial calls [net.Dialer.DialContext] with default settings.
func Dial(ctx context.Context, network, address string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, network, address)
}

// UseBatcher does nothing on this system.
func (c *Conn) UseBatcher(*batch.Batcher) {}

// Descriptor returns false on this system.
func (c *Conn) Descriptor() (int, bool) { return 0, false }

// SkipBatch does nothing on this system.
func (c *Conn) SkipBatch() {}

// Read implements [io.Reader].
func (c *Conn) Read(b []byte) (int, error) {
	if c.paused {
		return 0, errPaused{}
	}
	return c.TCPConn.Read(b)
}

// ReadFunc calls [syscall.RawConn.Read].
func (c *Conn) ReadFunc(ready func(fd uintptr) (done bool)) error {
	raw, err := c.SyscallConn()
	if err != nil {
		return err
	}
	return raw.Read(ready)
}

// CanRoundTrip reports whether the system supports RoundTrip.
func (c *Conn) CanRoundTrip() bool { return false }

// RoundTrip is not supported on this system.
func (c *Conn) RoundTrip(request, response []byte) (usable bool, wrote, n int, err error) {
	return false, 0, 0, errors.ErrUnsupported
}

// ReadAtLeast calls [io.ReadAtLeast].
func (c *Conn) ReadAtLeast(b []byte, least int) (int, error) {
	return io.ReadAtLeast(c.TCPConn, b, least)
}

// WriteMore is the same as Write.
func (c *Conn) WriteMore(b []byte) (int, error) { return c.Write(b) }

// AbortUnresponsive does nothing on this system, where such connections end when TCP times out.
func AbortUnresponsive(map[netip.AddrPort]bool) (aborted int, err error) { return 0, nil }
