package node

import (
	"cmp"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/certificates"
	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/proxy/tcp"
	"github.com/pyserve/pyserve/node/route"
	"github.com/pyserve/pyserve/node/upstream"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Generation is a compiled bundle, made live by Apply. It is immutable except for its reference count.
type Generation struct {
	node    *Node
	release *fleetv1.Release
	bundle  *bundle.Bundle
	// services holds the listeners, main listener first.
	services []*service
	// tables holds the listeners' routing tables.
	tables map[routeSet]*route.Table[*proxy.Route]
	// pools and routes are in bundle order. Unchanged entries are shared with the previous generation.
	pools  []*pool
	routes []*proxy.Route
	// Routes with a rate limit, a circuit breaker and a mirror, respectively.
	rateLimited, withBreaker, mirrored []*proxy.Route
	withFiles                          []*proxy.Route // routes that serve files
	withLogin                          []*proxy.Route // routes with auth.oidc
	// tcp holds the TCP routes by name. Each also has a placeholder in routes.
	tcp             map[string]*tcp.Route
	closesUnhealthy bool // a TCP route has on_unhealthy: close
	// outlierPools holds the pools with outlier detection, by name. It may be nil.
	outlierPools map[string]*pool
	// certificates is in bundle order; the byName field indexes it. Unchanged entries are shared with the
	// previous generation.
	certificates []*certificates.Certificate
	byName       *certificates.Index
	timeouts     model.ClientTimeouts
	cacheBytes   uint64
	noLocal      bool    // server.local_backends is false
	tracer       *tracer // nil if tracing is disabled

	// refs counts one pin per in-flight request, plus one held by the node until the generation is replaced
	// or discarded.
	refs      atomic.Int64
	unpinFunc func() // g.unpin, bound once

	// byKey is built lazily by routeFor.
	byKeyOnce sync.Once
	byKey     map[string][]*proxy.Route
}

// clientTimeouts returns the client timeouts, or the defaults if g is nil.
func (g *Generation) clientTimeouts() model.ClientTimeouts {
	if g == nil {
		return model.ClientTimeoutsOf(nil)
	}
	return g.timeouts
}

// main returns the main listener, or nil if g is nil.
func (g *Generation) main() *service {
	if g == nil {
		return nil
	}
	return g.services[0]
}

// service returns the service for the named listener, or nil if there is none.
func (g *Generation) service(name string) *service {
	for _, s := range g.services {
		if s.name == name {
			return s
		}
	}
	return nil
}

// portAt returns the port with the given configured address, or nil. For an address with port number 0, the
// listener name must also match.
func (g *Generation) portAt(address, name string) *port {
	if g == nil {
		return nil
	}
	for _, s := range g.services {
		if samePort(address, name, s.port.address, s.name) {
			return s.port
		}
	}
	return nil
}

// samePort reports whether two listeners share a port. Each listener on port 0 gets its own ephemeral port.
func samePort(address, name, otherAddress, otherName string) bool {
	return address == otherAddress && (name == otherName || !strings.HasSuffix(address, ":0"))
}

// usesPort reports whether any of the generation's listeners uses p.
func (g *Generation) usesPort(p *port) bool { return g.onPort(p) != nil }

// onPort returns the listener on a port, or nil.
func (g *Generation) onPort(p *port) *service {
	if g != nil {
		for _, s := range g.services {
			if s.port == p {
				return s
			}
		}
	}
	return nil
}

// pin keeps the generation's backends alive until unpin is called. It returns false if they were already
// released.
func (g *Generation) pin() bool {
	for {
		refs := g.refs.Load()
		if refs == 0 {
			return false
		}
		if g.refs.CompareAndSwap(refs, refs+1) {
			return true
		}
	}
}

// unpin releases a pin. The last unpin releases the backends in a new goroutine, because releasing them waits
// for health probes and must not delay a request.
func (g *Generation) unpin() {
	if g.refs.Add(-1) > 0 {
		return
	}
	go func() {
		defer g.node.generations.Done()
		g.releasePools()
		g.node.forgetRoutes(g)
	}()
}

// discard releases a generation that was never live.
func (g *Generation) discard() {
	for _, s := range g.services {
		var err error
		if s.http3Bound {
			err = s.http3.Close()
		}
		if s.bound {
			err = errors.Join(err, s.port.Close())
		}
		if err != nil {
			g.node.logger.Warn("cannot close an unused listener", "error", err)
		}
	}
	g.unpin()
}

func (g *Generation) releasePools() {
	var pace bundle.Pace
	for _, p := range g.pools {
		pace.Step()
		p.release()
	}
	for _, r := range g.mirrored {
		r.Mirror().Release()
	}
}

// section returns the resources of a kind. It is empty if g is nil.
func (g *Generation) section(kind model.Kind) bundle.Section {
	if g == nil {
		return bundle.Section{}
	}
	return g.bundle.Section(kind)
}

// decode decodes a resource. It returns false if the resource is missing or malformed.
func (g *Generation) decode(kind model.Kind, name string, into proto.Message) bool {
	section := g.section(kind)
	at, ok := section.Find(name)
	return ok && section.At(at).Decode(into) == nil
}

// route returns the named route, or nil.
func (g *Generation) route(name string) *proxy.Route {
	if at, ok := g.section(model.KindRoute).Find(name); ok {
		return g.routes[at]
	}
	return nil
}

// pool returns the named pool, or nil.
func (g *Generation) pool(name string) *pool {
	if at, ok := g.section(model.KindPool).Find(name); ok {
		return g.pools[at]
	}
	return nil
}

// forgetRoutes deletes the metrics of g's routes that are not in the live generation.
func (n *Node) forgetRoutes(g *Generation) {
	n.mu.Lock() // a concurrent apply may be re-adding a route
	defer n.mu.Unlock()
	for name := range g.section(model.KindRoute).Without(n.live.Load().section(model.KindRoute)) {
		n.meter.Forget(name)
	}
}

// routeFor returns the route that matches the same requests on the same listener as the tunnel's original
// route, even if it was renamed or gained listeners. It returns nil if there is none.
func (g *Generation) routeFor(owner proxy.TunnelOwner) *proxy.Route {
	client := g.service(cmp.Or(owner.Listener, model.ListenerName))
	if client == nil {
		return nil
	}
	matches := func(r *proxy.Route) bool { return r.Key() == owner.Key && client.routes.has(r.Listeners()) }
	if r := g.route(owner.Route); r != nil && matches(r) {
		return r
	}
	g.byKeyOnce.Do(func() {
		g.byKey = make(map[string][]*proxy.Route, len(g.routes))
		for _, r := range g.routes {
			g.byKey[r.Key()] = append(g.byKey[r.Key()], r)
		}
	})
	same := g.byKey[owner.Key]
	if at := slices.IndexFunc(same, matches); at >= 0 {
		return same[at]
	}
	return nil
}

// keepsTunnel reports whether a tunnel, given its proxy.TunnelOwner, may stay open. That requires a route
// with the same hosts, path and conditions, and a backend with the same address and TLS settings, even at
// weight 0. Other changes are irrelevant: path and Host rewrites apply only to the handshake, and health
// checks only to selection.
func (g *Generation) keepsTunnel(owner any) bool {
	t, ok := owner.(proxy.TunnelOwner)
	if !ok {
		return true // not opened by this package's proxy
	}
	if t.Backend == nil {
		return false // adopted tunnel whose backend is unknown to this process
	}
	if model.IsTCPKey(t.Key) {
		r := g.tcp[t.Route]
		return r != nil && r.MayStayOpen(t)
	}
	r := g.routeFor(t)
	if r == nil {
		return false
	}
	for _, p := range r.EachPool {
		if slices.ContainsFunc(p.Members(), func(m upstream.Member) bool {
			return (m.Backend == t.Backend.Configured() || m.Backend.Address() == t.Backend.Address() &&
				sameTLS(m.Backend.Spec().TLS, t.Backend.Spec().TLS)) && p.KeepsTunnel(m.Backend, t.Backend.Endpoint())
		}) {
			return true
		}
	}
	return false
}

// sameTLS compares TLS settings. Nil means no TLS, and differs from empty settings.
func sameTLS(a, b *resourcev1.BackendTls) bool {
	return (a == nil) == (b == nil) && proto.Equal(a, b)
}
