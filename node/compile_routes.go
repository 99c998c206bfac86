package node

import (
	"cmp"
	"fmt"
	"iter"
	"slices"
	"sync/atomic"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/route"
	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/upstream/concurrency"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// pool is an upstream pool and its acquired backends. Generations share it while its resource is unchanged.
type pool struct {
	*upstream.Pool
	backends []*upstream.Backend
	uses     atomic.Int32                 // number of generations that use the pool
	outliers *resourcev1.OutlierDetection // nil if disabled
	options  upstream.PoolOptions
	tcp      bool // the pool belongs to a TCP route

	limitedBackends []string // configured addresses, if the circuit breaker has cluster scope
	clusterLimits   []concurrency.Limit
}

// release drops one reference. Each generation that uses the pool must call it exactly once.
func (p *pool) release() {
	if p.uses.Add(-1) > 0 {
		return
	}
	if p.Pool != nil { // nil after a panic in addPool
		p.Close()
	}
	for _, b := range p.backends {
		b.Release()
	}
}

// backendsReplacedBy returns the pool's backends by address if check differs from their health
// check. p may be nil.
func (p *pool) backendsReplacedBy(check *resourcev1.HealthCheck) map[string]*upstream.Backend {
	if p == nil || len(p.backends) == 0 || proto.Equal(p.backends[0].Spec().Check, check) {
		return nil
	}
	byAddress := make(map[string]*upstream.Backend, len(p.backends))
	for _, b := range p.backends {
		byAddress[b.Address()] = b
	}
	return byAddress
}

// backends yields the backends of all pools. A backend is yielded once for each pool entry that uses it.
func (g *Generation) backends() iter.Seq[*upstream.Backend] {
	return func(yield func(*upstream.Backend) bool) {
		for _, p := range g.pools {
			for _, b := range p.backends {
				if !yield(b) {
					return
				}
			}
		}
	}
}

// distinctBackends yields each backend that satisfies match, once.
func (g *Generation) distinctBackends(match func(*upstream.Backend) bool) iter.Seq[*upstream.Backend] {
	return func(yield func(*upstream.Backend) bool) {
		seen := make(map[*upstream.Backend]bool)
		for b := range g.backends() {
			if seen[b] || !match(b) {
				continue
			}
			seen[b] = true
			if !yield(b) {
				return
			}
		}
	}
}

// scratch holds reusable messages for decoding resources. Allocating a message per resource would create as much
// garbage as the bundle's size, and the extra garbage collection would slow requests.
type scratch struct {
	pool    resourcev1.Pool
	route   resourcev1.Route
	members []upstream.Member
}

// removedPools is the set of live pools that the next generation does not use.
type removedPools map[*upstream.Pool]struct{}

// buildPools builds the backend pools, reusing live pools whose resources are unchanged. It returns the live
// pools that were not reused.
func (c *compiler) buildPools() removedPools {
	section := c.g.section(model.KindPool)
	removed := make(removedPools)
	c.g.pools = make([]*pool, 0, section.Len())
	kept := make([]bool, c.previous.section(model.KindPool).Len())
	for i, at := range section.Unchanged(c.previous.section(model.KindPool)) {
		c.pace.Step()
		if at < 0 || c.previous.noLocal != c.g.noLocal ||
			c.previous.pools[at].tcp != c.tcpNames[section.At(i).Name] {
			c.addPool(section.At(i))
			continue
		}
		shared := c.previous.pools[at]
		shared.uses.Add(1) // safe because mu prevents the live generation from releasing its reference
		c.g.addOutlierPool(section.At(i).Name, shared)
		c.g.pools, kept[at] = append(c.g.pools, shared), true
	}
	for at, is := range kept {
		c.pace.Step()
		if !is {
			removed[c.previous.pools[at].Pool] = struct{}{}
		}
	}
	return removed
}

// addPool builds a pool. Invalid backends are reported and skipped.
func (c *compiler) addPool(resource bundle.Resource) {
	p := &pool{tcp: c.tcpNames[resource.Name]}
	p.uses.Store(1)
	c.g.pools = append(c.g.pools, p) // append first, so that the backends are released even after a panic
	members, err := c.members(p, resource)
	if err != nil {
		c.refusals.addf("", "%v", err)
	}
	options := p.options
	if previous := c.previous.pool(resource.Name); previous != nil {
		options.Before = previous.Pool
	}
	p.Pool = upstream.NewPool(members, options)
	p.clusterLimits = p.ClusterLimits(resource.Name, p.limitedBackends)
	c.g.addOutlierPool(resource.Name, p)
}

func (g *Generation) addOutlierPool(name string, p *pool) {
	if p.outliers == nil {
		return
	}
	if g.outlierPools == nil {
		g.outlierPools = make(map[string]*pool)
	}
	g.outlierPools[name] = p
}

// members decodes a pool's settings, acquires its backends and returns them as pool members. The result is valid
// until the next call.
func (c *compiler) members(to *pool, resource bundle.Resource) ([]upstream.Member, error) {
	p := &c.scratch.pool
	if err := resource.Decode(p); err != nil { // Decode resets p first
		return nil, err
	}
	to.options.SlowStart = p.GetSlowStart().AsDuration()
	if !to.tcp { // failing open would send database writes to a replica
		to.options.PanicPercent = model.PanicPercentOf(p.GetLoadBalancing())
	}
	if l := p.GetLoadBalancing(); l.GetPolicy() > resourcev1.BalancingPolicy_BALANCING_POLICY_ROUND_ROBIN {
		to.options.Balancing = proto.CloneOf(l)
	}
	if b := p.GetCircuitBreaker(); b != nil {
		to.options.CircuitBreaker = proto.CloneOf(b)
		if b.GetScope() == resourcev1.RateScope_RATE_SCOPE_CLUSTER {
			for _, backend := range p.GetBackends() {
				to.limitedBackends = append(to.limitedBackends, model.BackendAddress(backend))
			}
		}
	}
	if o := p.GetOutlierDetection(); o != nil {
		to.outliers = proto.CloneOf(o)
	}
	members := c.scratch.members[:0]
	to.backends = make([]*upstream.Backend, 0, len(p.GetBackends()))
	replaced := c.previous.pool(resource.Name).backendsReplacedBy(p.GetHealthCheck())
	for _, b := range p.GetBackends() {
		spec := specOf(b)
		spec.Check, spec.HTTP2 = p.GetHealthCheck(), cmp.Or(b.GetHttp2(), p.GetHttp2())
		spec.ProxyProtocol, spec.TCP = p.GetSendProxyProtocol(), to.tcp
		spec.NoLocal = c.g.noLocal && model.DiscoveryKey(b) == ""
		if b.GetTls() {
			spec.TLS = cmp.Or(p.GetTls(), new(resourcev1.BackendTls))
		} else if spec.Check.GetSsl() {
			spec.CheckOnlyTLS = cmp.Or(p.GetTls(), new(resourcev1.BackendTls))
		}
		var previous *upstream.Backend
		if replaced != nil { // avoids formatting every address of a large bundle
			previous = replaced[model.BackendAddress(b)]
		}
		backend, err := c.registry.AcquireSuccessor(spec, previous)
		if err != nil {
			c.refusals.addf(fieldRoutes, "pool %s, backend %s: %v", resource.Name, model.BackendAddress(b), err)
			continue
		}
		to.backends = append(to.backends, backend)
		members = append(members, upstream.Member{Backend: backend, Weight: b.GetWeight(), Backup: b.GetBackup()})
	}
	c.scratch.members = members
	return members, nil
}

type (
	rule   = route.Rule[*proxy.Route]
	change = route.Change[*proxy.Route]
)

// buildRoutes reuses live routes whose resources and pools are unchanged, builds the others, and then builds
// the routing tables.
func (c *compiler) buildRoutes(removed removedPools) {
	section, old := c.g.section(model.KindRoute), c.previous.section(model.KindRoute)
	c.g.routes = make([]*proxy.Route, section.Len())
	var changed []int // indexes of new and changed routes
	kept := make([]bool, old.Len())
	for i, at := range section.Unchanged(old) {
		c.pace.Step()
		if at >= 0 && !removed.usedBy(c.previous.routes[at]) {
			c.g.routes[i], kept[at] = c.previous.routes[at], true
		} else {
			changed = append(changed, i)
		}
	}
	rules := make([]rule, 0, len(changed))
	for _, i := range changed {
		c.pace.Step()
		if next, ok := c.buildRoute(section.At(i)); ok {
			c.g.routes[i] = next.Value
			rules = append(rules, next)
		}
	}
	for _, r := range c.g.routes {
		c.pace.Step()
		if r != nil && r.RateLimit() != nil {
			c.g.rateLimited = append(c.g.rateLimited, r)
		}
		if r != nil && r.Bounded() {
			c.g.withBreaker = append(c.g.withBreaker, r)
		}
		if r != nil && r.Files() != nil {
			c.g.withFiles = append(c.g.withFiles, r)
		}
		if r != nil && r.Mirror() != nil {
			r.Mirror().Acquire()
			c.g.mirrored = append(c.g.mirrored, r)
		}
	}
	c.filterCache.Prune()
	c.buildTables(rules, kept)
}

// usedBy reports whether the route uses a removed pool.
func (removed removedPools) usedBy(r *proxy.Route) bool {
	for _, p := range r.EachPool {
		if _, is := removed[p]; is {
			return true
		}
	}
	for _, m := range r.Mirror().Targets() {
		if _, is := removed[m.Pool()]; is {
			return true
		}
	}
	return false
}

// upstreamPool implements [proxy.Env.Pool].
func (g *Generation) upstreamPool(name string) *upstream.Pool {
	if p := g.pool(name); p != nil {
		return p.Pool
	}
	return nil
}

// buildRoute builds a route and its table rule. It records a refusal and returns false if the resource is
// invalid.
func (c *compiler) buildRoute(resource bundle.Resource) (built rule, ok bool) {
	r := &c.scratch.route
	if err := resource.Decode(r); err != nil {
		c.refusals.addf("", "%v", err)
		return rule{}, false
	}
	pools, ok := c.poolsOf(resource.Name, r)
	if !ok {
		return rule{}, false
	}
	withBackends := slices.IndexFunc(r.GetSplit(), func(p *resourcev1.Part) bool { return p.GetRespond() == nil })
	value, err := c.newRoute(resource.Name, r, pools[max(withBackends, 0)])
	if err != nil {
		c.refusals.addf(fieldRoutes, "route %s: %v", resource.Name, err)
		return rule{}, false
	}
	if parts := r.GetSplit(); len(parts) > 0 {
		value.Split(parts, pools)
	}
	value.Inherit(c.previous.route(resource.Name))
	return ruleOf(r, value), true
}

func (c *compiler) newRoute(name string, r *resourcev1.Route, pool *upstream.Pool) (*proxy.Route, error) {
	if r.GetTcp() != nil {
		return placeholderRoute(name, r, pool)
	}
	return proxy.NewRoute(name, r, pool, &c.env)
}

// resourceBody implements [filter.Env.Resource].
func (g *Generation) resourceBody(kind model.Kind, name string) ([]byte, error) {
	section := g.section(kind)
	at, ok := section.Find(name)
	if !ok {
		return nil, fmt.Errorf("bundle has no %s %q", kind, name)
	}
	return section.At(at).Body, nil
}

// poolsOf returns a route's pool or, if the route has a traffic split, one pool per split target.
func (c *compiler) poolsOf(route string, r *resourcev1.Route) ([]*upstream.Pool, bool) {
	names := make([]string, 0, 1)
	for _, p := range r.GetSplit() {
		names = append(names, p.GetPool())
	}
	if len(names) == 0 {
		names = append(names, r.GetPool())
	}
	pools := make([]*upstream.Pool, 0, len(names))
	for _, name := range names {
		at, ok := c.g.section(model.KindPool).Find(name)
		if !ok {
			c.refusals.addf(fieldRoutes, "route %s: bundle has no pool %q", route, name)
			return nil, false
		}
		pools = append(pools, c.g.pools[at].Pool)
	}
	return pools, true
}

func ruleOf(r *resourcev1.Route, value *proxy.Route) rule {
	return rule{
		Path: r.GetPath(), Match: r.GetMatch(), Hosts: r.GetHosts(), Order: r.GetOrder(),
		Conditions: model.ConditionsOf(r), Value: value,
	}
}

// decodeRule decodes the rule of an unchanged or removed route.
func (c *compiler) decodeRule(resource bundle.Resource, value *proxy.Route) (rule, error) {
	r := &c.scratch.route
	if err := resource.Decode(r); err != nil {
		return rule{}, err
	}
	return ruleOf(r, value), nil
}
