package proxy

import (
	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/filter/auth"
	"github.com/pyserve/pyserve/node/filter/compression"
	"github.com/pyserve/pyserve/node/filter/cors"
	"github.com/pyserve/pyserve/node/filter/errorpage"
	"github.com/pyserve/pyserve/node/filter/fault"
	"github.com/pyserve/pyserve/node/filter/https"
	"github.com/pyserve/pyserve/node/filter/ip"
	"github.com/pyserve/pyserve/node/filter/mirror"
	"github.com/pyserve/pyserve/node/filter/ratelimit"
	"github.com/pyserve/pyserve/node/filter/rewrite"
	"github.com/pyserve/pyserve/node/filter/security"
	"github.com/pyserve/pyserve/node/source"
	"github.com/pyserve/pyserve/node/source/cache"
	"github.com/pyserve/pyserve/node/source/files"
	"github.com/pyserve/pyserve/node/source/fixed"
	"github.com/pyserve/pyserve/node/source/redirect"
	"github.com/pyserve/pyserve/node/upstream"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// filterTable lists all filters by config key, in execution order for every phase.
//
//   - error_pages and compression must see the backend's headers before any edits.
//   - https precedes all checks, so that no client is asked for credentials over plain HTTP.
//   - ip is the cheapest check, and a denied client must learn nothing about the route.
//   - cors precedes rate_limit and auth, because preflights carry no credentials.
//   - rate_limit precedes auth, to limit password guessing. A limit per user has a second step after auth.
//   - cache only edits validators and adds Cache-Status here; it responds after the sources. It follows all
//     access filters, because its constructor needs to know whether the route authenticates.
//   - The operator's edits run last, so other filters see the original request and any header can be
//     overridden.
var filterTable = []filterEntry{
	{"error_pages", nonblocking, optionWithEnv((*resourcev1.Route).GetErrorPages, errorpage.New)},
	{"compression", nonblocking, option((*resourcev1.Route).GetCompression, compression.New)},
	{"https", nonblocking, compileHTTPS},
	{"ip", nonblocking, optionWithEnv((*resourcev1.Route).GetIp, ip.New)},
	{"cors", nonblocking, option((*resourcev1.Route).GetCors, cors.New)},
	{"security_headers", nonblocking, option((*resourcev1.Route).GetSecurityHeaders, security.New)},
	{"rate_limit", nonblocking, compileRateLimit},
	{"auth", mayBlock, compileAuth},
	{"auth", nonblocking, compileOIDC},
	{"rate_limit.key", nonblocking, compileUserLimit},
	{"fault", nonblocking, option((*resourcev1.Route).GetFault, fault.New)},
	{"rewrite", nonblocking, compileRewrite},
	{"mirror", mayBlock, compileMirror},
	{"request_headers", nonblocking, compileRequestHeaders},
	{"cache", mayBlock, compileCache},
	{"response_headers", nonblocking, compileResponseHeaders},
}

// sourceTable lists the constructors of all sources, in the order in which a route tries them. A constructor
// returns nil if the route does not use the source. These sources must not block.
var sourceTable = []func(*resourcev1.Route) (source.Responder, error){fixed.New, redirect.New}

type filterEntry struct {
	key     string
	blocks  bool
	compile compileFunc
}

// Values of filterEntry.blocks. A nonblocking filter may run on an event loop. It must not wait, except in
// Context.Sleep, or compute for long, except in a BodyWriter, unless it has called Context.LeaveLoop.
const nonblocking, mayBlock = false, true

// compileFunc returns a route's filter, or nil if the route does not use it.
type compileFunc func(*routeSpec) (filter.Filter, error)

// Env is the environment in which a generation's routes are compiled: the bundle, and the node's services. A service
// may be nil if no route needs it.
type Env struct {
	filter.Env
	Auth     *auth.Set
	Backends *upstream.Registry
	NoLocal  bool                             // see [upstream.Spec]
	Pool     func(name string) *upstream.Pool // returns nil if the bundle has no such pool
	Files    func(*resourcev1.Route) (*files.Server, error)
}

// routeSpec is the input from which a route's filters are compiled.
type routeSpec struct {
	env      *Env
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

// optionWithEnv is like option, for a constructor that needs files or shared state, or that can fail.
func optionWithEnv[S, F any](get func(*resourcev1.Route) *S, compile func(*filter.Env, *S) (F, error)) compileFunc {
	return func(spec *routeSpec) (filter.Filter, error) {
		if settings := get(spec.resource); settings != nil {
			return compile(&spec.env.Env, settings)
		}
		return nil, nil
	}
}

// orNil returns f as a Filter that is nil if f is.
func orNil[F any](f *F) filter.Filter {
	if f == nil {
		return nil
	}
	return f
}

func compileRateLimit(spec *routeSpec) (filter.Filter, error) {
	if spec.resource.GetRateLimit() == nil {
		return nil, nil
	}
	return ratelimit.NewFilter(spec.name, spec.resource.GetRateLimit())
}

func compileUserLimit(spec *routeSpec) (filter.Filter, error) {
	limit, auth := spec.route.RateLimit(), spec.route.filters.access.find("auth")
	if limit == nil || auth == nil {
		return nil, nil
	}
	return orNil(limit.AfterAuth(auth)), nil
}

func compileAuth(spec *routeSpec) (filter.Filter, error) {
	if m := spec.resource.GetAuth(); m == nil || m.GetOidc() != nil {
		return nil, nil
	}
	return spec.env.Auth.Compile(&spec.env.Env, spec.resource.GetAuth())
}

func compileOIDC(spec *routeSpec) (filter.Filter, error) {
	if settings := spec.resource.GetAuth().GetOidc(); settings != nil {
		return spec.env.Auth.CompileOIDC(&spec.env.Env, spec.name, settings)
	}
	return nil, nil
}

// The remaining options also take part in forwarding, so the route keeps them.

func compileHTTPS(spec *routeSpec) (filter.Filter, error) {
	spec.route.https = https.New(spec.resource)
	return orNil(spec.route.https), nil
}

func compileRewrite(spec *routeSpec) (_ filter.Filter, err error) {
	spec.route.rules.Path, err = rewrite.NewPath(spec.resource)
	return orNil(spec.route.rules.Path), err
}

func compileRequestHeaders(spec *routeSpec) (filter.Filter, error) {
	edits, host, err := rewrite.NewRequestEdits(spec.resource)
	spec.route.rules.Host = host
	spec.route.rules.NoUnderscores = spec.resource.GetRequestHeaders().GetRemoveUnderscores()
	return orNil(edits), err
}

func compileResponseHeaders(spec *routeSpec) (_ filter.Filter, err error) {
	spec.route.rules.ResponseHeaders, err = rewrite.NewResponseEdits(spec.resource)
	return orNil(spec.route.rules.ResponseHeaders), err
}

func compileMirror(spec *routeSpec) (_ filter.Filter, err error) {
	if settings := spec.resource.GetMirror(); settings != nil {
		spec.route.mirror, err = mirror.New(spec.env.Backends, spec.env.NoLocal, spec.env.Pool, settings)
	}
	return orNil(spec.route.mirror), err
}

func compileCache(spec *routeSpec) (filter.Filter, error) {
	if spec.resource.GetCache() != nil {
		spec.route.cache = cache.New(spec.name, spec.resource, spec.route.filters.access.authenticates())
	}
	return orNil(spec.route.cache), nil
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
	access   access
	sources  []source.Responder
	mayBlock bool // a filter or source cannot run on an event loop
}

// compileChain fills in the route's chain.
func compileChain(spec *routeSpec) (err error) {
	c := &spec.route.filters
	for _, entry := range filterTable {
		f, err := entry.compile(spec)
		if err != nil {
			return err
		}
		if f == nil {
			continue
		}
		c.mayBlock = c.mayBlock || entry.blocks
		c.all = append(c.all, keyed[filter.Filter]{entry.key, f})
		if f, ok := f.(filter.RequestFilter); ok {
			c.request = append(c.request, keyed[filter.RequestFilter]{entry.key, f})
		}
		if f, ok := f.(filter.Restriction); ok {
			c.access = append(c.access, keyed[filter.Restriction]{entry.key, f})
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
			return err
		}
		if s != nil {
			c.sources = append(c.sources, s)
		}
	}
	if spec.resource.GetFiles() != nil {
		if spec.route.files, err = spec.env.Files(spec.resource); err != nil {
			return err
		}
		c.sources, c.mayBlock = append(c.sources, spec.route.files), true
	}
	return c.access.check(spec.resource)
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
