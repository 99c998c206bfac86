package upstream

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"os"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/pyserve/pyserve/node/wire/http2"
	"github.com/pyserve/pyserve/node/wire/socket"
)

// Conn is a connection to a backend. One request at a time uses it: the caller of Open or Take ends its use with Keep or Close.
// Only Close may be called concurrently by others, and not after Keep.
type Conn struct {
	// A *socket.Conn, or a *tls.Conn after the handshake; or what Options.DialContext returned. Close it only with Conn.Close,
	// which updates the counters.
	net.Conn

	backend *Backend
	plain   *socket.Conn // nil: with TLS, or not TCP
	secured bool
	kernel  socketState
	epoch   uint64 // the version of the backend's addresses when it was opened

	// Guarded by backend.conns.mu.
	older, newer *Conn // the list of idle connections
	since, until int64 // idle since, and to be closed at, by the registry's clock
	idle, closed bool
	held         bool // by Hold

	// Written under that lock while the connection is unused. Its user reads it without the lock.
	reused bool

	name, accepted string // the Identity it was opened with

	requestsLeft int // how many more requests the backend accepts; 0: no announced limit

	stream       *http2.Conn // a request over HTTP/2; nil: the whole connection is for one request at a time
	on           *sharedConn // that carries stream
	streamClosed atomic.Bool
}

// Open opens a connection like Dial, with the same errors.
func (b *Backend) Open(ctx context.Context) (*Conn, error) { return b.OpenAs(ctx, Identity{}) }

// OpenAs is Open with another TLS identity.
func (b *Backend) OpenAs(ctx context.Context, as Identity) (*Conn, error) {
	// Read before the dial: if the addresses change meanwhile, the connection is just not kept.
	epoch := b.conns.currentEpoch()
	b.conns.dialStarted()
	conn, err := b.dialWithin(ctx, as)
	if err != nil {
		b.conns.dialFailed()
		b.openFailed(err)
		return nil, err
	}
	return b.own(conn, as, epoch), nil
}

// own counts and returns a connection that is for one request at a time.
func (b *Backend) own(conn net.Conn, as Identity, epoch uint64) *Conn {
	c := newConn(b, conn, epoch)
	c.name, c.accepted = string(as.Name), as.Accepted
	b.conns.add()
	return c
}

// openFailed counts and reports a failed dial.
func (b *Backend) openFailed(err error) {
	if !errors.Is(err, context.Canceled) { // a cancelled request is no failure of the backend
		b.connectFailures.Add(1)
		b.conns.version.Store(uint32(UnknownVersion)) // another server may be there next
	}
	if !IsLocal(err) {
		b.registry.options.Failed(b, err)
	}
}

func newConn(b *Backend, conn net.Conn, epoch uint64) *Conn {
	c := &Conn{Conn: conn, backend: b, epoch: epoch}
	below := c.NetConn()
	if c.secured = below != nil; !c.secured {
		below = conn
	}
	switch below := below.(type) {
	case *socket.Conn:
		if !c.secured {
			c.plain = below
		}
		c.kernel.attach(below)
	case *net.UnixConn:
		c.kernel.attach(below)
	}
	return c
}

// Adopt counts and returns a plain connection that another process has opened, whatever the limits are.
func (b *Backend) Adopt(tcp *net.TCPConn) *Conn {
	epoch := b.conns.currentEpoch()
	b.registry.open.Add(1)
	b.open.Add(1)
	b.conns.dialStarted()
	b.conns.add()
	return newConn(b, socket.New(tcp), epoch)
}

// Take returns the idle connection that was kept last, or nil if there is none. The newest one is most likely still open, and the
// others can reach their idle timeout. Take does not check whether it is Alive, and allocates nothing.
//
// Connections that have been idle for longer than most are not returned and stay idle for other callers. 0: Options.IdleTimeout.
func (b *Backend) Take(most time.Duration) *Conn { return b.TakeAs(most, Identity{}) }

// TakeAs is Take for connections from OpenAs with the same identity.
func (b *Backend) TakeAs(most time.Duration, as Identity) *Conn { return b.conns.take(int64(most), as) }

// Version is the highest version of HTTP/1 in a response of the backend.
type Version uint32

const (
	UnknownVersion Version = iota // no response yet
	HTTP10
	HTTP11
)

// Version returns the highest version since the backend's addresses changed or a connect failed.
func (b *Backend) Version() Version { return Version(b.conns.version.Load()) }

// RecordVersion records a response with version HTTP/1.minor.
func (b *Backend) RecordVersion(minor uint8) {
	seen := HTTP10
	if minor > 0 {
		seen = HTTP11
	}
	if v := b.conns.version.Load(); v < uint32(seen) { // rarely true: writing each time would slow down other processors that read the value
		b.conns.version.CompareAndSwap(v, uint32(seen))
	}
}

// Backend returns the backend of the connection.
func (c *Conn) Backend() *Backend { return c.backend }

// IsStream reports whether the connection is an HTTP/2 stream.
func (c *Conn) IsStream() bool { return c.stream != nil }

// Plain returns the TCP connection, for splice and tunnels. It is nil with TLS or without TCP.
func (c *Conn) Plain() *socket.Conn { return c.plain }

// NetConn returns the connection below TLS, as [tls.Conn.NetConn] does; nil: there is no TLS.
func (c *Conn) NetConn() net.Conn {
	if t, ok := c.Conn.(*tls.Conn); ok {
		return t.NetConn()
	}
	return nil
}

// Raw returns the socket below, for queries to the kernel; nil: there is none.
func (c *Conn) Raw() syscall.RawConn { return c.kernel.raw }

// CanRoundTrip reports whether RoundTrip may be called: only for plain TCP on supported systems.
func (c *Conn) CanRoundTrip() bool { return c.plain != nil && c.plain.CanRoundTrip() }

// RoundTrip combines Alive, Write and Read, see [socket.Conn.RoundTrip].
func (c *Conn) RoundTrip(out, into []byte) (quiet bool, wrote, n int, err error) {
	return c.plain.RoundTrip(out, into)
}

// CloseWrite ends the sending direction, like *net.TCPConn and *tls.Conn. Other connections are closed completely.
func (c *Conn) CloseWrite() error {
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return c.Close()
}

// Reused reports whether the connection was idle before. The backend may close such a connection at the moment a request is sent.
func (c *Conn) Reused() bool { return c.reused }

// Alive asks the kernel, without blocking, whether an idle connection is unchanged: still open and without unread data, which
// would be taken for the next response. It returns true if the kernel cannot tell. It allocates nothing for a connection that is
// alive.
//
// With TLS, the unread data may be session tickets, which only reading would show. They arrive before the first response, so
// treating them as data costs little.
func (c *Conn) Alive() bool {
	readable, ended := c.kernel.check()
	return !ended && !readable
}

// Keep makes the connection available to Take. The response must have been read completely, and no deadline may be set. Keep
// closes the connection instead if its backend was released for the last time or has changed its addresses since Open. If
// Options.MaxIdleConns connections are idle, it closes the oldest one. Keep does nothing if the connection is closed or idle.
//
// idle is how long the connection may stay idle. 0: Options.IdleTimeout.
//
// After a request over HTTP/2, the shared connection is kept, and c must not be used any more. With an idle time below 0 it ends, unless it has other
// requests.
func (c *Conn) Keep(idle time.Duration) {
	if c.stream != nil {
		c.keepStream(idle)
		return
	}
	if c.secured && c.hasUnreadData() {
		c.Close()
		return
	}
	if surplus := c.backend.conns.keep(c, int64(idle)); surplus != nil {
		surplus.Close()
	}
}

// Hold keeps the connection for a caller that will use it again after Resume. Until then it does not count as in use. Hold
// returns false and closes the connection if Keep would close it. A held connection is closed when its backend is released for
// the last time or changes its addresses, and at Options.MaxConns when its backend has no idle one to close.
func (c *Conn) Hold() bool {
	if c.stream != nil || c.secured && c.hasUnreadData() || !c.backend.conns.hold(c) {
		c.Close()
		return false
	}
	return true
}

// Resume takes the connection back into use after Hold. It returns false if the connection was closed meanwhile.
func (c *Conn) Resume() bool { return c.backend.conns.resume(c) }

// LimitRequests records how many more requests the backend accepts on the connection (Keep-Alive: max). It reports whether there
// may be another one. Some backends count the number down, others repeat the total; both work.
func (c *Conn) LimitRequests(most int) (more bool) {
	if c.requestsLeft == 0 || c.requestsLeft > most {
		c.requestsLeft = most
	}
	c.requestsLeft--
	return c.requestsLeft > 0
}

// hasUnreadData reports whether decrypted or buffered data is left, which the kernel does not know about. It would be taken for
// the next response. With a deadline in the past, Read returns only such data.
func (c *Conn) hasUnreadData() bool {
	if c.Conn.SetReadDeadline(time.Unix(1, 0)) != nil {
		return true
	}
	var one [1]byte
	n, err := c.Conn.Read(one[:])
	return n > 0 || !errors.Is(err, os.ErrDeadlineExceeded) || c.Conn.SetReadDeadline(time.Time{}) != nil
}

// Close closes the connection and ends running reads and writes. It may be called concurrently and repeatedly; further calls do
// nothing and return nil.
func (c *Conn) Close() error {
	if c.stream != nil {
		return c.closeStream()
	}
	if !c.backend.conns.remove(c) {
		return nil
	}
	c.backend.connClosed()
	return c.Conn.Close()
}

// Detach closes this side's descriptor without notifying the peer, for a caller that has duplicated it. So the memory of the
// connection is freed. The connection counts as open until the returned Closer is closed. Detach must not be called concurrently
// with other methods, and only if Plain is not nil.
func (c *Conn) Detach() io.Closer {
	d := &detached{backend: c.backend}
	d.closed.Store(!c.backend.conns.markDetached(c))
	c.Conn.Close()
	return d
}

// detached counts a connection whose descriptor another component owns.
type detached struct {
	backend *Backend
	closed  atomic.Bool
}

// Close counts the connection out, once.
func (d *detached) Close() error {
	if !d.closed.Swap(true) {
		d.backend.conns.detachedClosed()
		d.backend.connClosed()
	}
	return nil
}
