// Package tcp forwards the connections of TCP routes. It picks a route by port or TLS server name, optionally
// terminates TLS, and connects to an endpoint. Package listener accepts the connections, package upstream decides
// which endpoints are healthy, and package tunnel copies the data.
package tcp

import (
	"crypto/tls"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/filter/ip"
	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/telemetry/meter"
	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/upstream/selection"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Route is a compiled TCP route.
type Route struct {
	name, key      string
	listener       string
	sni            []string
	pool           *upstream.Pool
	policy         selection.Policy
	addresses      *ip.Filter  // nil admits all clients
	tls            *tls.Config // nil unless the route terminates TLS
	timeouts       model.TCPTimeouts
	closeUnhealthy bool
	rejectPercent  float64
	stats          *stats
}

// stats holds the counters that a route shares with its earlier revisions, whose connections may still be open.
type stats struct {
	name   string
	open   atomic.Int64
	once   sync.Once
	counts *meter.Route
}

func (s *stats) meter(set *meter.Set) *meter.Route {
	s.once.Do(func() { s.counts = set.Route(s.name) })
	return s.counts
}

// NewRoute compiles a TCP route. The pool's backends must have Spec.TCP set. The addresses filter may be nil,
// and config is required only if the route terminates TLS. The before argument is the route's previous revision,
// or nil.
func NewRoute(
	name string, r *resourcev1.Route, pool *upstream.Pool, addresses *ip.Filter, config *tls.Config, before *Route,
) *Route {
	compiled := &Route{
		name: name, key: model.TCPKey(name), listener: r.GetListeners()[0], sni: r.GetTcp().GetSni(),
		pool: pool, policy: selection.New(nil, pool), addresses: addresses, tls: config,
		timeouts: model.TCPTimeoutsOf(r.GetTcp()), closeUnhealthy: r.GetTcp().GetCloseUnhealthy(), stats: &stats{name: name},
		rejectPercent: r.GetTcp().GetRejectPercent(),
	}
	if before != nil {
		compiled.stats = before.stats
	}
	return compiled
}

// Name returns the route's name.
func (r *Route) Name() string { return r.name }

// Connections returns the number of open connections.
func (r *Route) Connections() int { return int(r.stats.open.Load()) }

// TerminatesTLS reports whether the route terminates the client's TLS.
func (r *Route) TerminatesTLS() bool { return r.tls != nil }

// HasEndpoint reports whether any endpoint can accept a connection.
func (r *Route) HasEndpoint() bool { return r.pool.HasEligible() }

// ClosesUnhealthy reports whether the route's on_unhealthy setting is "close".
func (r *Route) ClosesUnhealthy() bool { return r.closeUnhealthy }

// member returns the route's backend with the given configured address, or nil.
func (r *Route) member(address string) *upstream.Backend {
	members := r.pool.Members()
	if i := slices.IndexFunc(members, func(m upstream.Member) bool { return m.Backend.Address() == address }); i >= 0 {
		return members[i].Backend
	}
	return nil
}

// MayStayOpen reports whether a connection opened by any revision of the route may stay open.
func (r *Route) MayStayOpen(owner proxy.TunnelOwner) bool {
	b := owner.Backend
	if b == nil {
		return false
	}
	member := r.member(b.Address())
	return member != nil && r.pool.KeepsTunnel(member, b.Endpoint()) && !r.MustClose(owner)
}

// MustClose reports whether a connection must be closed because on_unhealthy is "close" and its endpoint is
// unhealthy according to its source or this revision's health check. An endpoint that is no longer listed
// counts as unhealthy, since its failure would go undetected, unless a service replacement is draining it.
func (r *Route) MustClose(owner proxy.TunnelOwner) bool {
	if !r.closeUnhealthy || owner.Backend == nil {
		return false
	}
	b := r.member(owner.Backend.Address())
	if b != nil && len(b.Endpoints()) > 0 {
		isDraining := b.HasDrainTime()
		if b = b.EndpointAt(owner.Backend.Endpoint()); b == nil {
			return !isDraining
		}
	}
	return b == nil || b.IsUnready() || b.Verdict().State == upstream.Unhealthy
}

// firstVerdictTime is how long after an endpoint's creation clients wait for its first health check. Without
// this wait, clients would be rejected just after a restart or a change to the health check.
const firstVerdictTime = time.Second

// awaitsVerdict reports whether the first DNS lookup or health check of a new backend or endpoint is still
// running.
func (r *Route) awaitsVerdict() bool {
	pending := func(b *upstream.Backend) bool {
		v := b.Verdict() // a healthy backend may not be eligible in the pool yet
		return !b.IsUnready() && v.State != upstream.Unhealthy && time.Since(v.Since) < firstVerdictTime
	}
	return slices.ContainsFunc(r.pool.Members(), func(m upstream.Member) bool {
		if endpoints := m.Backend.Endpoints(); len(endpoints) > 0 {
			return slices.ContainsFunc(endpoints, pending)
		}
		return pending(m.Backend)
	})
}

// Table holds the TCP routes of one listener. It is immutable once connections use it.
type Table struct {
	// ServesHTTP is set if connections that match no TCP route are served as HTTP. Otherwise they are closed.
	ServesHTTP bool

	bySNI    map[string]*Route
	fallback *Route // the route without sni, or nil
}

// Add adds a route.
func (t *Table) Add(r *Route) {
	if len(r.sni) == 0 {
		t.fallback = r
	} else if t.bySNI == nil {
		t.bySNI = make(map[string]*Route)
	}
	for _, name := range r.sni {
		t.bySNI[name] = r
	}
}

// Find returns the route for a lower-case server name, or nil, and the sni pattern that matched. serverName is
// empty if the client sent none.
func (t *Table) Find(serverName string) (r *Route, pattern string) {
	if serverName != "" {
		for pattern := range model.HostPatterns(serverName) {
			if r := t.bySNI[pattern]; r != nil {
				return r, pattern
			}
		}
	}
	return t.fallback, ""
}

// Claims reports whether a route handles the TLS connections for host.
func (t *Table) Claims(host []byte) bool {
	if t.fallback != nil || t.bySNI[string(host)] != nil {
		return true
	}
	var room [256]byte                                           // keeps the request path free of allocations
	for i := max(0, len(host)-len(room)+1); i < len(host); i++ { // longer suffixes cannot match a pattern
		if host[i] == '.' && t.bySNI[string(append(append(room[:0], '*'), host[i:]...))] != nil {
			return true
		}
	}
	return false
}
