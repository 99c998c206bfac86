package listener

import (
	"time"

	"github.com/pyserve/pyserve/node/wire/proxyproto"
	"github.com/pyserve/pyserve/node/wire/socket"
)

// A Forwarder takes over a connection, or returns false and leaves the connection unread and without deadlines.
// header is the PROXY protocol header, or the zero value if none was sent. handshakeTimeout limits each wait for
// data from the client.
type Forwarder func(tcp *socket.Conn, header proxyproto.Header, handshakeTimeout time.Duration) (taken bool)

// forward offers a connection to the Forwarder, if any. Drain interrupts the Forwarder by closing the connection.
func (l *Listener) forward(tcp *socket.Conn, header proxyproto.Header) (taken bool) {
	if l.forwarder == nil {
		return false
	}
	forward := l.forwarder()
	if forward == nil {
		return false
	}
	if !l.pendingHandshakes.add(tcp) {
		tcp.Close()
		return true
	}
	defer l.pendingHandshakes.remove(tcp)
	return forward(tcp, header, l.handshakeTimeout)
}
