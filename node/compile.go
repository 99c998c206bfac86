package node

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/url"
	"runtime/debug"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/telemetry/tracing"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Values of Refusal.Field.
const (
	fieldHost      = "server.host"
	fieldPort      = "server.port"
	fieldPlainPort = "server.http_port"
	fieldListeners = "server.listeners"
	fieldHTTP3     = "server.http3"
	fieldTrusted   = "server.trusted_proxies"
	fieldDefaults  = "server.defaults"
	fieldRoutes    = "server.reverse_proxy"
	fieldCert      = "ssl.cert_file"
	fieldKey       = "ssl.key_file"

	fieldCertificates = "ssl.certificates"
	flagListen        = "--listen"
)

// compiler builds a generation from a bundle, collecting all errors.
type compiler struct {
	*Node
	previous *Generation // the live generation, or nil
	g        *Generation
	stored   bool // see PrepareStored
	// listeners holds the listener resources, parallel to g.services.
	listeners []*resourcev1.Listener
	// namesListeners is set if any route is restricted to specific listeners.
	namesListeners bool
	tcpNames       map[string]bool // names of the TCP routes and their pools
	refusals       Refusals
	scratch        scratch
	pace           bundle.Pace
	env            proxy.Env
}

// compile builds a generation. On failure it releases everything and returns a Refusals error. The caller
// holds mu.
func (n *Node) compile(release *fleetv1.Release, b *bundle.Bundle, stored bool) (*Generation, error) {
	g := &Generation{node: n, release: release, bundle: b}
	g.unpinFunc = g.unpin
	g.refs.Store(1)
	n.generations.Add(1)
	c := &compiler{Node: n, previous: n.live.Load(), g: g, stored: stored}
	c.env = proxy.Env{
		Env: filter.Env{Resource: g.resourceBody, Cache: &n.filterCache}, Auth: n.auth, Backends: n.registry, Files: n.files.Compile,
		Pool: g.upstreamPool,
	}
	c.build()
	if len(c.refusals) > 0 {
		g.discard()
		return nil, c.refusals
	}
	return g, nil
}

// build compiles the bundle. It recovers from a panic by rejecting the bundle, so that a bug cannot affect the
// live generation.
func (c *compiler) build() {
	defer func() {
		if p := recover(); p != nil {
			c.logger.Error("internal error while compiling a bundle", "panic", p, "stack", string(debug.Stack()))
			c.refusals.addf("", "internal error while compiling: %v", p)
		}
	}()
	if err := c.g.bundle.CheckSupported(); err != nil {
		c.refusals.addf("", "%v", err)
		return
	}
	if c.readListeners(); len(c.refusals) > 0 {
		return
	}
	c.g.timeouts = model.ClientTimeoutsOf(c.listeners[0])
	c.g.cacheBytes = model.CacheBytesOf(c.listeners[0])
	c.g.noLocal = c.listeners[0].GetNoLocalBackends()
	c.env.NoLocal = c.g.noLocal
	if c.previous == nil { // otherwise the live config applies until the swap
		c.registry.ForbidLocal(c.g.noLocal)
	}
	c.readTracing()
	c.readCertificates()
	c.buildServices()
	c.tcpNames = c.tcpPools()
	c.buildRoutes(c.buildPools())
	c.buildTCPRoutes()
	if len(c.refusals) == 0 {
		c.bindPorts() // last, because it has external effects
	}
}

const fieldTracing = "server.tracing"

// tracer is the compiled form of server.tracing.
type tracer struct {
	resource  *resourcev1.Tracing
	policy    *tracing.Policy
	collector *tracing.Collector
}

// readTracing compiles the main listener's tracing settings, which apply to all listeners.
func (c *compiler) readTracing() {
	resource := c.listeners[0].GetTracing()
	if resource == nil {
		return
	}
	collector, err := otlpCollector(resource)
	if err != nil {
		c.refusals.addf(fieldTracing, "%v", err)
		return
	}
	c.g.tracer = &tracer{resource, tracing.NewPolicy(c.traces, resource.GetPercent()/100, resource.GetContinueTraces()), collector}
}

func otlpCollector(r *resourcev1.Tracing) (*tracing.Collector, error) {
	u, err := url.Parse(r.GetEndpoint())
	if err != nil {
		return nil, fmt.Errorf("endpoint: %w", err)
	}
	c := &tracing.Collector{URL: u, HTTP: r.GetProtocol() == "http", Service: r.GetService(), Headers: make(map[string]string)}
	for _, f := range r.GetHeaders() {
		c.Headers[f.GetName()] = f.GetValue()
	}
	if len(r.GetCaPem()) > 0 {
		roots := x509.NewCertPool()
		if !roots.AppendCertsFromPEM(r.GetCaPem()) {
			return nil, errors.New("ca_file: no valid certificate found")
		}
		c.TLS = &tls.Config{RootCAs: roots}
	}
	return c, nil
}

// Tracing reports whether tracing is enabled.
func (n *Node) Tracing() bool {
	live := n.live.Load()
	return live != nil && live.tracer != nil
}

// configureTracing points the exporter at the generation's collector. An unchanged collector keeps its
// connection.
func (g *Generation) configureTracing(old *Generation) {
	if g.tracer != nil && (old == nil || old.tracer == nil || !proto.Equal(old.tracer.resource, g.tracer.resource)) {
		g.node.traces.SetCollector(g.tracer.collector)
	}
}

// Refusal is one reason why a node cannot serve a bundle.
type Refusal struct {
	// Field is the config key or flag to fix, such as "server.port" or "--listen". It may be empty.
	Field string
	// Reason is a message for the operator.
	Reason string
}

// String returns "field: reason".
func (r Refusal) String() string {
	if r.Field == "" {
		return r.Reason
	}
	return r.Field + ": " + r.Reason
}

// Refusals lists the reasons a node cannot serve a bundle. It is never empty when used as an error.
type Refusals []Refusal

func (r Refusals) Error() string {
	all := make([]string, 0, len(r))
	for _, one := range r {
		all = append(all, one.String())
	}
	return strings.Join(all, "; ")
}

// maxRefusals caps the number of refusals, since the same mistake may affect 100,000 routes.
const maxRefusals = 50

func (r *Refusals) addf(field, format string, args ...any) {
	if len(*r) > maxRefusals {
		return
	}
	one := Refusal{Field: field, Reason: fmt.Sprintf(format, args...)}
	if len(*r) == maxRefusals {
		one = Refusal{Reason: "and more"}
	}
	if !slices.Contains(*r, one) {
		*r = append(*r, one)
	}
}
