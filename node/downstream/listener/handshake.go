package listener

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net/netip"
	"sync"
	"time"

	"github.com/pyserve/pyserve/node/downstream/challenge"
	"github.com/pyserve/pyserve/node/wire/socket"
)

// serveTLS runs the handshake and serves the protocol that ALPN has selected. For HTTP/2, it returns the function that does so.
func (l *Listener) serveTLS(tcp *socket.Conn, client netip.Addr, config *tls.Config) (serveHTTP2 func() (idle bool)) {
	conn := l.handshake(tcp, config)
	mustClose := authOf(config).mustClose(l.tls, func() bool { return l.closeAfterNext() || l.limit.isWaiting() })
	switch {
	case conn == nil:
	case conn.ConnectionState().NegotiatedProtocol == challenge.Protocol:
		conn.Close() // the authority only wanted the certificate
	case conn.ConnectionState().NegotiatedProtocol == "h2":
		return func() bool {
			l.server.ServeHTTP2(conn, client, mustClose)
			return false
		}
	default:
		for resume := l.server.Serve(conn, tcp, client, mustClose); resume != nil && resume(); {
			// Not parked: TLS may have buffered data, which does not make the socket readable.
		}
	}
	return nil
}

// clientAuth is what a handshake demanded of the client. It keeps nothing else of the configuration, which may have thousands of certificates.
type clientAuth struct {
	kind        tls.ClientAuthType
	authorities *x509.CertPool
}

func authOf(config *tls.Config) clientAuth { return clientAuth{config.ClientAuth, config.ClientCAs} }

// mustClose returns the function for ConnServer: it returns true if TLS was turned off, new handshakes demand something else, or other does.
func (a clientAuth) mustClose(latest func() *tls.Config, other func() bool) func() bool {
	return func() bool {
		config := latest()
		return config == nil || config.ClientAuth != a.kind || config.ClientCAs != a.authorities && !config.ClientCAs.Equal(a.authorities) || other()
	}
}

// handshake returns nil after a failed handshake, with the connection closed. It sets a deadline on the socket, because a context
// would need another goroutine.
func (l *Listener) handshake(tcp *socket.Conn, config *tls.Config) *tls.Conn {
	if !l.pendingHandshakes.add(tcp) {
		tcp.Close()
		return nil
	}
	defer l.pendingHandshakes.drainOnce(tcp)
	conn := tls.Server(tcp, config)
	err := tcp.SetDeadline(time.Now().Add(l.handshakeTimeout))
	if err == nil {
		err = conn.Handshake()
	}
	if err == nil {
		err = tcp.SetDeadline(time.Time{})
	}
	if err != nil {
		l.handshakeFailed(tcp, err)
		return nil
	}
	acknowledge(tcp)
	return conn
}

// handshakeFailed closes the connection. It logs most causes at debug level only: they are clients and port scanners, and operators
// cannot fix them.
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
	case header == "PROXY", header == "\r\n\r\n\x00": // versions 1 and 2 of the protocol
		if times, due := l.headerLog.allow(time.Now()); due {
			l.logger.Warn("closed a connection with an unexpected PROXY protocol header: set proxy_protocol, and list the proxy in trusted_proxies",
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

// respondPlainHTTP sends an error response to plain HTTP on a TLS port. Closing a socket with unread data makes the kernel send a
// RST, which can destroy the response (RFC 9112 section 9.6). So it first reads what the client still sends, up to 64 KiB. The
// deadline of the handshake still applies.
func respondPlainHTTP(tcp *socket.Conn) {
	if _, err := io.WriteString(tcp, plainHTTPResponse); err != nil {
		return
	}
	if tcp.CloseWrite() == nil {
		io.CopyN(io.Discard, tcp, 64<<10) // ends with the limit, the client's close, or the deadline
	}
}

// pendingHandshakes are the connections that the ConnServer does not have yet and that are in a TLS handshake or a PROXY protocol
// header. Drain uses it to close them.
type pendingHandshakes struct {
	mu     sync.Mutex // guards the fields below
	conns  map[*socket.Conn]struct{}
	closed bool
}

// add returns false after closeAll.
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

func (h *pendingHandshakes) drainOnce(c *socket.Conn) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.conns, c)
}

// closeAll closes all connections, makes add fail from now on, and returns the number of closed connections.
func (h *pendingHandshakes) closeAll() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.closed = true
	for c := range h.conns {
		c.Close()
	}
	return len(h.conns)
}
