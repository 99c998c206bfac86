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

// Conn is a backend connection, used by one request at a time. The caller of Open or Take must finish with
// Keep or Close. Only Close may be called concurrently, and not after Keep.
type Conn struct {
	// Conn is a *socket.Conn, a *tls.Conn or the result of Options.DialContext. Close it only through
	// [Conn.Close], which updates the counters.
	net.Conn

	backend *Backend
	plain   *socket.Conn // nil unless plain TCP
	secured bool
	kernel  socketState

	// Guarded by backend.conns.mu.
	older, newer *Conn // idle list links
	home         int   // index of the idle list
	since, until int64 // idle start and expiry, on the registry's clock
	idle, closed bool
	held         bool // see Hold

	// reused is written under backend.conns.mu while the connection is idle, so the connection's user may
	// read it without locking.
	reused bool

	name, accepted, proxyHeader string // the Identity used for the dial

	requestsLeft int // remaining requests allowed by the backend, or 0 if unknown

	stream       *http2.Conn // nil unless this is an HTTP/2 stream
	on           *sharedConn // the connection that carries stream
	streamClosed atomic.Bool
}

// Open opens a connection for a request. It returns the same errors as Dial.
func (b *Backend) Open(ctx context.Context) (*Conn, error) { return b.OpenAs(ctx, Identity{}) }

// OpenAs is like Open with a different TLS identity.
func (b *Backend) OpenAs(ctx context.Context, as Identity) (*Conn, error) {
	b.conns.dialStarted()
	conn, err := b.dialWithin(ctx, as)
	if err != nil {
		b.conns.dialFailed()
		b.openFailed(ctx, err)
		return nil, err
	}
	return b.own(conn, as), nil
}

// own wraps conn in a Conn and registers it as a non-multiplexed connection to b.
func (b *Backend) own(conn net.Conn, as Identity) *Conn {
	c := newConn(b, conn)
	c.name, c.accepted, c.proxyHeader = string(as.Name), as.Accepted, as.ProxyHeader
	b.conns.add()
	return c
}

type unobservedKey struct{}

// Unobserved returns a context for a dial whose failure does not count against the backend.
func Unobserved(ctx context.Context) context.Context {
	return context.WithValue(ctx, unobservedKey{}, true)
}

func isObserved(ctx context.Context) bool { return ctx.Value(unobservedKey{}) == nil }

// openFailed counts and reports a failed dial.
func (b *Backend) openFailed(ctx context.Context, err error) {
	if !isObserved(ctx) {
		return
	}
	if !errors.Is(err, context.Canceled) { // cancellation is not the backend's fault
		b.connectFailures.Add(1)
		b.conns.version.Store(uint32(UnknownVersion)) // the server may be replaced
	}
	if !IsLocal(err) {
		b.registry.options.Failed(b, err)
	}
}

func newConn(b *Backend, conn net.Conn) *Conn {
	c := &Conn{Conn: conn, backend: b}
	below := c.NetConn()
	if c.secured = below != nil; !c.secured {
		below = conn
	}
	switch below := below.(type) {
	case *socket.Conn:
		if !c.secured {
			c.plain = below
		}
		below.UseBatcher(b.registry.options.Batcher)
		c.kernel.attach(below)
	case *net.UnixConn:
		c.kernel.attach(below)
	}
	return c
}

// Adopt registers a cleartext connection opened by another process, ignoring connection limits.
func (b *Backend) Adopt(tcp *net.TCPConn) *Conn {
	b.registry.open.Add(1)
	b.open.Add(1)
	b.conns.dialStarted()
	b.conns.add()
	return newConn(b, socket.New(tcp))
}

// Take returns the most recently used idle connection, or nil. That connection is the most likely to be open,
// and preferring it lets the others time out. Take does not call Alive or allocate.
//
// Connections idle for longer than maxIdle are left for other callers. Zero means Options.IdleTimeout.
func (b *Backend) Take(maxIdle time.Duration) *Conn { return b.TakeAs(maxIdle, Identity{}, 0) }

// TakeAs is like Take but returns only connections opened with the same identity. It prefers those of the event
// loop home; see [socket.Conn.Home].
func (b *Backend) TakeAs(maxIdle time.Duration, as Identity, home int) *Conn {
	return b.conns.take(int64(maxIdle), as, home)
}

// Version is the highest HTTP/1 version that a backend has responded with.
type Version uint32

const (
	UnknownVersion Version = iota // no response yet
	HTTP10
	HTTP11
)

// Version returns the highest HTTP/1 version that the backend has responded with since the last failed dial.
func (b *Backend) Version() Version { return Version(b.conns.version.Load()) }

// RecordVersion records that the backend sent an HTTP/1.x response with the given minor version.
func (b *Backend) RecordVersion(minor uint8) {
	seen := HTTP10
	if minor > 0 {
		seen = HTTP11
	}
	if v := b.conns.version.Load(); v < uint32(seen) { // avoid writing a cache line that other CPUs read
		b.conns.version.CompareAndSwap(v, uint32(seen))
	}
}

// Backend returns the connection's backend.
func (c *Conn) Backend() *Backend { return c.backend }

// IsStream reports whether the connection is an HTTP/2 stream.
func (c *Conn) IsStream() bool { return c.stream != nil }

// Plain returns the TCP connection for splicing and tunnels, or nil if c is not plain TCP.
func (c *Conn) Plain() *socket.Conn { return c.plain }

// NetConn is like [tls.Conn.NetConn], but returns nil without TLS.
func (c *Conn) NetConn() net.Conn {
	if t, ok := c.Conn.(*tls.Conn); ok {
		return t.NetConn()
	}
	return nil
}

// Raw returns the underlying socket, or nil.
func (c *Conn) Raw() syscall.RawConn { return c.kernel.raw }

// SkipBatch makes the next write immediate; see [socket.Conn.SkipBatch].
func (c *Conn) SkipBatch() {
	if c.plain != nil {
		c.plain.SkipBatch()
	} else if below, ok := c.NetConn().(*socket.Conn); ok {
		below.SkipBatch()
	}
}

// CanRoundTrip reports whether RoundTrip may be called: only for plain TCP on supported systems.
func (c *Conn) CanRoundTrip() bool { return c.plain != nil && c.plain.CanRoundTrip() }

// RoundTrip combines Alive, Write and Read; see [socket.Conn.RoundTrip].
func (c *Conn) RoundTrip(out, into []byte) (quiet bool, wrote, n int, err error) {
	return c.plain.RoundTrip(out, into)
}

// CloseWrite half-closes a TCP or TLS connection, and fully closes any other.
func (c *Conn) CloseWrite() error {
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return c.Close()
}

// Reused reports whether the connection was previously idle, in which case the backend may close it just as a
// request is sent.
func (c *Conn) Reused() bool { return c.reused }

// Alive reports whether an idle connection is still open and has no unread data, which would be mistaken for
// the next response. It does not block, and returns true if the kernel cannot tell. It does not allocate for
// a live connection.
//
// With TLS, unread data may be session tickets. These arrive before the first response, so treating them as
// data costs little.
func (c *Conn) Alive() bool {
	readable, ended := c.kernel.check()
	return !ended && !readable
}

// Keep returns the connection to the idle list. The response must be fully read and no deadline may be set. If
// the backend was released, Keep closes the connection instead. If Options.MaxIdleConns is reached, Keep closes
// the oldest idle connection. It does nothing if c is already closed or idle.
//
// idle is the idle timeout; zero means Options.IdleTimeout.
//
// For an HTTP/2 stream, the shared connection is kept and c must not be used again. A negative idle timeout
// closes the shared connection unless it has other requests.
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

// Hold reserves the connection for the caller until Resume, without counting it as in use. If the connection is
// not reusable, Hold closes it and returns false. A held connection is closed when its backend is released, or
// when Options.MaxConns is reached and the backend has no idle connection to close.
func (c *Conn) Hold() bool {
	if c.stream != nil || c.secured && c.hasUnreadData() || !c.backend.conns.hold(c) {
		c.Close()
		return false
	}
	return true
}

// Resume undoes Hold. It returns false if the connection has been closed.
func (c *Conn) Resume() bool { return c.backend.conns.resume(c) }

// LimitRequests records the max parameter of the backend's Keep-Alive header and reports whether another request
// is allowed on the connection. It works whether the backend decrements max in each response or always sends the
// same value.
func (c *Conn) LimitRequests(limit int) (more bool) {
	if c.requestsLeft == 0 || c.requestsLeft > limit {
		c.requestsLeft = limit
	}
	c.requestsLeft--
	return c.requestsLeft > 0
}

// hasUnreadData reports whether crypto/tls has buffered data, which the kernel cannot see and which would be
// mistaken for the next response. With reads paused or an expired deadline, Read returns only such data.
func (c *Conn) hasUnreadData() bool {
	var one [1]byte
	if below, ok := c.NetConn().(*socket.Conn); ok {
		below.PauseReads(true)
		defer below.PauseReads(false)
		n, err := c.Conn.Read(one[:])
		return n > 0 || err != socket.ErrPaused
	}
	if c.Conn.SetReadDeadline(time.Unix(1, 0)) != nil {
		return true
	}
	n, err := c.Conn.Read(one[:])
	return n > 0 || !errors.Is(err, os.ErrDeadlineExceeded) || c.Conn.SetReadDeadline(time.Time{}) != nil
}

// Close closes the connection, unblocking reads and writes. It is idempotent and safe for concurrent use.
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

// Detach closes c, whose descriptor the caller has duplicated or borrowed, and frees the connection's memory. The
// connection counts as open until the returned Closer is closed. Detach requires a non-nil Plain and must not
// be called concurrently with other methods.
func (c *Conn) Detach() io.Closer {
	d := &detached{backend: c.backend}
	d.closed.Store(!c.backend.conns.markDetached(c))
	c.Conn.Close()
	return d
}

// detached accounts for a connection whose descriptor is owned elsewhere.
type detached struct {
	backend *Backend
	closed  atomic.Bool
}

// Close releases the connection's slot. It is idempotent.
func (d *detached) Close() error {
	if !d.closed.Swap(true) {
		d.backend.conns.detachedClosed()
		d.backend.connClosed()
	}
	return nil
}
