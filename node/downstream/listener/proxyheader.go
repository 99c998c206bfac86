package listener

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/pyserve/pyserve/node/wire/proxyproto"
	"github.com/pyserve/pyserve/node/wire/socket"
)

// TrustedProxies are the proxies whose connections must begin with a PROXY protocol header.
type TrustedProxies struct {
	// Networks returns the proxies' networks, in IPv4 form where possible. If there are none, no header is
	// expected. It is called concurrently, for each connection. Required.
	Networks func() []netip.Prefix
	// Headers counts PROXY protocol headers. Several listeners can share the counter. Required.
	Headers *HeaderCounter
}

// HeaderCounter counts PROXY protocol headers. The zero value is ready to use.
type HeaderCounter struct {
	read, refused atomic.Uint64
}

// Counts returns the number of headers read, and the number of connections closed for a missing or malformed
// header.
func (c *HeaderCounter) Counts() (read, refused uint64) { return c.read.Load(), c.refused.Load() }

// proxyHeader returns the PROXY protocol header, or zero if the connection's addresses should be used. ok is false
// if a trusted proxy sent no valid header; the real client is then unknown, so the connection must not be served.
func (l *Listener) proxyHeader(tcp *socket.Conn) (_ proxyproto.Header, ok bool) {
	if l.proxies == nil {
		return proxyproto.Header{}, true
	}
	networks := l.proxies.Networks()
	if len(networks) == 0 {
		return proxyproto.Header{}, true
	}
	peer := remoteAddr(tcp)
	if !slices.ContainsFunc(networks, func(n netip.Prefix) bool { return n.Contains(peer) }) {
		return proxyproto.Header{}, true
	}
	header, err := l.readHeader(tcp)
	if err == nil {
		l.proxies.Headers.read.Add(1)
		return header, true
	}
	defer tcp.Close() // close after counting, so that tests can rely on the count
	switch {
	case errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF), errors.Is(err, syscall.ECONNRESET):
		return proxyproto.Header{}, false // the proxy's connect-only health check
	case errors.Is(err, net.ErrClosed):
		return proxyproto.Header{}, false // closed by Drain
	}
	l.proxies.Headers.refused.Add(1)
	if times, due := l.headerLog.allow(time.Now()); due {
		l.logger.Warn("closed a connection from a trusted proxy: it must begin with a PROXY protocol header",
			"listen", l.Address(), "proxy", peer, "error", err, "times", times)
	}
	return proxyproto.Header{}, false
}

// readHeader reads the PROXY protocol header within the handshake timeout.
func (l *Listener) readHeader(tcp *socket.Conn) (proxyproto.Header, error) {
	if !l.pendingHandshakes.add(tcp) {
		return proxyproto.Header{}, net.ErrClosed
	}
	defer l.pendingHandshakes.remove(tcp)
	if err := tcp.SetReadDeadline(time.Now().Add(l.handshakeTimeout)); err != nil {
		return proxyproto.Header{}, err
	}
	header, err := proxyproto.Read(tcp)
	if err == nil {
		err = tcp.SetReadDeadline(time.Time{})
	}
	return header, err
}

func remoteAddr(tcp *socket.Conn) netip.Addr {
	if at, ok := tcp.RemoteAddr().(*net.TCPAddr); ok {
		return at.AddrPort().Addr().Unmap().WithZone("")
	}
	return netip.Addr{}
}

// sharedLogLimiter is a logLimiter for concurrent use.
type sharedLogLimiter struct {
	mu sync.Mutex // guards the logLimiter
	logLimiter
}

func (n *sharedLogLimiter) allow(now time.Time) (times int, due bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.logLimiter.allow(now)
}
