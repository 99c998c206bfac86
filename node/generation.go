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
	"github.com/pyserve/pyserve/node/downstream/certificates"
	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/proxy/route"
	"github.com/pyserve/pyserve/node/upstream"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Generation is a compiled bundle. Apply makes it live. It is immutable, except for its references.
type Generation struct {
	node    *Node
	release *fleetv1.Release
	bundle  *bundle.Bundle
	// services are the listeners, the main one first.
	services []*service
	// tables are the routing tables of the listeners.
	tables map[routeSet]*route.Table[*proxy.Route]
	// pools and routes are in the order of the bundle. Unchanged ones are shared with the previous generation.
	pools  []*pool
	routes []*proxy.Route
	// rateLimited, withBreaker and mirrored are the routes that have a rate limit, a circuit breaker or a mirror.
	rateLimited, withBreaker, mirrored []*proxy.Route
	// outlierPools are the pools with outlier detection, by name. Nil: there are none.
	outlierPools map[string]*pool
	// certificates are in the order of the bundle, and byName is their index. Unchanged ones are shared with the previous generation.
	certificates []*certificates.Certificate
	byName       *certificates.Index
	timeouts     model.ClientTimeouts
	tracer       *tracer // nil: requests are not traced

	// refs counts one pin of the node, held until the generation is replaced or discarded, and one for each request in progress.
	refs      atomic.Int64
	unpinFunc func() // the method value unpin, allocated once

	// byKey is built by routeFor when it first needs it.
	byKeyOnce sync.Once
	byKey     map[string][]*proxy.Route
}

// clientTimeouts returns the defaults for a nil generation.
func (g *Generation) clientTimeouts() model.ClientTimeouts {
	if g == nil {
		return model.ClientTimeoutsOf(nil)
	}
	return g.timeouts
}

// main returns the main listener. It is nil for a nil generation.
func (g *Generation) main() *service {
	if g == nil {
		return nil
	}
	return g.services[0]
}

// service returns a listener by name, or nil.
func (g *Generation) service(name string) *service {
	for _, s := range g.services {
		if s.name == name {
			return s
		}
	}
	return nil
}

// portAt returns the port of a listener with this address as configured, or nil.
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

// samePort reports whether two listeners have the same port. Those with port 0 have ports of their own, which the system has chosen.
func samePort(address, name, otherAddress, otherName string) bool {
	return address == otherAddress && (name == otherName || !strings.HasSuffix(address, ":0"))
}

// usesPort reports whether one of the generation's listeners is on the port.
func (g *Generation) usesPort(p *port) bool {
	return slices.ContainsFunc(g.services, func(s *service) bool { return s.port == p })
}

// pin prevents the release of the backends until unpin. It returns false if they have already been released.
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

// unpin undoes one pin. The last one releases the backends, in a goroutine: this waits for health probes, and must not delay a
// request.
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

// section returns the resources of a kind. It is empty for a nil generation.
func (g *Generation) section(kind model.Kind) bundle.Section {
	if g == nil {
		return bundle.Section{}
	}
	return g.bundle.Section(kind)
}

// decode reads a resource. It returns false if there is no such resource or it is malformed.
func (g *Generation) decode(kind model.Kind, name string, into proto.Message) bool {
	section := g.section(kind)
	at, ok := section.Find(name)
	return ok && section.At(at).Decode(into) == nil
}

// route returns the route with a name, or nil.
func (g *Generation) route(name string) *proxy.Route {
	if at, ok := g.section(model.KindRoute).Find(name); ok {
		return g.routes[at]
	}
	return nil
}

// pool returns the pool with a name, or nil.
func (g *Generation) pool(name string) *pool {
	if at, ok := g.section(model.KindPool).Find(name); ok {
		return g.pools[at]
	}
	return nil
}

// forgetRoutes removes the metrics of g's routes that the live generation does not have.
func (n *Node) forgetRoutes(g *Generation) {
	n.mu.Lock() // an apply may be adding one of them again
	defer n.mu.Unlock()
	for name := range g.section(model.KindRoute).Without(n.live.Load().section(model.KindRoute)) {
		n.meter.Forget(name)
	}
}

// routeFor returns the route that matches the same requests at the same listener as the tunnel's route did, even if it has another name or
// further listeners, or nil.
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

// keepsTunnel reports whether a tunnel may continue. owner is its proxy.TunnelOwner. The generation must have a route for the same
// hosts, path and conditions, with a backend that has the same address and TLS settings; its weight may be 0. Other changes do
// not affect an open tunnel: paths and Host matter only for the request that opened it, and health checks only for the selection.
func (g *Generation) keepsTunnel(owner any) bool {
	t, ok := owner.(proxy.TunnelOwner)
	if !ok {
		return true // not opened by this package's proxy
	}
	if t.Backend == nil {
		return false // from another process, and this one has never had its backend
	}
	r := g.routeFor(t)
	if r == nil {
		return false
	}
	for _, p := range r.EachPool {
		if slices.ContainsFunc(p.Members(), func(m upstream.Member) bool {
			return m.Backend == t.Backend || m.Backend.Address() == t.Backend.Address() &&
				sameTLS(m.Backend.Spec().TLS, t.Backend.Spec().TLS)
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
