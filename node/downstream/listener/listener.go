// Package listener accepts client connections. It handles listening sockets, TLS handshakes, PROXY protocol
// headers, the connection limit and draining, and leaves HTTP to a [ConnServer].
//
// Each connection has one goroutine, which also runs the TLS handshake. An idle connection can be parked,
// releasing its goroutine until data arrives. The Listener tracks connections until they are closed or
// upgraded.
//
// After [Bind], call either Start and Drain, or Close if the socket is not needed. The kernel queues
// connections until Start.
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

	"github.com/pyserve/pyserve/node/wire/batch"
	"github.com/pyserve/pyserve/node/wire/socket"
)

const defaultHandshakeTimeout = 10 * time.Second

// ConnServer serves HTTP on connections. Each Listener needs a dedicated ConnServer, because
// DisableKeepAlives and Drain affect all of its connections.
type ConnServer interface {
	// Serve serves HTTP/1 on conn until it is closed or upgraded, and is responsible for closing it. tcp is
	// the underlying connection, or conn itself without TLS. client is the address from a trusted proxy's
	// PROXY protocol header, and is invalid if there was none. Serve runs on the connection's goroutine and
	// may be called after DisableKeepAlives.
	//
	// Serve calls mustClose before each response, and closes the connection after the response if it returns
	// true: when TLS was enabled or disabled, clients should move elsewhere, or other connections are waiting
	// for capacity.
	//
	// To park an idle connection, Serve returns a non-nil resume and leaves the socket open. The Listener
	// calls resume when tcp becomes readable, including through CloseRead, or immediately if parking is
	// unsupported. resume continues serving and reports whether to park again.
	Serve(conn net.Conn, tcp *socket.Conn, client netip.Addr, mustClose func() bool) (resume func() (idle bool))
	// ServeHTTP2 is like Serve, for a connection that negotiated HTTP/2. It never parks the connection.
	ServeHTTP2(conn *tls.Conn, client netip.Addr, mustClose func() bool)
	// GoAway sends GOAWAY on the current HTTP/2 connections. It does not wait.
	GoAway()
	// CloseIdle closes up to n idle connections, longest idle first, using GOAWAY for HTTP/2. It returns the
	// number closed, without waiting.
	CloseIdle(n int) int
	// DisableKeepAlives makes every subsequent response close its connection, including on new connections.
	// It does not wait.
	DisableKeepAlives()
	// Drain calls DisableKeepAlives and waits for all connections to close, closing idle ones after one
	// second. Once ctx is done, it closes all remaining and future connections, and returns ctx's error if it
	// interrupted any. It is called again if connections arrive as it returns.
	Drain(ctx context.Context) error
}

// Options configures a Listener.
type Options struct {
	// ConnServer is required.
	ConnServer ConnServer
	// TLS returns the TLS config for a new connection, or nil for plain HTTP. If TLS is nil, all connections
	// are plain. It is called concurrently. The config should offer "h2" and "http/1.1" in NextProtos, and
	// its ServerName must identify the client authentication settings. If it changes, existing connections
	// close after their next response, so that no client bypasses the new settings.
	TLS func() *tls.Config
	// CloseAfterResponse, if non-nil, is called before each response, possibly from several goroutines at once.
	// If it returns true, the connection closes after the response, so that a load balancer can send the client
	// elsewhere.
	CloseAfterResponse func() bool
	// TrustedProxies, if non-nil, identifies the peers that must send a PROXY protocol header before any
	// other data, including TLS. Other clients are served without a header.
	TrustedProxies *TrustedProxies
	// Forwarder, if non-nil, is called concurrently for each connection. If it returns a non-nil Forwarder, that
	// Forwarder may take over the connection before any TLS or HTTP processing.
	Forwarder func() Forwarder
	// Batcher, if non-nil, batches the writes to clients.
	Batcher *batch.Batcher
	// Logger is optional.
	Logger *slog.Logger
	// HandshakeFailed, if non-nil, is called concurrently for each failed TLS handshake.
	HandshakeFailed func(tls.ConnectionState, error)
	// HandshakeTimeout is the timeout for the TLS handshake and, separately, for the PROXY protocol header.
	// Zero means 10 s.
	HandshakeTimeout time.Duration
	// Limit is shared with the process's other listeners. If nil, a private limit is used.
	Limit *Limit
	// Socket, if non-nil, is a bound socket inherited from another process. Bind takes ownership of it
	// instead of opening a new one.
	Socket *net.TCPListener
	// Hold, if non-nil, delays the first accept until it is closed.
	Hold <-chan struct{}
	// SharePortWith, if non-nil, is a socket in this process that may hold the same port on another address,
	// such as "127.0.0.1:80" when binding "0.0.0.0:80", which would otherwise conflict. Close it once the new
	// listener is in use.
	SharePortWith *net.TCPListener
	// FreeBind allows an address that no interface has yet, on Linux. Connections arrive once it is assigned.
	FreeBind bool

	shards int // set by tests; zero means defaultShards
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
	if o.shards == 0 {
		o.shards = defaultShards()
	}
	return o
}

// Listener accepts connections on one address.
type Listener struct {
	socket           *socket.Listener
	acceptEach       func(func(socket.Accepted) bool) error // socket.AcceptEach; replaced in tests
	server           ConnServer
	tls              func() *tls.Config
	forwarder        func() Forwarder // may be nil
	batcher          *batch.Batcher   // may be nil
	logger           *slog.Logger
	handshakeTimeout time.Duration
	countFailure     func(tls.ConnectionState, error) // may be nil

	// mustClosePlain is the mustClose function for non-TLS connections, created once to avoid an allocation per
	// connection.
	mustClosePlain func() bool
	closeAfterNext func() bool // Options.CloseAfterResponse

	accepts           sync.WaitGroup
	extraAcceptors    atomic.Int32   // goroutines in accepts besides the accept loop
	conns             sync.WaitGroup // open connections, excluding upgraded ones
	openConns         atomic.Int64   // number of connections in conns
	pendingHandshakes pendingHandshakes
	proxies           *TrustedProxies // may be nil
	hold              <-chan struct{}

	limit        *Limit
	limitLog     logLimiter // owned by the accept goroutine, as is nextIdleScan
	nextIdleScan time.Time  // earliest time of the next scan for idle connections

	headerLog sharedLogLimiter

	workers sync.WaitGroup // busy and idle workers
	shards  []shard

	lastClient atomic.Int64 // time of the last connection open or close in Unix nanoseconds, or 0

	drainOnce sync.Once
	draining  chan struct{} // closed when Drain starts
}

// Bind opens a socket on address (host:port). Connections are not accepted until Start. The error wraps the
// system error; see [Reason].
func Bind(ctx context.Context, address string, o Options) (*Listener, error) {
	if err := o.validate(); err != nil {
		return nil, fmt.Errorf("cannot listen on %s: %w", address, err)
	}
	tcp := o.Socket
	if tcp == nil {
		var err error
		if tcp, err = bind(ctx, address, o.SharePortWith, o.FreeBind); err != nil {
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
		acceptEach:       socket.AcceptEach,
		server:           o.ConnServer,
		tls:              o.TLS,
		forwarder:        o.Forwarder,
		closeAfterNext:   o.CloseAfterResponse,
		batcher:          o.Batcher,
		logger:           o.Logger,
		proxies:          o.TrustedProxies,
		hold:             o.Hold,
		headerLog:        sharedLogLimiter{logLimiter: logLimiter{every: logInterval}},
		handshakeTimeout: o.HandshakeTimeout,
		countFailure:     o.HandshakeFailed,
		limit:            o.Limit,
		limitLog:         logLimiter{every: logInterval},
		draining:         make(chan struct{}),
	}
	l.mustClosePlain = func() bool { return o.TLS() != nil || o.CloseAfterResponse() || l.limit.isWaiting() }
	l.createShards(o.shards)
	return l
}

// bind listens on address. If the bind conflicts with the socket other on the same port, it retries with
// SO_REUSEPORT.
func bind(ctx context.Context, address string, other *net.TCPListener, free bool) (*net.TCPListener, error) {
	socket, err := listen(ctx, listenConfig(free), address)
	if other == nil || !errors.Is(err, syscall.EADDRINUSE) || !samePort(address, other.Addr().String()) {
		return socket, err
	}
	if shared, sharedErr := bindReusePort(ctx, address, other); sharedErr == nil {
		return shared, nil
	}
	return nil, err
}

func listenConfig(free bool) net.ListenConfig {
	if free {
		return net.ListenConfig{Control: freeBind}
	}
	return net.ListenConfig{}
}

// IsAddressMissing reports whether the host of address is an IP address that no interface has.
func IsAddressMissing(address string) bool {
	at, err := netip.ParseAddrPort(address)
	if err != nil {
		return false
	}
	probe, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(at.Addr(), 0)))
	if err == nil {
		probe.Close()
	}
	return errors.Is(err, syscall.EADDRNOTAVAIL)
}

// listen opens a socket. Accepted connections use TCP_NODELAY and Go's default keepalive settings: nine
// probes at 15 s intervals after 15 s of idle time.
func listen(ctx context.Context, lc net.ListenConfig, address string) (*net.TCPListener, error) {
	if keepAliveInherited {
		lc.KeepAlive = -1
	}
	// Go enables Multipath TCP by default. Proxy clients do not use it, and it makes accept 2% slower.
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

// Socket returns the listening socket, for sharing with another process. The caller must not close it.
func (l *Listener) Socket() *net.TCPListener { return l.socket.TCP() }

// Connections returns the number of open connections, including those in a TLS handshake but excluding
// upgraded ones.
func (l *Listener) Connections() int { return int(l.openConns.Load()) }

// LastClient returns when a client last opened or closed a connection, or the zero Time.
func (l *Listener) LastClient() time.Time {
	if at := l.lastClient.Load(); at != 0 {
		return time.Unix(0, at)
	}
	return time.Time{}
}

// GoAway asks HTTP/2 clients to move to new connections. To move HTTP/1 clients, make
// Options.CloseAfterResponse return true. GoAway does not wait, and new connections are still accepted.
func (l *Listener) GoAway() { l.server.GoAway() }

// Start accepts connections in the background until Drain. It first waits for Options.Hold to be closed.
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
