package api

import (
	"crypto/tls"
	"net"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/credentials"
)

// connections tracks accepted connections and closes any whose client certificate becomes invalid. gRPC clients
// reuse their connection, so their calls would otherwise be rejected until either side restarts. Closing the
// connection makes the client reconnect with its current certificate.
type connections struct {
	credentials.TransportCredentials
	valid func(tls.ConnectionState) bool

	mu   sync.Mutex // guards open and anonymous
	open map[*connection]struct{}
	// anonymous holds the connections without a client certificate, oldest first.
	anonymous []*connection
}

// Limits for connections without a client certificate, which nodes and control nodes use briefly to enroll or
// join. Anyone can open such a connection, so the oldest is evicted at the limit and a flood cannot lock
// nodes out for long.
const (
	maxAnonymous      = 256
	anonymousLifetime = time.Minute
)

type connection struct {
	net.Conn
	all   *connections
	state tls.ConnectionState
	timer *time.Timer // closes an anonymous connection; nil if authenticated
}

func newConnections(config *tls.Config, valid func(tls.ConnectionState) bool) *connections {
	return &connections{TransportCredentials: credentials.NewTLS(config), valid: valid, open: map[*connection]struct{}{}}
}

// ServerHandshake implements [credentials.TransportCredentials].
func (c *connections) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn, info, err := c.TransportCredentials.ServerHandshake(raw)
	secured, ok := info.(credentials.TLSInfo)
	if err != nil || !ok {
		return conn, info, err
	}
	added := &connection{Conn: conn, all: c, state: secured.State}
	var oldest *connection
	c.mu.Lock()
	c.open[added] = struct{}{}
	if len(added.state.PeerCertificates) == 0 {
		added.timer = time.AfterFunc(anonymousLifetime, func() { added.Close() })
		if c.anonymous = append(c.anonymous, added); len(c.anonymous) > maxAnonymous {
			oldest = c.anonymous[0]
		}
	}
	c.mu.Unlock()
	if oldest != nil {
		oldest.Close()
	}
	if !c.valid(added.state) { // the certificate became invalid during the handshake
		added.Close()
	}
	return added, info, nil
}

// closeInvalid closes the connections whose certificate has become invalid.
func (c *connections) closeInvalid() {
	var invalid []*connection
	c.mu.Lock()
	for conn := range c.open {
		if !c.valid(conn.state) {
			invalid = append(invalid, conn)
		}
	}
	c.mu.Unlock()
	for _, conn := range invalid {
		conn.Close()
	}
}

// Close implements [net.Conn].
func (c *connection) Close() error {
	c.all.mu.Lock()
	delete(c.all.open, c)
	if c.timer != nil {
		c.timer.Stop()
		c.all.anonymous = slices.DeleteFunc(c.all.anonymous, func(other *connection) bool { return other == c })
	}
	c.all.mu.Unlock()
	return c.Conn.Close()
}
