// Package listener accepts client connections: it owns the listening sockets, TLS handshakes, PROXY protocol headers, the
// connection limit and draining. A ConnServer speaks HTTP on the connections.
//
// Each connection has one goroutine, which also runs the TLS handshake. An idle connection can be parked: it releases its
// goroutine and gets another one when data arrives. The Listener waits for the end of all connections, except those that the
// ConnServer has handed over after an upgrade.
//
// Order of calls: Bind; then either Close, if the socket is not needed after all, or Start and Drain. Between Bind and Start, the
// kernel queues connections.
package listener

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/pyserve/pyserve/node/wire/socket"
)

const defaultHandshakeTimeout = 10 * time.Second

// ConnServer speaks HTTP on connections. Each Listener has its own, because DisableKeepAlives and Drain apply to all connections
// of a ConnServer.
type ConnServer interface {
	// Serve speaks HTTP/1 on conn until the connection ends or is handed over after an upgrade. It closes conn itself. tcp is the
	// connection below TLS, or conn if there is no TLS. client is the address that a trusted proxy announced
	// (Options.TrustedProxies); it is invalid if the connection's own address applies. Serve runs in the connection's goroutine,
	// and may be called after DisableKeepAlives.
	//
	// Serve calls mustClose before each response. If it returns true, the connection must be closed after the response: TLS was
	// turned on or off, clients should move elsewhere, or other connections wait for capacity.
	//
	// Serve returns a non-nil resume to park an idle connection. The Listener calls resume when tcp has data or has ended,
	// including by CloseRead, or immediately if the system does not support parking. resume continues like Serve, and reports
	// whether the connection can be parked again. The socket must stay open while the connection is parked.
	Serve(conn net.Conn, tcp *socket.Conn, client netip.Addr, mustClose func() bool) (resume func() (idle bool))
	// ServeHTTP2 does the same for HTTP/2 after the TLS handshake has negotiated it. These connections are not parked.
	ServeHTTP2(conn *tls.Conn, client netip.Addr, mustClose func() bool)
	// GoAway asks the clients of the current HTTP/2 connections to send no more requests on them. It does not wait.
	GoAway()
	// CloseIdle closes up to n connections that have been idle for a moment, longest idle first, HTTP/2 ones with
	// GOAWAY. It returns their number without waiting for them to end.
	CloseIdle(n int) int
	// DisableKeepAlives makes every further response announce the end of its connection (HTTP/2: GOAWAY), including on new
	// connections. It does not wait.
	DisableKeepAlives()
	// Drain calls DisableKeepAlives and waits until all connections have ended. It closes idle ones after one second. When ctx
	// ends, it closes the remaining connections, and all later ones immediately. It returns the error of ctx if it interrupted
	// any. Drain is called again if connections arrived while it returned.
	Drain(ctx context.Context) error
}

// Options configures a Listener.
type Options struct {
	// ConnServer speaks HTTP on the connections. Required.
	ConnServer ConnServer
	// TLS returns the configuration for a new connection; nil means plain HTTP. A nil function means the same for all
	// connections. The configuration should offer "h2" and "http/1.1" in NextProtos. The accepting goroutine and those of the
	// connections call it. ClientAuth and ClientCAs must be those of all handshakes: if they change, connections close after their next
	// response, so that no client avoids the new ones.
	TLS func() *tls.Config
	// CloseAfterResponse is called before each response. If it returns true, the connection closes after the response, so that a
	// load balancer can send the client elsewhere. It is called concurrently. Nil: never.
	CloseAfterResponse func() bool
	// TrustedProxies must send a PROXY protocol header before anything else, including TLS. Other clients are served without one.
	// Nil: there are none.
	TrustedProxies *TrustedProxies
	// Nil: nothing is logged.
	Logger *slog.Logger
	// HandshakeTimeout limits the TLS handshake, and separately the PROXY protocol header. 0: 10 s.
	HandshakeTimeout time.Duration
	// Limit is shared with the other listeners of the process. Nil: the listener has one of its own.
	Limit *Limit
	// Socket is bound already, and was passed on by another process. Bind owns it, and uses it instead of a new one. Nil: there is none.
	Socket *net.TCPListener
	// Hold delays the first accept until it is closed. Nil: no delay.
	Hold <-chan struct{}
	// SharePortWith is a socket of this process that may hold the same port on another address, such as "127.0.0.1:80" while
	// this listener binds "0.0.0.0:80". The kernel would report a conflict. The socket should be closed once the new listener is
	// in use. Nil: none.
	SharePortWith *net.TCPListener
}

func (o *Options) validate() error {
	switch {
	case o.ConnServer == nil:
		return errors.New("Options.ConnServer is nil")
	case o.HandshakeTimeout < 0:
		return fmt.Errorf("Options.HandshakeTimeout is negative: %v", o.HandshakeTimeout)
	}
	return nil
}

func (o Options) withDefaults() Options {
	if o.TLS == nil {
		o.TLS = func() *tls.Config { return nil }
	}
	if o.CloseAfterResponse == nil {
		o.CloseAfterResponse = func() bool { return false }
	}
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	if o.HandshakeTimeout == 0 {
		o.HandshakeTimeout = defaultHandshakeTimeout
	}
	if o.Limit == nil {
		o.Limit = NewLimit(0, nil)
	}
	return o
}

// Listener accepts connections on one address.
type Listener struct {
	socket           *socket.Listener
	acceptTCP        func() (*socket.Conn, error) // Accept of socket; replaced in tests
	server           ConnServer
	tls              func() *tls.Config
	logger           *slog.Logger
	handshakeTimeout time.Duration

	// mustClosePlain is for ConnServer. It is created once to avoid an allocation per connection.
	mustClosePlain func() bool
	closeAfterNext func() bool // Options.CloseAfterResponse

	accepts           sync.WaitGroup
	conns             sync.WaitGroup // open connections, without those handed over
	openConns         atomic.Int64   // the number of these
	pendingHandshakes pendingHandshakes
	proxies           *TrustedProxies // nil: none
	hold              <-chan struct{}

	limit        *Limit
	limitLog     logLimiter // used by the accepting goroutine only, as is nextIdleScan
	nextIdleScan time.Time  // earliest time to look for idle connections again

	headerLog sharedLogLimiter
	parked    parkedConns

	workers     sync.WaitGroup // busy and idle ones
	idleWorkers idleWorkers

	lastClient atomic.Int64 // Unix nanoseconds; 0: none yet

	drainOnce sync.Once
	draining  chan struct{} // closed when Drain begins
}

// Bind opens the socket for address (host:port). Connections are not accepted before Start. The error wraps that of the system;
// see Reason.
func Bind(ctx context.Context, address string, o Options) (*Listener, error) {
	if err := o.validate(); err != nil {
		return nil, fmt.Errorf("cannot listen on %s: %w", address, err)
	}
	tcp := o.Socket
	if tcp == nil {
		var err error
		if tcp, err = bind(ctx, address, o.SharePortWith); err != nil {
			return nil, fmt.Errorf("cannot listen on %s: %w", address, err)
		}
	} else if err := setKeepAlive(tcp); err != nil {
		tcp.Close()
		return nil, fmt.Errorf("cannot listen on %s: %w", address, err)
	}
	accepting, err := socket.NewListener(tcp)
	if err != nil {
		tcp.Close()
		return nil, fmt.Errorf("cannot listen on %s: %w", address, err)
	}
	return newListener(accepting, o.withDefaults()), nil
}

func newListener(socket *socket.Listener, o Options) *Listener {
	l := &Listener{
		socket:           socket,
		acceptTCP:        socket.Accept,
		server:           o.ConnServer,
		tls:              o.TLS,
		closeAfterNext:   o.CloseAfterResponse,
		logger:           o.Logger,
		proxies:          o.TrustedProxies,
		hold:             o.Hold,
		headerLog:        sharedLogLimiter{logLimiter: logLimiter{every: logInterval}},
		handshakeTimeout: o.HandshakeTimeout,
		limit:            o.Limit,
		limitLog:         logLimiter{every: logInterval},
		idleWorkers:      idleWorkers{timeout: workerIdleTimeout},
		draining:         make(chan struct{}),
	}
	l.mustClosePlain = func() bool { return o.TLS() != nil || o.CloseAfterResponse() || l.limit.isWaiting() }
	l.parked.resume = l.dispatch
	return l
}

// bind listens on address. If a listener of this process is in the way, it shares the port with it.
func bind(ctx context.Context, address string, other *net.TCPListener) (*net.TCPListener, error) {
	socket, err := listen(ctx, net.ListenConfig{}, address)
	if other == nil || !errors.Is(err, syscall.EADDRINUSE) || !samePort(address, other.Addr().String()) {
		return socket, err
	}
	if shared, sharedErr := bindReusePort(ctx, address, other); sharedErr == nil {
		return shared, nil
	}
	return nil, err
}

// listen opens a socket. Accepted connections have TCP_NODELAY and Go's default keepalive: after 15 s, every 15 s, nine times.
func listen(ctx context.Context, lc net.ListenConfig, address string) (*net.TCPListener, error) {
	if keepAliveInherited {
		lc.KeepAlive = -1
	}
	// Go enables multipath TCP by default. Clients of proxies do not use it, and it makes each accept 2 % slower.
	lc.SetMultipathTCP(false)
	socket, err := lc.Listen(ctx, network(address), address)
	if err != nil {
		return nil, err
	}
	tcp, ok := socket.(*net.TCPListener)
	if !ok {
		socket.Close()
		return nil, fmt.Errorf("%T is not a TCP listener", socket)
	}
	if err := setKeepAlive(tcp); err != nil {
		tcp.Close()
		return nil, err
	}
	return tcp, nil
}

// network returns "tcp4" for IPv4 addresses. With "tcp", Go would listen on all IPv6 addresses as well for 0.0.0.0.
func network(address string) string {
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		return "tcp"
	}
	if ip, err := netip.ParseAddr(host); err == nil && ip.Is4() {
		return "tcp4"
	}
	return "tcp"
}

func samePort(a, b string) bool {
	_, portA, errA := net.SplitHostPort(a)
	_, portB, errB := net.SplitHostPort(b)
	return errA == nil && errB == nil && portA == portB
}

// Address returns the bound host:port.
func (l *Listener) Address() string { return l.socket.TCP().Addr().String() }

// Socket returns the socket, so that another process can accept connections from it too. The caller must not close it.
func (l *Listener) Socket() *net.TCPListener { return l.socket.TCP() }

// Connections returns the number of open connections, including those in a TLS handshake, but without those that were handed
// over.
func (l *Listener) Connections() int { return int(l.openConns.Load()) }

// LastClient returns when a client last opened or closed a connection, or the zero Time.
func (l *Listener) LastClient() time.Time {
	if at := l.lastClient.Load(); at != 0 {
		return time.Unix(0, at)
	}
	return time.Time{}
}

// GoAway asks clients to move to other connections: HTTP/2 clients immediately. For HTTP/1 clients, Options.CloseAfterResponse
// must return true from now on. GoAway does not wait, and new connections are still accepted.
func (l *Listener) GoAway() { l.server.GoAway() }

// Start accepts connections until Drain, after Options.Hold.
func (l *Listener) Start() {
	l.limit.add(l.server)
	l.accepts.Go(l.accept)
}

// Close closes a listener that was not started.
func (l *Listener) Close() error {
	if err := l.socket.Close(); err != nil {
		return fmt.Errorf("close listener on %s: %w", l.Address(), err)
	}
	return nil
}
