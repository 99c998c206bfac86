package proxy

import (
	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/filter/auth"
	"github.com/pyserve/pyserve/node/filter/compression"
	"github.com/pyserve/pyserve/node/filter/cors"
	"github.com/pyserve/pyserve/node/filter/errorpage"
	"github.com/pyserve/pyserve/node/filter/fault"
	"github.com/pyserve/pyserve/node/filter/ip"
	"github.com/pyserve/pyserve/node/filter/mirror"
	"github.com/pyserve/pyserve/node/filter/ratelimit"
	"github.com/pyserve/pyserve/node/filter/rewrite"
	"github.com/pyserve/pyserve/node/filter/security"
	"github.com/pyserve/pyserve/node/source"
	"github.com/pyserve/pyserve/node/source/fixed"
	"github.com/pyserve/pyserve/node/source/redirect"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// filterTable lists all filters by config key, in execution order for every phase.
//
//   - error_pages and compression must see the backend's headers before any edits.
//   - ip is the cheapest check, and a denied client must learn nothing about the route.
//   - cors precedes rate_limit and auth, because preflights carry no credentials.
//   - rate_limit precedes auth, to limit password guessing.
//   - cache only edits validators and adds Cache-Status here; it responds after the sources.
//   - The operator's edits run last, so other filters see the original request and any header can be
//     overridden.
var filterTable = []filterEntry{
	{"error_pages", nonblocking, prebuilt(func(s *routeSpec) *errorpage.Set { return s.route.errorPages })},
	{"compression", nonblocking, option((*resourcev1.Route).GetCompression, compression.New)},
	{"ip", nonblocking, prebuilt(func(s *routeSpec) *ip.Filter { return s.route.access.Addresses })},
	{"cors", nonblocking, option((*resourcev1.Route).GetCors, cors.New)},
	{"security_headers", nonblocking, option((*resourcev1.Route).GetSecurityHeaders, security.New)},
	{"rate_limit", nonblocking, compileRateLimit},
	{"auth", mayBlock, prebuilt(func(s *routeSpec) *auth.Policy { return s.route.access.Auth })},
	{"fault", nonblocking, option((*resourcev1.Route).GetFault, fault.New)},
	{"rewrite", nonblocking, prebuilt(func(s *routeSpec) *rewrite.Path { return s.route.rules.Path })},
	{"mirror", mayBlock, prebuilt(func(s *routeSpec) *mirror.Target { return s.route.mirror })},
	{"request_headers", nonblocking,
		prebuilt(func(s *routeSpec) *rewrite.RequestEdits { return s.route.rules.RequestHeaders })},
	{"cache", mayBlock, compileCache},
	{"response_headers", nonblocking,
		prebuilt(func(s *routeSpec) *rewrite.ResponseEdits { return s.route.rules.ResponseHeaders })},
}

// sourceTable lists the constructors of all sources, in the order in which a route tries them. A constructor
// returns nil if the route does not use the source. These sources must not block.
var sourceTable = []func(*resourcev1.Route) (source.Source, error){fixed.New, redirect.New}

type filterEntry struct {
	key     string
	blocks  bool
	compile compileFunc
}

// Values of filterEntry.blocks. A nonblocking filter may run on an event loop. It must not wait, except in
// Context.Sleep, or compute for long, except in a BodyWriter.
const nonblocking, mayBlock = false, true

// compileFunc returns a route's filter, or nil if the route does not use it.
type compileFunc func(*routeSpec) (filter.Filter, error)

// routeSpec is the input from which a route's filters are compiled.
type routeSpec struct {
	name     string
	resource *resourcev1.Route // reused by the caller; filters must copy any data they retain
	route    *Route
}

// option returns a compileFunc that builds a filter from a field of the route's resource, if the field is set.
func option[S comparable, F any](get func(*resourcev1.Route) S, compile func(S) F) compileFunc {
	return func(spec *routeSpec) (filter.Filter, error) {
		var unset S
		if settings := get(spec.resource); settings != unset {
			return compile(settings), nil
		}
		return nil, nil
	}
}

// prebuilt returns a compileFunc that yields the filter already stored in the routeSpec, if any.
func prebuilt[F any](get func(*routeSpec) *F) compileFunc {
	return func(spec *routeSpec) (filter.Filter, error) {
		if f := get(spec); f != nil {
			return f, nil
		}
		return nil, nil
	}
}

func compileRateLimit(spec *routeSpec) (filter.Filter, error) {
	if spec.resource.GetRateLimit() == nil {
		return nil, nil
	}
	return ratelimit.NewFilter(spec.name, spec.resource.GetRateLimit())
}

// keyed is a filter with its config key.
type keyed[F any] struct {
	key    string
	filter F
}

// chain holds the filters that a route uses, by phase, and its sources.
type chain struct {
	all      []keyed[filter.Filter]
	request  []keyed[filter.RequestFilter]
	forward  []filter.ForwardFilter
	response []filter.ResponseFilter
	body     []filter.BodyFilter
	sources  []source.Source
	mayBlock bool // a filter or source cannot run on an event loop
}

func compileChain(spec *routeSpec) (c chain, err error) {
	for _, entry := range filterTable {
		f, err := entry.compile(spec)
		if err != nil {
			return chain{}, err
		}
		if f == nil {
			continue
		}
		c.mayBlock = c.mayBlock || entry.blocks
		c.all = append(c.all, keyed[filter.Filter]{entry.key, f})
		if f, ok := f.(filter.RequestFilter); ok {
			c.request = append(c.request, keyed[filter.RequestFilter]{entry.key, f})
		}
		if f, ok := f.(filter.ForwardFilter); ok {
			c.forward = append(c.forward, f)
		}
		if f, ok := f.(filter.ResponseFilter); ok {
			c.response = append(c.response, f)
		}
		if f, ok := f.(filter.BodyFilter); ok {
			c.body = append(c.body, f)
		}
	}
	for _, compile := range sourceTable {
		s, err := compile(spec.resource)
		if err != nil {
			return chain{}, err
		}
		if s != nil {
			c.sources = append(c.sources, s)
		}
	}
	if s := spec.route.files; s != nil { // prebuilt, because it needs the node's sites
		c.sources, c.mayBlock = append(c.sources, s), true
	}
	return c, nil
}

// inherit lets each filter take over state from the filter with the same config key in the route's previous
// revision.
func (c *chain) inherit(previous *chain) {
	for _, next := range c.all {
		for _, old := range previous.all {
			if f, ok := next.filter.(filter.Inheritor); ok && old.key == next.key {
				f.Inherit(old.filter)
			}
		}
	}
}

// filterOf returns the chain's filter of type F, or the zero value.
func filterOf[F any](c *chain) (none F) {
	for _, one := range c.all {
		if f, ok := one.filter.(F); ok {
			return f
		}
	}
	return none
}
