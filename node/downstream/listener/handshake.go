package listener

import (
	"crypto/tls"
	"errors"
	"io"
	"net/netip"
	"sync"
	"time"

	"github.com/pyserve/pyserve/node/challenge"
	"github.com/pyserve/pyserve/node/wire/socket"
)

// serveTLS runs the handshake and serves the negotiated protocol. For HTTP/2, it instead returns a function
// that serves the connection.
func (l *Listener) serveTLS(tcp *socket.Conn, client netip.Addr, config *tls.Config) (serveHTTP2 func() (idle bool)) {
	conn := l.handshake(tcp, config)
	mustClose := authOf(config).mustClose(l.tls, func() bool { return l.closeAfterNext() || l.limit.isWaiting() })
	switch {
	case conn == nil:
	case conn.ConnectionState().NegotiatedProtocol == challenge.Protocol:
		conn.Close() // ACME validation needs only the handshake
	case conn.ConnectionState().NegotiatedProtocol == "h2":
		return func() bool {
			l.server.ServeHTTP2(conn, client, mustClose)
			return false
		}
	default:
		for resume := l.server.Serve(conn, tcp, client, mustClose); resume != nil && resume(); {
			// TLS connections are not parked, because data buffered in the TLS layer does not make the socket
			// readable.
		}
	}
	return nil
}

// clientAuth identifies a handshake's client authentication settings; see Options.TLS. It avoids retaining the whole
// config, which may reference thousands of certificates.
type clientAuth string

func authOf(config *tls.Config) clientAuth { return clientAuth(config.ServerName) }

// mustClose returns the ConnServer callback that decides whether to close a connection. The callback returns
// true if TLS has been disabled, if the client authentication settings have changed, or if other returns true.
func (a clientAuth) mustClose(latest func() *tls.Config, other func() bool) func() bool {
	return func() bool {
		config := latest()
		return config == nil || authOf(config) != a || other()
	}
}

// handshake runs the TLS handshake. On failure it closes the connection and returns nil. It uses a socket
// deadline because a context would need another goroutine.
func (l *Listener) handshake(tcp *socket.Conn, config *tls.Config) *tls.Conn {
	if !l.pendingHandshakes.add(tcp) {
		tcp.Close()
		return nil
	}
	defer l.pendingHandshakes.remove(tcp)
	conn := tls.Server(tcp, config)
	err := tcp.SetDeadline(time.Now().Add(l.handshakeTimeout))
	if err == nil {
		err = conn.Handshake()
	}
	if err == nil {
		err = tcp.SetDeadline(time.Time{})
	}
	if err != nil {
		if l.countFailure != nil {
			l.countFailure(conn.ConnectionState(), err)
		}
		l.handshakeFailed(tcp, err)
		return nil
	}
	acknowledge(tcp)
	return conn
}

// handshakeFailed closes the connection. Most failures come from clients and port scanners and are beyond the
// operator's control, so they are logged at debug level.
func (l *Listener) handshakeFailed(tcp *socket.Conn, err error) {
	defer tcp.Close()
	l.logger.Debug("TLS handshake failed", "client", tcp.RemoteAddr(), "error", err)
	var first tls.RecordHeaderError
	if !errors.As(err, &first) || first.Conn == nil {
		return
	}
	switch header := string(first.RecordHeader[:]); {
	case looksLikeHTTP(first.RecordHeader):
		respondPlainHTTP(tcp)
	case header == "PROXY", header == "\r\n\r\n\x00": // PROXY protocol v1 and v2
		if times, due := l.headerLog.allow(time.Now()); due {
			l.logger.Warn("closed a connection with an unexpected PROXY protocol header: "+
				"set proxy_protocol, and list the proxy in trusted_proxies",
				"listen", l.Address(), "proxy", remoteAddr(tcp), "times", times)
		}
	}
}

func looksLikeHTTP(header [5]byte) bool {
	switch string(header[:]) {
	case "GET /", "HEAD ", "POST ", "PUT /", "PATCH", "DELET", "OPTIO", "TRACE", "CONNE", "PRI *":
		return true
	}
	return false
}

const plainHTTPResponse = "HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain; charset=utf-8\r\nContent-Length: 48\r\n" +
	"Connection: close\r\n\r\nClient sent an HTTP request to an HTTPS server.\n"

// respondPlainHTTP answers plain HTTP on a TLS port with an error. Closing a socket with unread data sends a
// RST, which can discard the response (RFC 9112 section 9.6), so it first drains up to 64 KiB. The handshake
// deadline still applies.
func respondPlainHTTP(tcp *socket.Conn) {
	if _, err := io.WriteString(tcp, plainHTTPResponse); err != nil {
		return
	}
	if tcp.CloseWrite() == nil {
		io.CopyN(io.Discard, tcp, 64<<10) // stops at the limit, EOF or the deadline
	}
}

// pendingHandshakes tracks connections that are still in the TLS handshake or reading the PROXY protocol
// header. The ConnServer has not seen them yet, so Drain closes them through this set.
type pendingHandshakes struct {
	mu     sync.Mutex // guards the fields below
	conns  map[*socket.Conn]struct{}
	closed bool
}

// add registers c. It returns false after closeAll.
func (h *pendingHandshakes) add(c *socket.Conn) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.closed {
		return false
	}
	if h.conns == nil {
		h.conns = make(map[*socket.Conn]struct{})
	}
	h.conns[c] = struct{}{}
	return true
}

func (h *pendingHandshakes) remove(c *socket.Conn) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.conns, c)
}

// closeAll closes all connections and returns their number. Subsequent calls to add fail.
func (h *pendingHandshakes) closeAll() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.closed = true
	for c := range h.conns {
		c.Close()
	}
	return len(h.conns)
}
