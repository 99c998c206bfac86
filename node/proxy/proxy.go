package proxy

import (
	"cmp"
	"errors"
	"log/slog"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/budget"
	"github.com/pyserve/pyserve/node/certificates"
	"github.com/pyserve/pyserve/node/challenge"
	"github.com/pyserve/pyserve/node/clientauth"
	"github.com/pyserve/pyserve/node/filter/errorpage"
	"github.com/pyserve/pyserve/node/filter/mirror"
	"github.com/pyserve/pyserve/node/proxy/tunnel"
	"github.com/pyserve/pyserve/node/route"
	"github.com/pyserve/pyserve/node/source/cache"
	"github.com/pyserve/pyserve/node/telemetry/accesslog"
	"github.com/pyserve/pyserve/node/telemetry/failurelog"
	"github.com/pyserve/pyserve/node/telemetry/meter"
	"github.com/pyserve/pyserve/node/telemetry/recentrequests"
	"github.com/pyserve/pyserve/node/telemetry/tracing"
	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/upstream/selection"
	"github.com/pyserve/pyserve/node/wire/loop"
)

// Table holds a listener's routes in one generation. It is immutable once requests use it.
type Table struct {
	// Listener is the name of the listener's resource.
	Listener string
	Routes   *route.Table[*Route]
	// Trusted lists the networks of trusted proxies; see package forwarded. IPv4 networks are not mapped into IPv6.
	Trusted []netip.Prefix
	// AddressHeader and Port are AddressHeader and ListenerPort of [forwarded.Client].
	AddressHeader string
	Port          uint16
	// HTTPSPort is the port for the routes' redirects to HTTPS. Zero means 443.
	HTTPSPort int
	// TLSOffloaded is set if a load balancer terminates TLS for the listener.
	TLSOffloaded bool
	// HTTPS, if not nil, redirects requests to HTTPS.
	HTTPS *HTTPSRedirect
	// Forwarded, if not nil, reports whether a TCP route handles the TLS connections for a host.
	Forwarded func(host []byte) bool
	// Scoped is the listener's certificate selector if any certificate has hosts or listeners, and otherwise nil.
	Scoped *certificates.Selector
	// AnyServerName lets a connection serve the hosts of other certificate entries.
	AnyServerName bool
	// ClientAuth, if not nil, holds the listener's rules for client certificates.
	ClientAuth *clientauth.Rules
	// CertificateHeaders names the headers of all listeners' rules. They are removed from requests.
	CertificateHeaders []string
	// HSTS, if set, is the Strict-Transport-Security header line added to HTTPS responses that lack that header.
	HSTS string
	// AltSvc, if set, is the Alt-Svc line that advertises HTTP/3.
	AltSvc string
	// AltSvcEnd, if nonzero, is the time after which AltSvc is no longer sent.
	AltSvcEnd time.Time
	// Tracing, if not nil, decides which requests are traced.
	Tracing *tracing.Policy
	// ErrorPages, if not nil, apply to requests without a route.
	ErrorPages *errorpage.Set
	// Sampled lists the headers and parameters whose values are sampled. If it is nil, requests are not sampled.
	Sampled *recentrequests.SampledFields
	// Restrictions summarizes the access control of the routes on all listeners.
	Restrictions Restrictions
}

// TableProvider provides the routing table for each request on a listener.
type TableProvider interface {
	// Pin returns the current table, which is nil before the first config, and a function to call when the request
	// ends. It is called concurrently.
	Pin() (table *Table, unpin func())
}

// Tunnels takes ownership of the client and backend connections after a protocol upgrade.
type Tunnels interface {
	// Start joins the two connections without blocking, or closes them on error. The tunnel's owner is a TunnelOwner.
	Start(tunnel.Tunnel) error
}

// TunnelOwner identifies a tunnel's route and backend. The tunnel is closed once no route with this key uses
// the backend.
type TunnelOwner struct {
	Route string // route name
	Key   string // the route's model.MatchKey
	// Listener is the name of the listener that accepted the client.
	Listener string
	Backend  *upstream.Backend
	// Origin holds the details for the message logged when the tunnel closes. It is nil if no message is logged.
	Origin *TunnelOrigin
}

// noRoute is the route label of requests without a route. No route can have that name.
const noRoute = model.NoRoute

// Options configures a Proxy.
type Options struct {
	// Tunnels owns upgraded connections. It is required.
	Tunnels Tunnels
	// Meter is required. The fields below are optional.
	Meter *meter.Set
	// Challenges answers ACME challenges before the route lookup.
	Challenges *challenge.Set
	AccessLog  *accesslog.Log
	Logger     *slog.Logger
	// Mirrors sends copies of requests to the routes' mirrors.
	Mirrors *mirror.Sender
	// Memory is the memory budget for requests.
	Memory *budget.Budget
	// Sample records requests for `pyservectl plan`; see [Table].
	Sample *recentrequests.Sample
	// Loops serves HTTP/1 connections and HTTP/2 requests under load.
	Loops *loop.Set
	// HeadTimeout is the timeout for reading a request head. The default is 10 s.
	HeadTimeout time.Duration
	// IdleTimeout is the idle timeout of client connections. The default is 90 s.
	IdleTimeout time.Duration
}

// Proxy serves requests for all listeners on a node. It is safe for concurrent use.
type Proxy struct {
	telemetry
	isolated       *telemetry // for synthetic requests
	tunnels        Tunnels
	Loops          *loop.Set    // nil if all connections use goroutines
	headTimeout    atomic.Int64 // nanoseconds, as is idleTimeout
	idleTimeout    atomic.Int64
	cookies        *selection.Cookies
	challenges     *challenge.Set
	maintenance    atomic.Pointer[map[string]Maintenance] // keyed by route name; nil if empty
	memory         *budget.Budget
	cache          *cache.Store
	detached       detachedSet
	cachedBodies   sync.Pool // pool of *cachedBody
	mirrors        *mirror.Sender
	filteredBodies sync.Pool // pool of *filteredBody
	shared         sync.Map  // see filter.Shared
}

// telemetry holds the node's metrics and logs.
type telemetry struct {
	Meter     *meter.Set
	Logger    *slog.Logger
	accessLog *accesslog.Log
	unrouted  *meter.Route
	sample    *recentrequests.Sample
	// sampledUnrouted records the last minute in which an unrouted request was sampled.
	sampledUnrouted recentrequests.Mark
	failures        failurelog.Log
	recent          failurelog.Recent
	paths           meter.Paths
	isIsolated      bool // all routes are counted as unrouted
}

// counts returns the metrics of r, which is nil for a request without a route.
func (t *telemetry) counts(r *Route) *meter.Route {
	if r == nil || t.isIsolated {
		return t.unrouted
	}
	r.counted.Do(func() { r.counts = t.Meter.Route(r.name) })
	return r.counts
}

const (
	defaultHeadTimeout = 10 * time.Second
	defaultIdleTimeout = 90 * time.Second
)

// New returns a Proxy, or an error that names a missing option.
func New(o Options) (*Proxy, error) {
	switch {
	case o.Tunnels == nil:
		return nil, errors.New("proxy: Options.Tunnels is required")
	case o.Meter == nil:
		return nil, errors.New("proxy: Options.Meter is required")
	}
	p := &Proxy{
		telemetry: telemetry{
			Meter: o.Meter, Logger: o.Logger, accessLog: o.AccessLog, unrouted: o.Meter.Route(noRoute), sample: o.Sample,
		},
		tunnels: o.Tunnels, cookies: selection.NewCookies(), challenges: o.Challenges, mirrors: o.Mirrors, Loops: o.Loops,
		memory: o.Memory,
	}
	unread, err := meter.NewSet(meter.Options{Classes: Classes(), RejectReasons: RejectReasons()})
	if err != nil {
		return nil, err
	}
	p.isolated = &telemetry{
		Meter: unread, Logger: slog.New(slog.DiscardHandler), unrouted: unread.Route(noRoute), isIsolated: true,
	}
	if p.challenges == nil {
		p.challenges = &challenge.Set{}
	}
	if p.Logger == nil {
		p.Logger = slog.New(slog.DiscardHandler)
	}
	p.failures.Logger = p.Logger
	p.cache = cache.NewStore(o.Memory, p.Logger)
	p.SetClientTimeouts(cmp.Or(o.HeadTimeout, defaultHeadTimeout), cmp.Or(o.IdleTimeout, defaultIdleTimeout))
	return p, nil
}

// SetClientTimeouts replaces Options.HeadTimeout and Options.IdleTimeout; both must be positive. They apply to the
// next request or idle period of an HTTP/1 connection, and to new HTTP/2 connections.
func (p *Proxy) SetClientTimeouts(head, idle time.Duration) {
	p.headTimeout.Store(int64(head))
	p.idleTimeout.Store(int64(idle))
}

// ClientTimeouts returns the current values of Options.HeadTimeout and Options.IdleTimeout.
func (p *Proxy) ClientTimeouts() (head, idle time.Duration) {
	return time.Duration(p.headTimeout.Load()), time.Duration(p.idleTimeout.Load())
}

// SummarizeFailures periodically logs the number of suppressed failure messages, until done is closed.
func (p *Proxy) SummarizeFailures(done <-chan struct{}) { p.failures.Run(done) }

// SetStickySecrets derives the keys of sticky cookies; see [selection.Cookies.SetSecrets].
func (p *Proxy) SetStickySecrets(shared [][]byte) error { return p.cookies.SetSecrets(shared) }

// StickyCookies returns the number of responses on sticky routes that kept the client's cookie, and the number
// that set a new cookie.
func (p *Proxy) StickyCookies() (kept, sent uint64) { return p.cookies.Counts() }
