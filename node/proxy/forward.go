package proxy

import (
	"cmp"
	"errors"
	"log/slog"
	"math"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/budget"
	"github.com/pyserve/pyserve/node/downstream/challenge"
	"github.com/pyserve/pyserve/node/filter/cors"
	"github.com/pyserve/pyserve/node/filter/errorpage"
	"github.com/pyserve/pyserve/node/filter/mirror"
	"github.com/pyserve/pyserve/node/filter/ratelimit"
	"github.com/pyserve/pyserve/node/filter/rewrite"
	"github.com/pyserve/pyserve/node/proxy/retry"
	"github.com/pyserve/pyserve/node/proxy/route"
	"github.com/pyserve/pyserve/node/proxy/tunnel"
	"github.com/pyserve/pyserve/node/telemetry/accesslog"
	"github.com/pyserve/pyserve/node/telemetry/failurelog"
	"github.com/pyserve/pyserve/node/telemetry/meter"
	"github.com/pyserve/pyserve/node/telemetry/recentrequests"
	"github.com/pyserve/pyserve/node/telemetry/tracing"
	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/upstream/selection"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Table holds the routes of a generation. It does not change once requests use it.
type Table struct {
	// Listener is the name of the listener's resource.
	Listener string
	Routes   *route.Table[*Route]
	// The networks of the trusted proxies, see package forwarded. IPv4 networks are not mapped into IPv6.
	Trusted []netip.Prefix
	// Nil: requests are not redirected.
	HTTPS *HTTPSRedirect
	// SubjectHeader has the subject of the client's certificate. It is removed from requests without one. Empty: there is no such field.
	SubjectHeader string
	// HSTS is a Strict-Transport-Security line for responses over TLS that have none. Empty: there is none.
	HSTS string
	// AltSvc is an Alt-Svc line for responses over TLS, which leads clients to HTTP/3. Empty: there is none.
	AltSvc string
	// AltSvcEnd is when responses stop having that line. Zero: never.
	AltSvcEnd time.Time
	// Tracing decides which requests are traced. Nil: none.
	Tracing *tracing.Policy
	// ErrorPages are for requests that no route matches. Nil: there are none.
	ErrorPages *errorpage.Set
	// Asked are the fields and parameters whose values are sampled. Nil: the listener's requests are not sampled.
	Asked *recentrequests.Asked
	// Restrictions are those of all routes of the configuration, also of other listeners.
	Restrictions Restrictions
}

// Source provides the table for each request of a listener.
type Source interface {
	// Pin returns the current table, and a function to call when the request has ended. A nil table: there is no configuration yet.
	// It is called concurrently.
	Pin() (table *Table, unpin func())
}

// Tunnels owns connections after an upgrade.
type Tunnels interface {
	// Start joins the two connections and returns. It closes them on an error. The tunnel's owner is a TunnelOwner.
	Start(tunnel.Tunnel) error
}

// TunnelOwner identifies the route and the backend of a tunnel. The tunnel ends when no route with this key leads to
// the backend any more.
type TunnelOwner struct {
	Route string // its name
	Key   string // its config.MatchKey
	// Listener is the name of the listener that accepted the client.
	Listener string
	Backend  *upstream.Backend
	// Origin is nil unless the end of the tunnel is logged.
	Origin *TunnelOrigin
}

// Route is a compiled route. Its requests share it.
type Route struct {
	name string
	key  string // config.MatchKey
	selection.Policy
	path         string // of its rule
	match        resourcev1.PathMatch
	conditions   string
	prefix       string
	stripPath    bool
	preserveHost bool
	keepURLs     bool   // URLs in header fields are not translated
	hosts        string // separated by commas
	listeners    []string
	timeouts     model.Timeouts
	retries      *retry.Policy

	// The fields below are nil or 0 if the route does not use them.
	filters chain
	// fixedStatus is the status of a route that always responds or redirects. It is 0 for a route with backends.
	fixedStatus int
	redirects   bool
	access      Access
	rules       rewrite.Rules
	maxBody     int64
	keepAlive   time.Duration // of idle connections to the backends, see newKeepAlive
	grpcWeb     bool          // calls of browsers are translated, see package grpcweb
	buffering   int64         // the longest body, which is read before a backend is selected
	mirror      *mirror.Target

	cors       *cors.Policy
	errorPages *errorpage.Set

	counted sync.Once
	counts  *meter.Route
	sampled recentrequests.Mark
}

// Resources are the parts of a route that the caller builds, because they are shared or need more than the route's
// own resource. Each is nil if unused.
type Resources struct {
	Access
	Mirror     *mirror.Target
	ErrorPages *errorpage.Set
}

// NewRoute compiles a route, except for what selects its requests. The caller closes the pool. For a route with a split, the pool
// is that of any part; call Split next. access must have what the resource needs. The error names the key that is invalid.
func NewRoute(name string, r *resourcev1.Route, pool *upstream.Pool, shared Resources) (*Route, error) {
	if err := shared.check(r); err != nil {
		return nil, err
	}
	if r.GetStripPath() && r.GetMatch() == resourcev1.PathMatch_PATH_MATCH_REGEX {
		return nil, errors.New("strip_path: a regular expression cannot be stripped from a path")
	}
	prefix := cmp.Or(r.GetStripPrefix(), r.GetPath())
	if !strings.HasPrefix(r.GetPath(), prefix) {
		return nil, errors.New("strip_prefix: the path does not begin with it")
	}
	if len(prefix) > 0 && prefix[len(prefix)-1] == '/' {
		prefix = prefix[:len(prefix)-1]
	}
	made := &Route{
		name: name, key: model.MatchKey(r), Policy: selection.New(r.GetSticky(), pool), path: r.GetPath(), match: r.GetMatch(), stripPath: r.GetStripPath(), preserveHost: r.GetPreserveHost(), prefix: prefix,
		keepURLs: r.GetKeepBackendUrls(), hosts: strings.Join(r.GetHosts(), ","), listeners: r.GetListeners(),
		conditions: strings.Join(model.ConditionsOf(r).Shown(), " "), timeouts: model.TimeoutsOf(r),
		retries: retry.New(r.GetRetries(), 0), keepAlive: newKeepAlive(r.GetTimeouts()),
		maxBody: int64(min(r.GetMaxBodyBytes(), math.MaxInt64)), grpcWeb: r.GetGrpcWeb(), buffering: int64(min(r.GetBuffering().GetMaxBytes(), maxBuffered)), access: shared.Access,
		fixedStatus: int(cmp.Or(r.GetRespond().GetStatus(), r.GetRedirect().GetStatus())), redirects: r.GetRedirect() != nil,
		mirror: shared.Mirror, errorPages: shared.ErrorPages,
	}
	var err error
	if made.rules, err = rewrite.New(r); err != nil {
		return nil, err
	}
	if made.filters, err = compileChain(&routeSpec{name: name, resource: r, route: made}); err != nil {
		return nil, err
	}
	made.cors = filterOf[*cors.Policy](&made.filters)
	return made, nil
}

// Inherit continues the counters of before, the route with this name until now: its rate limit, if that is unchanged, its split and
// its retry budget. Nil: there was none. Call it before r has a request.
func (r *Route) Inherit(before *Route) {
	if before == nil {
		return
	}
	r.Policy.Inherit(&before.Policy)
	r.retries.Inherit(before.retries)
	r.filters.inherit(&before.filters)
}

// Mirror returns the route's mirror, or nil.
func (r *Route) Mirror() *mirror.Target { return r.mirror }

// RateLimit returns the route's rate limit, or nil.
func (r *Route) RateLimit() *ratelimit.Filter { return filterOf[*ratelimit.Filter](&r.filters) }

// Name returns the route's name.
func (r *Route) Name() string { return r.name }

// Key returns the key of what the route matches; see [model.MatchKey].
func (r *Route) Key() string { return r.key }

// Listeners returns the names of the listeners that serve the route. Nil: those that serve every route without such names.
func (r *Route) Listeners() []string { return r.listeners }

// Rule returns the path of the route, and how it is compared.
func (r *Route) Rule() (path string, match resourcev1.PathMatch) { return r.path, r.match }

// Conditions returns the route's further conditions, as they stand in its name; empty: there are none.
func (r *Route) Conditions() string { return r.conditions }

// noRoute is the route label of requests without a route. No route can have that name.
const noRoute = "none"

// Options of a Proxy.
type Options struct {
	// Owns upgraded connections. Required.
	Tunnels Tunnels
	// Required.
	Meter *meter.Set
	// Requests that belong to an open challenge get its response before any route is looked up. Nil: there are none.
	Challenges *challenge.Set
	// Nil: there is no access log.
	AccessLog *accesslog.Log
	// Nil: nothing is logged.
	Logger *slog.Logger
	// Sends copies to the mirrors of routes. Nil: there are none.
	Mirrors *mirror.Sender
	// Limits the memory of requests. Nil: there is no limit.
	Memory *budget.Budget
	// Gets keys of requests, as [Table] says. Nil: none are kept.
	Sample *recentrequests.Sample
	// How long a client may take to send the head of a request. 0: 10 s.
	HeadTimeout time.Duration
	// How long a client's connection may be idle. 0: 90 s.
	IdleTimeout time.Duration
}

// Proxy forwards requests. The connection servers of a node share it. Its methods may be called concurrently.
type Proxy struct {
	tunnels     Tunnels
	Meter       *meter.Set
	accessLog   *accesslog.Log
	Logger      *slog.Logger
	headTimeout atomic.Int64 // nanoseconds, as is idleTimeout
	idleTimeout atomic.Int64
	unrouted    *meter.Route
	sample      *recentrequests.Sample
	// sampledUnrouted is the mark of requests without a route.
	sampledUnrouted recentrequests.Mark
	failures        failurelog.Log
	recent          failurelog.Recent
	cookies         *selection.Cookies
	challenges      *challenge.Set
	maintenance     atomic.Pointer[map[string]Maintenance] // by route; nil: there is none
	memory          *budget.Budget
	mirrors         *mirror.Sender
	filteredBodies  sync.Pool // of *filteredBody
	shared          sync.Map  // see filter.Shared
}

const (
	defaultHeadTimeout = 10 * time.Second
	defaultIdleTimeout = 90 * time.Second
)

// New returns a Proxy. The error names the option that is missing.
func New(o Options) (*Proxy, error) {
	switch {
	case o.Tunnels == nil:
		return nil, errors.New("forward: Options.Tunnels is missing")
	case o.Meter == nil:
		return nil, errors.New("forward: Options.Meter is missing")
	}
	p := &Proxy{
		tunnels: o.Tunnels, Meter: o.Meter, accessLog: o.AccessLog, Logger: o.Logger,
		unrouted: o.Meter.Route(noRoute), cookies: selection.NewCookies(), challenges: o.Challenges, mirrors: o.Mirrors, sample: o.Sample,
		memory: o.Memory,
	}
	if p.challenges == nil {
		p.challenges = &challenge.Set{}
	}
	if p.Logger == nil {
		p.Logger = slog.New(slog.DiscardHandler)
	}
	p.failures.Logger = p.Logger
	p.SetClientTimeouts(cmp.Or(o.HeadTimeout, defaultHeadTimeout), cmp.Or(o.IdleTimeout, defaultIdleTimeout))
	return p, nil
}

// SetClientTimeouts replaces Options.HeadTimeout and Options.IdleTimeout; both must be positive. They apply to the next request or
// idle period of an HTTP/1 connection, and to new HTTP/2 connections.
func (p *Proxy) SetClientTimeouts(head, idle time.Duration) {
	p.headTimeout.Store(int64(head))
	p.idleTimeout.Store(int64(idle))
}

// ClientTimeouts returns the current values of Options.HeadTimeout and Options.IdleTimeout.
func (p *Proxy) ClientTimeouts() (head, idle time.Duration) {
	return time.Duration(p.headTimeout.Load()), time.Duration(p.idleTimeout.Load())
}

// SummarizeFailures logs how many failures had no line of their own, until done is closed.
func (p *Proxy) SummarizeFailures(done <-chan struct{}) { p.failures.Run(done) }

// SetStickySecrets derives the keys of sticky cookies; see [selection.Cookies.SetSecrets].
func (p *Proxy) SetStickySecrets(shared [][]byte) error { return p.cookies.SetSecrets(shared) }

// StickyCookies returns how many responses of sticky routes left the client's cookie as it was, and how many set one.
func (p *Proxy) StickyCookies() (kept, sent uint64) { return p.cookies.Counts() }
