package listener

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/quic-go/quic-go"
)

const (
	// maxUnvalidated limits concurrent handshakes from unvalidated addresses. Beyond this limit, clients must
	// answer a Retry (RFC 9000 section 8.1.2), which costs a round trip but defeats address spoofing.
	maxUnvalidated = 200
	// wantedBuffer is the UDP socket buffer size that quic-go requests, in bytes.
	wantedBuffer = 7 << 20
	// handshakePoll and maxHandshakeWait are the polling interval and timeout of awaitHandshakes. The timeout
	// matches quic-go's handshake timeout.
	handshakePoll, maxHandshakeWait = 250 * time.Millisecond, 10 * time.Second
)

// HTTP/3 error codes (RFC 9114 section 8.1).
const (
	codeNoError       = 0x100
	codeInternalError = 0x102
)

var (
	errNoServer   = errors.New("HTTP/3 is disabled")
	errNoCapacity = errors.New("no capacity for more connections")
)

// quicSocket is a UDP socket and its QUIC connections. Several HTTP3 listeners can share the socket; the newest
// listener accepts new connections.
type quicSocket struct {
	packets     *packetConn
	transport   *quic.Transport
	unvalidated atomic.Int64 // handshakes in progress from unvalidated addresses
	handshakes  atomic.Int64 // all handshakes in progress
	accepting   sync.WaitGroup

	// life guards the fields below. Closing the socket holds it while waiting for quic-go's callbacks, so the
	// callbacks must not acquire it.
	life     sync.Mutex
	users    int            // HTTP3 values not yet closed or drained
	listener *quic.Listener // nil until started

	// mu guards current, the HTTP3 listener that accepts new connections, or nil. Lock order: life, mu.
	mu      sync.Mutex
	current *HTTP3
}

// handshake is a connection's state before it is accepted. It is stored in the connection's context.
type handshake struct {
	auth    clientAuth // set during the handshake
	counted bool       // whether the handshake is counted in unvalidated
	ended   sync.Once
}

type handshakeKey struct{}

// bindQUIC uses the inherited socket, or listens on the UDP port with the same number as a TCP port.
func bindQUIC(ctx context.Context, at *net.TCPAddr, o *HTTP3Options) (*quicSocket, error) {
	s := &quicSocket{users: 1}
	if in := o.Inherited; in != nil {
		s.packets = newPacketConn(in.Socket, newConnectionIDs(o.ServerID))
		s.packets.hold, s.packets.before = in.Hold, newRelay(in.Relay)
		return s, nil
	}
	network := "udp"
	if at.IP.To4() != nil {
		network = "udp4" // with "udp", Go would listen on all IPv6 addresses as well for 0.0.0.0
	}
	config := listenConfig(o.FreeBind)
	conn, err := config.ListenPacket(ctx, network, at.String())
	if other := o.SharePortWith; other != nil && errors.Is(err, syscall.EADDRINUSE) {
		if shared, sharedErr := bindReusePortUDP(ctx, network, at.String(), other.socket.packets.UDPConn); sharedErr == nil {
			conn, err = shared, nil
		}
	}
	if err != nil {
		return nil, err
	}
	s.packets = newPacketConn(conn.(*net.UDPConn), newConnectionIDs(o.ServerID))
	return s, nil
}

// warnIfBuffersSmall logs a warning if the receive buffer is too small. It must be called after quic-go has
// tried to enlarge the buffers.
func (s *quicSocket) warnIfBuffersSmall(logger *slog.Logger) {
	if size := receiveBuffer(s.packets.UDPConn); size > 0 && size < wantedBuffer {
		logger.Warn("UDP socket buffers are too small, so HTTP/3 may drop packets under load: "+
			"set net.core.rmem_max and net.core.wmem_max to 7500000 with sysctl",
			"listen", s.packets.LocalAddr(), "bytes", size)
	}
}

// acquire increments the socket's reference count. It returns false if the socket is closed.
func (s *quicSocket) acquire() bool {
	s.life.Lock()
	defer s.life.Unlock()
	if s.users == 0 {
		return false
	}
	s.users++
	return true
}

// release decrements the socket's reference count and closes the socket when the count reaches zero.
func (s *quicSocket) release() error {
	s.life.Lock()
	defer s.life.Unlock()
	if s.users--; s.users > 0 {
		return nil
	}
	if s.listener != nil {
		s.listener.Close()
		s.transport.Close()
		s.accepting.Wait()
	}
	return s.packets.Close()
}

// serve makes h the handler for new QUIC connections, and starts the listener if necessary.
func (s *quicSocket) serve(h *HTTP3) error {
	s.life.Lock()
	defer s.life.Unlock()
	s.mu.Lock()
	s.current = h
	s.mu.Unlock()
	if s.listener != nil {
		return nil
	}
	keys := h.Keys()
	s.transport = &quic.Transport{
		Conn: s.packets, ConnectionIDGenerator: s.packets.ids, StatelessResetKey: &keys.Reset, TokenGeneratorKey: &keys.Token,
		VerifySourceAddress: func(net.Addr) bool { return s.unvalidated.Load() > maxUnvalidated },
		ConnContext:         s.begin,
	}
	listener, err := s.transport.Listen(&tls.Config{GetConfigForClient: s.selectConfig}, &quic.Config{
		GetConfigForClient: func(*quic.ClientInfo) (*quic.Config, error) {
			if h := s.server(); h != nil {
				return h.Config(), nil
			}
			return nil, errNoServer
		},
	})
	if err != nil {
		return err
	}
	s.listener = listener
	if s.packets.before == nil { // otherwise the old process has already logged the warning
		s.warnIfBuffersSmall(h.Logger)
	}
	s.accepting.Go(func() { s.accept(listener) })
	return nil
}

// stop makes the socket reject new connections if h is the listener that currently accepts them.
func (s *quicSocket) stop(h *HTTP3) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.current == h {
		s.current = nil
	}
}

// server returns the HTTP3 that currently accepts new connections, or nil.
func (s *quicSocket) server() *HTTP3 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.current
}

// begin is called for each connection's first packet. An error rejects the connection, and the client falls
// back to TCP, where it can queue.
func (s *quicSocket) begin(ctx context.Context, client *quic.ClientInfo) (context.Context, error) {
	h := s.server()
	switch {
	case h == nil:
		return nil, errNoServer
	case !h.Limit.admit():
		return nil, errNoCapacity
	}
	h.Limit.open.Add(1) // count it now, so that incomplete handshakes cannot exhaust memory
	context.AfterFunc(ctx, h.Limit.leave)
	begun := &handshake{counted: !client.AddrVerified}
	if begun.counted {
		s.unvalidated.Add(1)
	}
	s.handshakes.Add(1)
	context.AfterFunc(ctx, func() { s.end(begun) })
	return context.WithValue(ctx, handshakeKey{}, begun), nil
}

// end records the end of a handshake. It is idempotent.
func (s *quicSocket) end(of *handshake) {
	of.ended.Do(func() {
		s.handshakes.Add(-1)
		if of.counted {
			s.unvalidated.Add(-1)
		}
	})
}

// awaitHandshakes waits for handshakes that started before another process took over the socket, since they
// cannot be handed over. It returns after two consecutive checks find none, because packets already read may
// still start a handshake.
func (s *quicSocket) awaitHandshakes(ctx context.Context) {
	if s.packets.source.Load() == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, maxHandshakeWait)
	defer cancel()
	for {
		before := s.handshakes.Load()
		select {
		case <-ctx.Done():
			return
		case <-time.After(handshakePoll):
		}
		if before == 0 && s.handshakes.Load() == 0 {
			return
		}
	}
}

// selectConfig returns the TLS config for a ClientHello and records the handshake's client authentication
// settings.
func (s *quicSocket) selectConfig(hello *tls.ClientHelloInfo) (*tls.Config, error) {
	h := s.server()
	if h == nil {
		return nil, errNoServer
	}
	config := h.TLS()
	if config == nil {
		return nil, errNoServer
	}
	if begun, ok := hello.Context().Value(handshakeKey{}).(*handshake); ok {
		begun.auth = authOf(config)
	}
	if config.GetConfigForClient == nil {
		return config, nil
	}
	return config.GetConfigForClient(hello)
}

// accept accepts QUIC connections until the socket is closed.
func (s *quicSocket) accept(listener *quic.Listener) {
	for {
		conn, err := listener.Accept(context.Background())
		if err != nil {
			return
		}
		begun := conn.Context().Value(handshakeKey{}).(*handshake)
		s.end(begun)
		s.mu.Lock()
		h := s.current
		if h != nil {
			h.conns.Add(1)
		}
		s.mu.Unlock()
		if h == nil {
			conn.CloseWithError(codeNoError, "")
			continue
		}
		h.accept(conn, begun.auth)
	}
}
