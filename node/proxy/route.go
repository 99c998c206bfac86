package proxy

import (
	"cmp"
	"errors"
	"math"
	"strings"
	"sync"
	"time"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/filter/auth"
	"github.com/pyserve/pyserve/node/filter/cors"
	"github.com/pyserve/pyserve/node/filter/errorpage"
	"github.com/pyserve/pyserve/node/filter/https"
	"github.com/pyserve/pyserve/node/filter/mirror"
	"github.com/pyserve/pyserve/node/filter/ratelimit"
	"github.com/pyserve/pyserve/node/filter/rewrite"
	"github.com/pyserve/pyserve/node/proxy/retry"
	"github.com/pyserve/pyserve/node/source/cache"
	"github.com/pyserve/pyserve/node/source/files"
	"github.com/pyserve/pyserve/node/telemetry/meter"
	"github.com/pyserve/pyserve/node/telemetry/recentrequests"
	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/upstream/selection"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Route is a compiled route, shared by its requests.
type Route struct {
	name string
	key  string // model.MatchKey
	selection.Policy
	path         string
	match        resourcev1.PathMatch
	conditions   string
	order        int32
	prefix       string
	stripPath    bool
	preserveHost bool
	keepURLs     bool   // URLs in headers are not translated
	hasClients   bool   // the route matches only some client addresses
	hosts        string // comma-separated
	listeners    []string
	timeouts     model.Timeouts
	retries      *retry.Policy

	// The fields below are nil or 0 if the route does not use them.
	filters chain
	// fixedStatus is the status of a route that always responds or redirects. It is 0 for a route with backends.
	fixedStatus int
	redirects   bool
	rules       rewriteRules
	parts       []part // set if a part of the split has edits or a response
	maxBody     int64
	keepAlive   time.Duration // idle timeout of backend connections; see newKeepAlive
	grpcWeb     bool          // gRPC-Web and Connect calls are translated to gRPC
	buffering   int64         // maximum size of a body that is read before a backend is selected
	mirror      *mirror.Filter

	cache      *cache.Route
	https      *https.Filter
	cors       *cors.Policy
	login      filter.LoginFilter
	identifier filter.Identifier
	errorPages *errorpage.Set
	files      *files.Server

	counted sync.Once
	counts  *meter.Route
	sampled recentrequests.Mark
}

// rewriteRules holds the edits that forwarding needs outside the filter phases. Each is nil if unset.
type rewriteRules struct {
	Path            *rewrite.Path
	ResponseHeaders *rewrite.ResponseEdits
	Host            rewrite.Template // replaces the forwarded Host
	NoUnderscores   bool             // request_headers.remove_underscores
}

// NewRoute compiles a route, except for its match conditions. The caller must close the pool. For a route
// with a split, pass the pool of any part with backends and then call Split. Errors name the invalid config key.
func NewRoute(name string, r *resourcev1.Route, pool *upstream.Pool, env *Env) (*Route, error) {
	if r.GetStripPath() && r.GetMatch() == resourcev1.PathMatch_PATH_MATCH_REGEX {
		return nil, errors.New("strip_path: not supported with a regex path")
	}
	prefix := cmp.Or(r.GetStripPrefix(), r.GetPath())
	if !strings.HasPrefix(r.GetPath(), prefix) {
		return nil, errors.New("strip_prefix: not a prefix of the path")
	}
	if len(prefix) > 0 && prefix[len(prefix)-1] == '/' {
		prefix = prefix[:len(prefix)-1]
	}
	compiled := &Route{
		name: name, key: model.MatchKey(r), Policy: selection.New(r.GetSticky(), pool),
		path: r.GetPath(), match: r.GetMatch(), conditions: strings.Join(model.ConditionsOf(r).Redacted(), " "),
		hosts: strings.Join(r.GetHosts(), ","), listeners: r.GetListeners(), hasClients: len(r.GetClients()) > 0,
		prefix: prefix, stripPath: r.GetStripPath(), preserveHost: r.GetPreserveHost(), keepURLs: r.GetKeepBackendUrls(),
		timeouts: model.TimeoutsOf(r), keepAlive: newKeepAlive(r.GetTimeouts()), retries: retry.New(r.GetRetries(), 0),
		maxBody:     int64(min(r.GetMaxBodyBytes(), math.MaxInt64)),
		buffering:   int64(min(r.GetBuffering().GetMaxBytes(), maxBuffered)),
		fixedStatus: int(cmp.Or(r.GetRespond().GetStatus(), r.GetRedirect().GetStatus())), redirects: r.GetRedirect() != nil,
		grpcWeb: r.GetGrpcWeb(), order: r.GetRank(),
	}
	err := compileChain(&routeSpec{env: env, name: name, resource: r, route: compiled})
	if err == nil {
		compiled.parts, err = compileParts(r, compiled.rules)
	}
	if err != nil {
		if compiled.mirror != nil {
			compiled.mirror.Close()
		}
		return nil, err
	}
	compiled.cors, compiled.errorPages = filterOf[*cors.Policy](&compiled.filters), filterOf[*errorpage.Set](&compiled.filters)
	compiled.login = filterOf[filter.LoginFilter](&compiled.filters)
	compiled.identifier = filterOf[filter.Identifier](&compiled.filters)
	return compiled, nil
}

// Inherit takes over the traffic split, retry budget and filter state of before, the route's previous revision,
// which may be nil. Call it before r serves a request.
func (r *Route) Inherit(before *Route) {
	if before == nil {
		return
	}
	r.Policy.Inherit(&before.Policy)
	r.retries.Inherit(before.retries)
	r.filters.inherit(&before.filters)
}

// Mirror returns the route's mirrors, or nil.
func (r *Route) Mirror() *mirror.Filter { return r.mirror }

// RateLimit returns the route's rate limit, or nil.
func (r *Route) RateLimit() *ratelimit.Filter { return filterOf[*ratelimit.Filter](&r.filters) }

// Login returns the route's auth.oidc, or nil.
func (r *Route) Login() *auth.OIDC {
	login, _ := r.login.(*auth.OIDC)
	return login
}

// Name returns the route's name.
func (r *Route) Name() string { return r.name }

// Key returns the route's match key; see [model.MatchKey].
func (r *Route) Key() string { return r.key }

// Listeners returns the names of the listeners that serve the route, or nil for the default listeners.
func (r *Route) Listeners() []string { return r.listeners }

// Rule returns the route's path and match type.
func (r *Route) Rule() (path string, match resourcev1.PathMatch) { return r.path, r.match }

// Conditions returns the route's match conditions as they appear in the route name, or "".
func (r *Route) Conditions() string { return r.conditions }

// Order returns the value of the route's order key.
func (r *Route) Order() int32 { return r.order }
