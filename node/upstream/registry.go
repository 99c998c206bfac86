package upstream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/node/upstream/dns"
	"github.com/pyserve/pyserve/node/wire/batch"
	"github.com/pyserve/pyserve/node/wire/http2"
	"github.com/pyserve/pyserve/node/wire/socket"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// ErrClosed is returned by Acquire after Registry.Close.
var ErrClosed = errors.New("backend registry is closed")

// Options configure a Registry. The zero value is valid. All hooks are optional and must not call Acquire,
// Release, SetEndpoints or Counters.
type Options struct {
	// Logger is optional.
	Logger *slog.Logger
	// Added is called on a backend's first Acquire, and Removed on its last Release, when no pool contains the
	// backend. Health checks use these hooks. If a backend has endpoints, the hooks are called with each
	// endpoint instead. For a host name backend that has no endpoints, they are called with the backend itself.
	Added, Removed func(*Backend)
	// Changed is called synchronously after a backend's health, drain or ejection state has changed and its
	// pools have been updated.
	Changed func(*Backend)
	// EndpointsChanged is called when endpoints, DNS answers or the number of in-flight requests on draining
	// endpoints change.
	EndpointsChanged func()
	// Draining is called about once a second while removed or terminating endpoints have requests or tunnels;
	// see Pool.KeepsTunnel. over is the duration passed to SetDrainTime, or zero if unset.
	Draining func(over time.Duration)
	// Failed is called synchronously with a *DialError when Open fails for a non-local reason.
	Failed func(*Backend, error)
	// Served is called after a successful request to an unhealthy backend in a fail-open pool, at most about
	// once a second per backend.
	Served func(*Backend)
	// ConnectTimeout covers name lookup, connect and TLS handshake, unless the context has a deadline. The
	// default is 5s.
	ConnectTimeout time.Duration
	// IdleTimeout is the idle connection timeout used when Keep is called without a timeout. Idle connections
	// may be closed early by up to a second or a quarter of the timeout, whichever is less. The default is 60s.
	IdleTimeout time.Duration
	// MaxIdleConns limits idle connections per backend. The default is 4096. They also count toward MaxConns.
	MaxIdleConns int
	// MaxConns limits the total connections from Open, including idle connections. If there are several
	// backends, each may use at most 8/9 of the limit. At the limit, Open closes idle connections or waits up to
	// the connect timeout. Connections from DialService and Backend.Dial count toward the limit once their
	// reserved slots are exhausted. Zero means no limit.
	MaxConns int
	// CloseIdleServices is called when MaxConns is reached, at most once a second, to close idle connections
	// opened by DialService.
	CloseIdleServices func()
	// Batcher, if non-nil, batches the writes to TCP connections.
	Batcher *batch.Batcher
	// Resolver resolves host names in the background. If nil, the pure Go resolver is used.
	Resolver dns.Resolver
	search   func(dns.Query) []string // nil with a custom Resolver
	// Random returns a number in [0, n), for n > 0, to jitter lookups. It is called
	// concurrently. If nil, math/rand/v2 is used.
	Random func(n int64) int64
	// DialContext opens the underlying connection: "tcp" with an IP address and port, or "unix" with a path.
	// DialService and discovered endpoints may also pass host names.
	// It must respect ctx. If nil, socket.Dial is used.
	DialContext func(ctx context.Context, network, address string) (net.Conn, error)
}

func (o Options) withDefaults() Options {
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	for _, hook := range []*func(*Backend){&o.Added, &o.Removed, &o.Changed, &o.Served} {
		if *hook == nil {
			*hook = func(*Backend) {}
		}
	}
	if o.Failed == nil {
		o.Failed = func(*Backend, error) {}
	}
	if o.EndpointsChanged == nil {
		o.EndpointsChanged = func() {}
	}
	if o.Draining == nil {
		o.Draining = func(time.Duration) {}
	}
	if o.CloseIdleServices == nil {
		o.CloseIdleServices = func() {}
	}
	if o.ConnectTimeout <= 0 {
		o.ConnectTimeout = 5 * time.Second
	}
	if o.IdleTimeout <= 0 {
		o.IdleTimeout = time.Minute
	}
	if o.MaxIdleConns <= 0 {
		o.MaxIdleConns = 4096
	}
	if o.Resolver == nil {
		o.Resolver, o.search = dns.System{}, dns.SearchList("/etc/resolv.conf")
	}
	if o.Random == nil {
		o.Random = rand.Int64N
	}
	if o.DialContext == nil {
		o.DialContext = socket.Dial
	}
	return o
}

// Registry holds the backends of all generations. It is safe for concurrent use.
type Registry struct {
	parallelConns int // see http2.ParallelConns

	options Options
	dns     dns.Options
	answers atomic.Uint64 // see AnswersVersion
	sweeper *sweeper
	serving atomic.Bool
	noLocal atomic.Bool  // see ForbidLocal
	open    atomic.Int64 // connections from Open, including pending dials
	several atomic.Bool  // there is more than one backend; written with mu held

	reserved atomic.Int64 // service and probe connections counted in the reserve instead of open
	probes   service

	closing    context.Context // canceled by Close
	beginClose context.CancelFunc
	abandoned  sync.WaitGroup // dials that no request waits for; added to with mu held

	nextScan, nextServiceScan atomic.Int64 // earliest next scans by makeRoom, on the sweeper's clock

	// mu guards the fields below and every backend's refs. It is a leaf lock and is not held while calling
	// hooks.
	mu          sync.Mutex
	backends    map[identity]*Backend
	named       int // number of backends with an endpointSet
	endpoints   map[*Backend]struct{}
	feeds       map[string]*feed // keyed by identity.address
	restored    map[string]*dns.Answer
	services    map[string]*service // keyed by address
	tlsSettings map[digest]*tlsTemplate
	drained     map[string]Drain // keyed by address; see SetDrained
	closed      bool
}

// identity is a Spec in comparable form.
type identity struct {
	tcp, noLocal  bool
	checkOnlyTLS  bool   // tls is the digest of Spec.CheckOnlyTLS
	address       string // the address or Discovery.Key
	tls, check    digest
	http2         resourcev1.Http2
	proxyProtocol resourcev1.ProxyProtocol
}

// NewRegistry returns an empty registry. The caller closes it.
func NewRegistry(o Options) *Registry {
	o = o.withDefaults()
	closing, beginClose := context.WithCancel(context.Background())
	r := &Registry{
		closing: closing, beginClose: beginClose,
		options: o, parallelConns: http2.ParallelConns(),
		dns: dns.Options{
			Resolver: o.Resolver, Search: o.search, Slots: make(chan struct{}, dns.MaxLookups),
			Random: o.Random,
		},
		endpoints:   make(map[*Backend]struct{}),
		feeds:       make(map[string]*feed),
		sweeper:     newSweeper(o.IdleTimeout),
		backends:    make(map[identity]*Backend),
		services:    make(map[string]*service),
		tlsSettings: make(map[digest]*tlsTemplate),
	}
	r.dns.Dial = r.dialShared
	return r
}

// appendBackends appends all backends and endpoints to the slice.
func (r *Registry) appendBackends(to []*Backend) []*Backend {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, b := range r.backends {
		to = append(to, b)
	}
	for b := range r.endpoints {
		to = append(to, b)
	}
	return to
}

// Acquire returns a reference to the backend described by s, which the caller must Release. Equal specs yield
// the same backend across generations. Acquire does not block or resolve names. It retains the messages in s,
// which must not be modified. The error is a *SpecError or ErrClosed.
func (r *Registry) Acquire(s Spec) (*Backend, error) { return r.AcquireSuccessor(s, nil) }

// AcquireSuccessor is like Acquire, for a backend that replaces previous, which may be nil. If they differ only
// in their health checks, a new backend and its endpoints start with the known health.
func (r *Registry) AcquireSuccessor(s Spec, previous *Backend) (*Backend, error) {
	s.Host = canonicalHost(s.Host)
	id := identity{tls: digestOf(s.TLS), check: digestOf(s.Check), http2: s.HTTP2, proxyProtocol: s.ProxyProtocol, tcp: s.TCP}
	id.noLocal = s.NoLocal
	if s.CheckOnlyTLS != nil {
		id.tls, id.checkOnlyTLS = digestOf(s.CheckOnlyTLS), true
	}
	switch {
	case s.Socket != "":
		s.Host, s.Port = "localhost", 0 // used for the Host header and TLS
		id.address = "unix:" + s.Socket
	case s.Discovery != nil:
		s.Host, s.Port = cmp.Or(serviceDomain(s.Discovery.SRV), s.Host), 0
		id.address = cmp.Or(s.Discovery.Key, s.Discovery.Address)
	case s.Host == "":
		return nil, &SpecError{Field: "host", Reason: "is empty"}
	case s.Port == 0 || s.Port > 65535:
		return nil, &SpecError{Field: "port", Reason: fmt.Sprintf("is %d, must be between 1 and 65535", s.Port)}
	default:
		id.address = net.JoinHostPort(s.Host, strconv.FormatUint(uint64(s.Port), 10))
	}
	b, fresh, err := r.findOrAdd(id, s)
	if err != nil {
		return nil, err
	}
	if fresh {
		r.options.Logger.Debug("backend added", "backend", b.address)
		from := predecessorOf(b, previous)
		if b.set != nil {
			b.set.feed.attach(b, from)
		} else {
			from.handOver(b)
			r.options.Added(b)
		}
	}
	return b, nil
}

// StartServing marks the start of traffic. Only backends acquired afterwards get a slow start, since the
// initial ones all start together.
func (r *Registry) StartServing() { r.serving.Store(true) }

// findOrAdd returns the backend with the given identity, creating it if needed, and increments its reference
// count. fresh reports whether the backend was created.
func (r *Registry) findOrAdd(id identity, s Spec) (b *Backend, fresh bool, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed {
		return nil, false, ErrClosed
	}
	if b, ok := r.backends[id]; ok {
		b.refs++
		return b, false, nil
	}
	b = new(Backend).init(r, id, s)
	if settings := cmp.Or(s.TLS, s.CheckOnlyTLS); settings != nil {
		m, err := r.acquireTLS(id.tls, settings)
		if err != nil {
			return nil, false, err
		}
		config := m.configFor(s.Host)
		if s.TCP {
			config.NextProtos = nil
		}
		b.setTLS(config)
	}
	b.beginSlowStart()
	b.setDrain(r.drained)
	b.refs = 1
	r.backends[id] = b
	if q := queryOf(s); q.Name != "" || s.Discovery != nil {
		b.set = &endpointSet{parent: b, feed: r.feedFor(id.address, q)}
		b.set.list.Store(noEndpoints)
		r.named++
	}
	r.countServers()
	r.sweeper.start(r.appendBackends)
	return b, true, nil
}

// queryOf returns the DNS query for a backend's endpoints, or the zero Query if the backend needs no DNS lookup.
func queryOf(s Spec) dns.Query {
	if s.Discovery != nil {
		return dns.Query{Name: s.Discovery.SRV}
	}
	if _, err := netip.ParseAddr(s.Host); err != nil && s.Port != 0 {
		return dns.Query{Name: s.Host, Port: uint16(s.Port)}
	}
	return dns.Query{}
}

// serviceDomain strips the service and protocol labels from an SRV name. The remaining domain identifies the
// server (RFC 9525); the SRV targets cannot, because they come from unauthenticated DNS.
func serviceDomain(name string) string {
	for range 2 {
		if _, rest, _ := strings.Cut(name, "."); strings.HasPrefix(name, "_") && rest != "" {
			name = rest
		}
	}
	return strings.TrimSuffix(name, ".")
}

// countServers records in r.several whether the registry has more than one backend or endpoint. The caller holds
// mu.
func (r *Registry) countServers() { r.several.Store(len(r.backends)-r.named+len(r.endpoints) > 1) }

// acquireTLS returns the parsed TLS settings. The caller holds mu. Parsing under the lock is acceptable, because
// each distinct TLS config is parsed only once and requests do not take this lock.
func (r *Registry) acquireTLS(d digest, settings *resourcev1.BackendTls) (*tlsTemplate, error) {
	m, ok := r.tlsSettings[d]
	if !ok {
		config, err := parseTLS(settings)
		if err != nil {
			return nil, err
		}
		m = &tlsTemplate{config: config}
		r.tlsSettings[d] = m
	}
	m.refs++
	return m, nil
}

// release drops one reference to b.
func (r *Registry) release(b *Backend) {
	r.mu.Lock()
	if r.backends[b.id] != b {
		r.mu.Unlock()
		return // already removed by Release or Close
	}
	b.refs--
	last := b.refs == 0
	if last {
		r.remove(b)
	}
	r.mu.Unlock()
	if last {
		r.shutDown(b)
	}
}

// remove unregisters b. The caller holds mu.
func (r *Registry) remove(b *Backend) {
	delete(r.backends, b.id)
	if b.set != nil {
		r.named--
	}
	r.countServers()
	if m, ok := r.tlsSettings[b.id.tls]; ok {
		if m.refs--; m.refs == 0 {
			delete(r.tlsSettings, b.id.tls)
		}
	}
}

// shutDown calls Options.Removed, stops b's endpoint lookups and closes its idle connections. In-flight requests
// continue.
func (r *Registry) shutDown(b *Backend) {
	if b.set != nil {
		b.set.feed.detach(b)
	} else {
		r.options.Removed(b)
	}
	b.conns.end()
	b.shared.end()
	r.options.Logger.Debug("backend removed", "backend", b.address, "endpoint", b.Endpoint())
}

// Close removes all remaining backends and waits for the registry's goroutines. After that, Release does
// nothing and Acquire fails.
func (r *Registry) Close() {
	r.mu.Lock()
	r.closed = true
	held := make([]*Backend, 0, len(r.backends))
	for _, b := range r.backends {
		held = append(held, b)
		r.remove(b)
	}
	r.mu.Unlock()
	r.beginClose()
	r.abandoned.Wait()
	for _, b := range held {
		r.shutDown(b)
		b.shared.close()
		for _, e := range slices.Concat(b.Endpoints(), b.RemovedEndpoints()) {
			e.shared.close()
		}
	}
	r.mu.Lock()
	kept := slices.Collect(maps.Values(r.feeds)) // retained by SetEndpoints
	r.mu.Unlock()
	for _, f := range kept {
		f.later.stop()
	}
	r.sweeper.stop()
}

// canonicalHost normalizes host, so that equivalent spellings in the config map to the same backend.
func canonicalHost(host string) string {
	if inner, ok := strings.CutPrefix(host, "["); ok {
		host = strings.TrimSuffix(inner, "]")
	}
	ip, err := netip.ParseAddr(host)
	if err != nil {
		return strings.ToLower(host)
	}
	var room [64]byte
	if short := ip.AppendTo(room[:0]); string(short) != host {
		return string(short)
	}
	return host
}
