package upstream

import (
	"context"
	"errors"
	"fmt"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// ErrClosed is returned by Acquire after Registry.Close.
var ErrClosed = errors.New("the registry of backends is closed")

// Options of a Registry. The zero value works.
type Options struct {
	// Nil: no logging.
	Logger *slog.Logger
	// Added is called when a backend is acquired for the first time, before Acquire returns. Removed is called when it is
	// released for the last time, when no pool contains it any more. Health checks use these hooks. No lock is held. Nil: not
	// called.
	Added, Removed func(*Backend)
	// Called after the state or reason of a verdict has changed and the pools have been updated, on the goroutine that called
	// SetVerdict. No lock is held. Nil: not called.
	Changed func(*Backend)
	// Called with a *DialError when Open has failed and the cause is not local, on the goroutine that called Open. No lock is
	// held. Nil: not called.
	Failed func(*Backend, error)
	// Called after a successful request to an unhealthy backend of a pool that fails open, about once a second for each backend.
	// No lock is held. Nil: not called.
	Served func(*Backend)
	// Limits name lookup, connect and TLS handshake together, unless the caller's context has a deadline. 0: 5 s.
	ConnectTimeout time.Duration
	// The idle timeout of connections for which Keep is given none. They are closed up to a second early, or up to a quarter of
	// the timeout if that is shorter. 0: 60 s.
	IdleTimeout time.Duration
	// The maximum number of idle connections for each backend. 0: 4096. There are only as many as were in use at a time, and MaxConns is
	// kept by closing them.
	MaxIdleConns int
	// The limit for connections from Open, including idle ones, of all backends together. One of several backends gets 8/9 of them at
	// most. At the limit, Open closes idle connections, and waits up to the connect timeout if there are none. 0: no limit.
	// Connections from DialService and Backend.Dial count too, beyond a reserve of their own.
	MaxConns int
	// Called at the limit, at most once a second, to close idle connections from DialService. No lock is held. Nil: not called.
	CloseIdleServices func()
	// Looks up host names in the background. Nil: Go's own resolver with the system's name servers and hosts file.
	Resolver Resolver
	lenient  Resolver // used if Resolver keeps failing; nil: none
	// Returns a random number in [0, n); n is above 0. It spreads lookups over time and connections over addresses. Called
	// concurrently. Nil: math/rand/v2.
	Random func(n int64) int64
	// Opens the connection below TLS. network is "tcp", and address host:port with an IP address, or "unix" and a path. It must
	// respect ctx. DialService also passes host names. Nil: a net.Dialer does.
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
		o.Resolver, o.lenient = systemResolver(true), systemResolver(false)
	}
	if o.Random == nil {
		o.Random = rand.Int64N
	}
	if o.DialContext == nil {
		o.DialContext = (&net.Dialer{}).DialContext
	}
	return o
}

// Registry holds all backends that any generation uses. Its methods may be called concurrently.
type Registry struct {
	options Options
	lookups chan struct{} // holds a value for each running lookup
	sweeper *sweeper
	serving atomic.Bool
	open    atomic.Int64 // connections from Open, including those that are being opened
	several atomic.Bool  // there is more than one backend; written with mu held

	reserved atomic.Int64 // connections of services and probes that are in the reserve, and not in open
	probes   service

	nextLook, nextServiceLook atomic.Int64 // when makeRoom may look for idle connections again, by the sweeper's clock

	// mu guards the fields below and the refs of every backend. No other lock is taken and no hook called under it.
	mu          sync.Mutex
	backends    map[identity]*Backend
	services    map[string]*service // by address
	tlsSettings map[digest]*tlsTemplate
	drained     map[string]Drain // by address; see SetDrained
	closed      bool
}

// identity is a Spec in comparable form.
type identity struct {
	address    string
	tls, check digest
	http2      resourcev1.Http2
}

// NewRegistry returns an empty registry. The caller closes it.
func NewRegistry(o Options) *Registry {
	o = o.withDefaults()
	return &Registry{
		options:     o,
		lookups:     make(chan struct{}, maxLookups),
		sweeper:     newSweeper(o.IdleTimeout),
		backends:    make(map[identity]*Backend),
		services:    make(map[string]*service),
		tlsSettings: make(map[digest]*tlsTemplate),
	}
}

// appendBackends appends all backends to the slice.
func (r *Registry) appendBackends(to []*Backend) []*Backend {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, b := range r.backends {
		to = append(to, b)
	}
	return to
}

// Acquire returns the backend described by s and takes a reference, which Release gives back. Equal specs return the same
// backend, for all generations. Acquire does not block and does not resolve the host name. The messages in s are kept and must
// not be changed. The error is a *SpecError or ErrClosed.
func (r *Registry) Acquire(s Spec) (*Backend, error) {
	s.Host = canonicalHost(s.Host)
	id := identity{tls: digestOf(s.TLS), check: digestOf(s.Check), http2: s.HTTP2}
	switch {
	case s.Socket != "":
		s.Host, s.Port = "localhost", 0 // for Host and TLS
		id.address = "unix:" + s.Socket
	case s.Host == "":
		return nil, &SpecError{Field: "host", Reason: "is empty"}
	case s.Port == 0 || s.Port > 65535:
		return nil, &SpecError{Field: "port", Reason: fmt.Sprintf("is %d, and must be from 1 to 65535", s.Port)}
	default:
		id.address = net.JoinHostPort(s.Host, strconv.FormatUint(uint64(s.Port), 10))
	}
	b, fresh, err := r.findOrAdd(id, s)
	if err != nil {
		return nil, err
	}
	if fresh {
		r.options.Logger.Debug("backend added", "backend", b.address)
		r.options.Added(b)
	}
	return b, nil
}

// StartServing marks the start of traffic. Backends acquired later get a slow start. Those acquired before start together, so
// there is nothing to protect them from.
func (r *Registry) StartServing() { r.serving.Store(true) }

// findOrAdd returns the backend and counts the reference.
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
	b = newBackend(r, id, s)
	if s.TLS != nil {
		m, err := r.acquireTLS(id.tls, s)
		if err != nil {
			return nil, false, err
		}
		b.tls = m.configFor(s.Host)
	}
	if r.serving.Load() {
		now := time.Now()
		b.began.Store(&now)
	}
	b.setDrain(r.drained)
	b.refs = 1
	r.backends[id] = b
	r.several.Store(len(r.backends) > 1)
	r.sweeper.start(r.appendBackends)
	if b.name != nil {
		b.name.start()
	}
	return b, true, nil
}

// acquireTLS returns the parsed TLS settings. The caller holds mu. Parsing under the lock is acceptable: it happens once for each
// content while a generation is built, and requests do not take this lock.
func (r *Registry) acquireTLS(d digest, s Spec) (*tlsTemplate, error) {
	m, ok := r.tlsSettings[d]
	if !ok {
		config, err := parseTLS(s.TLS)
		if err != nil {
			return nil, err
		}
		m = &tlsTemplate{config: config}
		r.tlsSettings[d] = m
	}
	m.refs++
	return m, nil
}

// release gives back one reference to b.
func (r *Registry) release(b *Backend) {
	r.mu.Lock()
	if r.backends[b.id] != b {
		r.mu.Unlock()
		return // released too often, or after Close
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

// remove is called with mu held.
func (r *Registry) remove(b *Backend) {
	delete(r.backends, b.id)
	r.several.Store(len(r.backends) > 1)
	if m, ok := r.tlsSettings[b.id.tls]; ok {
		if m.refs--; m.refs == 0 {
			delete(r.tlsSettings, b.id.tls)
		}
	}
}

// shutDown calls Options.Removed, stops name lookups and closes idle connections. Running requests continue.
func (r *Registry) shutDown(b *Backend) {
	r.options.Removed(b)
	if b.name != nil {
		b.name.stop()
	}
	b.conns.end()
	b.shared.end()
	r.options.Logger.Debug("backend removed", "backend", b.address)
}

// Close removes all remaining backends and waits for the registry's goroutines. After that, Release does nothing and Acquire
// fails.
func (r *Registry) Close() {
	r.mu.Lock()
	r.closed = true
	held := make([]*Backend, 0, len(r.backends))
	for _, b := range r.backends {
		held = append(held, b)
		r.remove(b)
	}
	r.mu.Unlock()
	for _, b := range held {
		r.shutDown(b)
		b.shared.close()
	}
	r.sweeper.stop()
}

// canonicalHost returns one spelling for all equivalent ones, so that a backend is found again after the document was edited.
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
