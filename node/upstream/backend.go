package upstream

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/node/telemetry/meter"
	"github.com/pyserve/pyserve/node/upstream/balance"
	"github.com/pyserve/pyserve/node/wire/socket"
)

// Backend is an upstream server with its health verdict, counters and connections. It is safe for concurrent
// use. Backends are compared by pointer.
type Backend struct {
	registry  *Registry
	id        identity
	spec      Spec
	address   string
	authority string
	tls       *tls.Config // nil without TLS
	name      *hostname   // nil for an IP address or Unix socket

	refs int // guarded by Registry.mu

	conns  conns
	shared sharedConns
	open   atomic.Int64 // this backend's share of Registry.open

	awaiting chan struct{} // semaphore for Registry.await

	requests, failures, connectFailures atomic.Uint64
	// Attempts counts completed attempts. The caller updates it, since only the caller sees the response.
	Attempts meter.Attempts

	verdict    atomic.Pointer[Verdict]
	drain      atomic.Pointer[Drain] // nil unless drained; written with Registry.mu held
	avoided    atomic.Bool
	lastServed atomic.Int64 // last Options.Served call, on the registry's clock
	responses  responses
	latency    balance.Latency
	began      atomic.Pointer[time.Time] // when slow start began, or nil

	// mu guards pools. It also ensures that verdict and avoided change atomically with the snapshot of pools
	// to rebuild. No pool lock is acquired while it is held.
	mu    sync.Mutex
	pools map[*Pool]struct{}
}

func newBackend(r *Registry, id identity, s Spec) *Backend {
	b := &Backend{
		registry: r, id: id, spec: s, address: id.address,
		pools: make(map[*Pool]struct{}), awaiting: make(chan struct{}, 1),
	}
	defaultPort := ":80"
	if s.TLS != nil {
		defaultPort = ":443"
	}
	b.authority = strings.TrimSuffix(b.address, defaultPort)
	if s.Socket != "" {
		b.authority = s.Host
	}
	b.conns.capacity, b.conns.clock = r.options.MaxIdleConns, r.sweeper
	b.verdict.Store(&Verdict{Since: time.Now()})
	if _, err := netip.ParseAddr(s.Host); err != nil && s.Socket == "" {
		b.name = &hostname{
			host: s.Host, port: strconv.FormatUint(uint64(s.Port), 10),
			resolver: r.options.Resolver, lenient: r.options.lenient, slots: r.lookups,
			random: r.options.Random, logger: r.options.Logger.With("backend", b.address), changed: b.conns.renew,
		}
	}
	return b
}

// Release drops one reference. The last release removes the backend from the registry, stops its DNS lookups
// and closes its idle connections. In-flight requests continue.
func (b *Backend) Release() { b.registry.release(b) }

// Address returns host:port, with IPv6 addresses in brackets, or "unix:" followed by the socket path.
func (b *Backend) Address() string { return b.address }

// Authority returns the Host header value: host:port, omitting the scheme's default port (RFC 9110 section
// 4.2.3). It is "localhost" for a Unix socket.
func (b *Backend) Authority() string { return b.authority }

// Spec returns the backend's Spec, with the host canonicalized.
func (b *Backend) Spec() Spec { return b.spec }

// Counters returns the backend's counters. The snapshot is not atomic.
func (b *Backend) Counters() Counters {
	c := Counters{Failures: b.failures.Load(), Requests: b.requests.Load(), ConnectFailures: b.connectFailures.Load()}
	b.conns.count(&c)
	c.Idle += b.shared.idle()
	return c
}

// InFlight returns the number of in-flight requests and open tunnels, including those still dialing. It is
// lock-free.
func (b *Backend) InFlight() int { return int(b.conns.busy.Load()) }

// CountRequest counts a request that is about to be sent over a connection from Open or Take.
func (b *Backend) CountRequest() { b.requests.Add(1) }

// CountFailure counts a request, already counted by CountRequest, that got no response. Callers exclude
// requests canceled by the client.
func (b *Backend) CountFailure() { b.failures.Add(1) }

// Verdict returns the current verdict, initially Unknown.
func (b *Backend) Verdict() Verdict { return *b.verdict.Load() }

// acceptsTraffic reports whether the verdict allows requests.
func (b *Backend) acceptsTraffic() bool { return b.verdict.Load().State != Unhealthy }

// SetVerdict replaces the verdict, updates the backend's pools, and calls Options.Changed if the state or
// reason changed. The caller preserves Since if only the reason changes.
func (b *Backend) SetVerdict(v Verdict) {
	b.mu.Lock()
	old := b.verdict.Swap(&v)
	var concerned []*Pool
	if (old.State != Unhealthy) != (v.State != Unhealthy) {
		concerned = b.memberPools()
	}
	if old.State == Unhealthy && v.State != Unhealthy && !b.usedByFailOpenPool() {
		now := time.Now()
		b.began.Store(&now)
	}
	b.mu.Unlock()
	for _, p := range concerned {
		p.rebuild()
	}
	if old.State != v.State || old.Reason != v.Reason {
		b.registry.options.Changed(b)
	}
}

func (b *Backend) join(p *Pool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.pools[p] = struct{}{}
}

func (b *Backend) leave(p *Pool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.pools, p)
}

// Dial opens a connection for a probe, including any TLS handshake and certificate verification. The caller
// closes it. A deadline on ctx overrides Options.ConnectTimeout. Errors are of type *DialError.
//
// Dial does not resolve host names. It tries the addresses from the last lookup in rotating order, and waits
// only for the first lookup.
func (b *Backend) Dial(ctx context.Context) (net.Conn, error) {
	return b.dialProbe(func() (net.Conn, error) { return b.dial(ctx, b.tls) })
}

// DialHTTP2 is like Dial but offers only "h2" in ALPN. It does not check the negotiated protocol, since a
// server without ALPN may still speak HTTP/2.
func (b *Backend) DialHTTP2(ctx context.Context) (net.Conn, error) {
	return b.dialProbe(func() (net.Conn, error) { return b.dial(ctx, offerHTTP2.in(b.tls)) })
}

// dialAs dials with a different TLS server name. If the handshake fails, it retries with the configured name:
// clients choose the name and must not be able to make a backend look broken.
func (b *Backend) dialAs(ctx context.Context, as Identity) (net.Conn, error) {
	own := as.offer.in(b.tls)
	if b.tls == nil || len(as.Name) == 0 {
		return b.dial(ctx, own)
	}
	conn, err := b.dial(ctx, as.offer.in(tlsConfigAs(b.tls, as)))
	if failed, ok := errors.AsType[*DialError](err); ok && failed.handshake && ctx.Err() == nil {
		return b.dial(ctx, own)
	}
	return conn, err
}

// dial opens a connection, with TLS unless config is nil.
func (b *Backend) dial(ctx context.Context, config *tls.Config) (net.Conn, error) {
	if _, given := ctx.Deadline(); !given {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, b.registry.options.ConnectTimeout)
		defer cancel()
	}
	conn, err := b.connect(ctx)
	if err != nil {
		return nil, &DialError{Address: b.address, Err: err}
	}
	if tcp, ok := conn.(*net.TCPConn); ok {
		conn = socket.New(tcp)
	}
	if config == nil {
		return conn, nil
	}
	secured := tls.Client(conn, config)
	if err := secured.HandshakeContext(ctx); err != nil {
		conn.Close()
		return nil, &DialError{Address: b.address, Err: err, handshake: true}
	}
	return secured, nil
}

// connect opens the underlying TCP or Unix connection.
func (b *Backend) connect(ctx context.Context) (net.Conn, error) {
	dial := b.registry.options.DialContext
	switch {
	case b.spec.Socket != "":
		return dial(ctx, "unix", b.spec.Socket)
	case b.name == nil:
		return dial(ctx, "tcp", b.address)
	}
	addresses, err := b.name.addresses(ctx)
	if err != nil {
		return nil, err
	}
	return dialAny(ctx, dial, addresses, b.name.turn.Add(1))
}
