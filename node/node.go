// Package node is the data plane. It serves one generation of the config and replaces it without interrupting
// requests, tying together listeners, the proxy, backends and health checks. Package agent supplies the
// bundles; this package does not talk to the control plane or to other nodes.
//
// Call [New], then [Node.Prepare] followed by [Node.Apply] or [Node.Discard] for each bundle, and finally
// [Node.Stop]. Other methods may be called at any time.
package node

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/budget"
	"github.com/pyserve/pyserve/node/certificates"
	"github.com/pyserve/pyserve/node/challenge"
	"github.com/pyserve/pyserve/node/downstream/listener"
	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/filter/auth"
	"github.com/pyserve/pyserve/node/filter/mirror"
	"github.com/pyserve/pyserve/node/filter/ratelimit"
	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/proxy/tcp"
	"github.com/pyserve/pyserve/node/proxy/tunnel"
	"github.com/pyserve/pyserve/node/source/files"
	"github.com/pyserve/pyserve/node/telemetry/accesslog"
	"github.com/pyserve/pyserve/node/telemetry/meter"
	"github.com/pyserve/pyserve/node/telemetry/recentrequests"
	"github.com/pyserve/pyserve/node/telemetry/tracing"
	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/upstream/concurrency"
	"github.com/pyserve/pyserve/node/upstream/dns"
	"github.com/pyserve/pyserve/node/upstream/health"
	"github.com/pyserve/pyserve/node/wire/batch"
	"github.com/pyserve/pyserve/node/wire/loop"
	"github.com/pyserve/pyserve/node/wire/splice"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// ErrPrepared is returned by Prepare if the previous generation was neither applied nor discarded.
var ErrPrepared = errors.New("node: another generation is already prepared")

// Options configures a Node. The zero value is valid.
type Options struct {
	// Name identifies the node in logs and to its peers. If empty, health checks and rate limits are not
	// shared.
	Name string
	// Listen optionally overrides the main listener's host:port.
	Listen string
	// ListenAt overrides the host:port of additional listeners, by name.
	ListenAt map[string]string
	// OwnPort optionally returns the host:port of additional listeners not in ListenAt, so that several nodes
	// can share a machine.
	OwnPort func(listener string) string
	// Memory is the memory budget for traffic. Nil means no limit.
	Memory *budget.Budget
	// WriteBatching determines when socket writes are batched.
	WriteBatching batch.Mode
	// EventLoops determines when connections are served on event loops.
	EventLoops batch.Mode
	// Files configures the routes that serve files.
	Files files.Options
	// Logger is optional.
	Logger *slog.Logger
	// Registerer, if non-nil, holds the node's metrics until Stop returns.
	Registerer prometheus.Registerer
	// AccessLog, if non-nil, records every request. The caller closes it after Stop.
	AccessLog *accesslog.Log
	// TunnelRemovalTime is the duration over which tunnels are closed after their route or backend is
	// removed. Zero means 10 s.
	TunnelRemovalTime time.Duration
	// PublishVotes, if non-nil, broadcasts health probe results to the other nodes, which pass them to
	// [Node.ReceiveVotes]. It returns the signed message for [Node.Votes] to yield, or "" if other nodes must
	// not relay the message. It must not block or call the Node.
	PublishVotes func(message []byte) (signed string)
	// PeerCapacity optionally returns the number of additional tunnels that the other nodes can accept, which
	// paces Drain. It must be fast.
	PeerCapacity func() int
	// Inherited holds the listening sockets inherited from the previous process.
	Inherited []ListenSocket
	// InheritedHTTP3 holds the inherited UDP sockets.
	InheritedHTTP3 []InheritedHTTP3
	// Activated holds sockets opened by a supervisor, which keeps them open across restarts so that clients
	// queue instead of being refused. A listener uses the activated socket that matches its address. The node
	// closes its own copies of the descriptors.
	Activated []*net.TCPListener
	// RequestQuota requests shared rate limit quota from the nodes passed to SetMembers. If nil, this is the
	// only node.
	RequestQuota RequestQuota

	// Tests set these to replace the network; see upstream.Options.
	resolver    dns.Resolver
	dialContext func(ctx context.Context, network, address string) (net.Conn, error)
	inspectTask func() func(func() bool) // see loop.Options.Inspect
}

// Node is a data plane instance: it accepts client connections and proxies their traffic. It is safe for
// concurrent use.
type Node struct {
	flags        addressFlags
	logger       *slog.Logger
	registry     *upstream.Registry
	prober       *health.Prober
	outliers     *outliers
	quotas       *quotaSync
	sharer       *concurrency.Sharer
	batcher      *batch.Batcher // nil if writes are not batched
	loops        *loop.Set      // may be nil
	tunnels      *tunnel.Set
	proxy        *proxy.Proxy
	tcp          tcpForwarder
	mirrors      *mirror.Sender
	traces       *tracing.Exporter
	recent       *recentrequests.Sample
	meter        *meter.Set
	peerCapacity func() int
	certificates *certificates.Store
	auth         *auth.Set
	handshakes   handshakeFailures
	files        *files.Library
	filterCache  filter.Cache // guarded by mu

	proxyHeaders listener.HeaderCounter
	limit        *listener.Limit // client connection limit
	http3        *http3Listeners
	oldListeners oldListeners

	inherited inheritedSockets // guarded by mu
	activated activatedSockets
	replaced  atomic.Bool // see Replace

	maintenance atomic.Pointer[map[string]proxy.Maintenance] // by route name

	registerer prometheus.Registerer
	collector  *collector // nil if not registered
	accessLog  *accesslog.Log

	live          atomic.Pointer[Generation] // nil if not serving
	stopping      atomic.Bool                // set by Stop
	draining      atomic.Bool                // set by Drain, cleared by Undrain
	drainingSince time.Time                  // guarded by mu; constant once stopping
	changed       notifier                   // returned by Changed

	generations sync.WaitGroup // generations whose backends are not released yet
	background  sync.WaitGroup // goroutines that close waits for

	// lifetime is canceled when Stop finishes or times out. This stops the background goroutines and closes
	// the connections of replaced listeners.
	lifetime    context.Context
	endLifetime context.CancelFunc

	created time.Time
	stopped chan struct{} // closed when Stop has finished

	// mu guards prepared, and serializes Prepare, Apply, Discard, Drain, Undrain and the start of Stop.
	// Requests and status methods do not take it. Lock order: mu, then the locks in listener, upstream and
	// tunnel.
	mu       sync.Mutex
	prepared *Generation
}

// New returns a node that serves nothing until the first Apply. It fails if metrics cannot be registered.
func New(o Options) (*Node, error) {
	logger := o.Logger
	if logger == nil {
		logger = slog.New(slog.DiscardHandler)
	}
	if o.Name != "" {
		logger = logger.With("node", o.Name)
	}
	counts, err := meter.NewSet(meter.Options{Classes: proxy.Classes(), RejectReasons: proxy.RejectReasons()})
	if err != nil {
		return nil, err
	}
	batcher := batch.New(o.WriteBatching, logger)
	n := &Node{
		flags: addressFlags{o.Listen, o.ListenAt, o.OwnPort}, logger: logger, registerer: o.Registerer,
		meter: counts, accessLog: o.AccessLog, peerCapacity: o.PeerCapacity,
		inherited: inheritedSockets{o.Inherited, o.InheritedHTTP3}, activated: o.Activated,
		tcp: tcpForwarder{logger: logger, recheck: newNotifier()}, oldListeners: oldListeners{logger: logger},
		certificates: certificates.NewStore(), auth: auth.NewSet(logger),
		tunnels: tunnel.NewSet(tunnel.Options{Spread: o.TunnelRemovalTime, Batcher: batcher}), batcher: batcher,
		mirrors: mirror.NewSender(), traces: tracing.NewExporter(o.Name, logger), recent: recentrequests.New(),
		changed: newNotifier(), stopped: make(chan struct{}), created: time.Now(),
	}
	n.loops = loop.New(loop.Options{
		Mode: o.EventLoops, Batcher: batcher, OpenFiles: listener.MaxOpenFiles(), Logger: logger, Inspect: o.inspectTask,
	})
	if o.Memory != nil {
		n.auth.SizeCaches(o.Memory.Limit())
	}
	n.files = files.NewLibrary(o.Files, logger)
	n.limit = listener.NewLimit(0, n.tunnels.Len)
	n.lifetime, n.endLifetime = context.WithCancel(context.Background())
	n.prober = health.NewProber(health.Options{Logger: logger, Self: o.Name, Publish: o.PublishVotes})
	n.outliers = newOutliers(n.prober, logger, n.changed.signal)
	n.background.Go(func() { n.outliers.run(n.lifetime.Done()) })
	n.quotas = newQuotaSync(o.Name, o.RequestQuota)
	n.background.Go(func() { n.quotas.run(n.lifetime) })
	n.sharer = newSharer(o.Name, o.RequestQuota)
	n.background.Go(func() { n.sharer.Run(n.lifetime) })
	n.registry = upstream.NewRegistry(upstream.Options{
		Logger: logger, Added: n.prober.Watch, Removed: n.prober.Unwatch, Failed: n.prober.Failed, Served: n.prober.Served,
		Changed: n.verdictChanged, MaxConns: listener.DefaultMaxConnections(listener.MaxOpenFiles()),
		CloseIdleServices: n.auth.CloseIdle, Draining: n.tunnels.Recheck, Batcher: batcher,
		Resolver: o.resolver, DialContext: o.dialContext,
		EndpointsChanged: func() { n.outliers.wake.signal(); n.tcp.recheck.signal(); n.changed.signal() },
	})
	n.auth.UseDialer(n.registry.DialAuth)
	n.traces.UseDialer(n.registry.DialService)
	n.proxy, err = proxy.New(proxy.Options{
		Tunnels: n.tunnels, Meter: counts, Challenges: &n.certificates.Challenges, AccessLog: o.AccessLog, Logger: logger,
		Mirrors: n.mirrors, Sample: n.recent, Memory: o.Memory, Loops: n.loops,
	})
	if err == nil {
		err = n.registerMetrics()
	}
	if err != nil {
		n.close()
		return nil, err
	}
	n.http3 = &http3Listeners{
		logger: logger, proxy: n.proxy, certificates: n.certificates, serverID: listener.ServerIDOf(o.Name),
	}
	n.tcp.server = tcp.Server{Proxy: n.proxy, Tunnels: n.tunnels, AccessLog: o.AccessLog}
	n.background.Go(n.clean)
	n.background.Go(func() { n.tcp.closeUnhealthy(n.lifetime, n.live.Load) })
	n.background.Go(func() { n.proxy.Cache().Run(n.lifetime.Done()) })
	return n, nil
}

// close releases the resources created by New.
func (n *Node) close() {
	n.endLifetime()
	n.background.Wait()
	n.prober.Close()
	n.mirrors.Close()
	n.traces.Close()
	n.registry.Close()
	n.auth.Close()
	n.files.Close()
	n.loops.Close()
	n.batcher.Close()
	splice.CloseIdle() // process-wide; other nodes in the process reopen pipes as needed
	n.meter.Unregister()
	if n.collector != nil {
		n.registerer.Unregister(n.collector)
	}
	n.inherited.close()
	n.activated.close()
}

// Prepare builds a generation from a bundle without affecting the live one. It compiles routes, certificates
// and pools, reusing unchanged ones, and binds new addresses. The caller must pass the result to Apply or
// Discard. release identifies the bundle in status reports and logs. The error is Refusals, ErrPrepared or
// ErrStopping.
func (n *Node) Prepare(release *fleetv1.Release, b *bundle.Bundle) (*Generation, error) {
	return n.prepare(release, b, false)
}

// PrepareStored is like Prepare, for a bundle that the node served before it restarted. A listener whose IP
// address is missing, such as that of a VPN, waits for the address instead of failing the other listeners.
func (n *Node) PrepareStored(release *fleetv1.Release, b *bundle.Bundle) (*Generation, error) {
	return n.prepare(release, b, true)
}

func (n *Node) prepare(release *fleetv1.Release, b *bundle.Bundle, stored bool) (*Generation, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.stopping.Load() {
		return nil, ErrStopping
	}
	if n.prepared != nil {
		return nil, ErrPrepared
	}
	g, err := n.compile(release, b, stored)
	if err != nil {
		return nil, err
	}
	n.prepared = g
	n.sharer.Prepare(g.clusterLimits())
	return g, nil
}

// Discard releases a prepared generation. It is a no-op if g is nil or no longer prepared.
func (n *Node) Discard(g *Generation) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if g != nil && n.prepared == g {
		n.discardPrepared()
	}
}

// SetSharedSecrets sets the cluster-wide secrets, which make sticky cookies and TLS sessions valid on every
// node. New cookies and sessions use the first secret, and all secrets are accepted. Until the first call,
// cookies and sessions are valid only in this process.
func (n *Node) SetSharedSecrets(shared [][]byte) {
	n.certificates.SetSecrets(shared)
	if err := n.proxy.SetStickySecrets(shared); err != nil {
		n.logger.Error("invalid secrets for sticky cookies; keeping the current ones", "error", err)
	}
}

// SetSessionKey sets the key for the cookies of auth.oidc, or removes it if key is nil.
func (n *Node) SetSessionKey(key []byte) error { return n.auth.SetSessionKey(key) }

// SetIssuedCertificates replaces the certificates issued by the control node, effective from the next handshake.
// Invalid certificates are skipped and reported in the returned error.
func (n *Node) SetIssuedCertificates(issued []certificates.Pair) error {
	return n.certificates.SetIssued(issued)
}

// SetChallenges replaces the pending ACME challenges, effective immediately. They are answered on every
// listener, before routing. Invalid ones are skipped and reported in the error.
func (n *Node) SetChallenges(open []challenge.Challenge) error {
	return n.certificates.Challenges.Replace(open)
}

// SetDrained replaces the set of backends that an operator has drained, keyed by address.
func (n *Node) SetDrained(backends map[string]upstream.Drain) { n.registry.SetDrained(backends) }

// discardPrepared discards the prepared generation, which must exist. The caller holds mu.
func (n *Node) discardPrepared() {
	g := n.prepared
	n.prepared = nil
	n.sharer.Prepare(nil)
	g.discard()
}

// Apply makes a prepared generation live. In-flight requests finish on their original generation, whose
// backends are then released. Tunnels whose route or backend is gone are closed over
// Options.TunnelRemovalTime. Apply ignores a generation that is no longer prepared, because Stop may have
// discarded it.
func (n *Node) Apply(g *Generation) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if g == nil || n.prepared != g {
		n.logger.Warn("ignoring a generation that is no longer prepared")
		return
	}
	n.prepared = nil
	n.serve(g)
}

// serve implements Apply. The caller holds mu.
func (n *Node) serve(g *Generation) {
	old := n.live.Load()
	n.http3.start(g, old)
	n.proxy.SetClientTimeouts(g.timeouts.RequestHeader, g.timeouts.KeepAlive)
	n.outliers.serve(g)
	n.quotas.setGeneration(g)
	n.sharer.Use(g.clusterLimits())
	if n.registry.ForbidLocal(g.noLocal) {
		n.auth.CloseIdle()
	}
	g.configureTracing(old)
	g.activateSites(old)
	n.live.Store(g)
	n.proxy.ConfigChanged()
	n.flags.warnUnused(n.logger, g, old)
	n.activated.warnUnused(n.logger, g, old)
	n.registry.StartServing()
	n.inherited.close() // unclaimed sockets are no longer configured
	for _, s := range g.services {
		s.port.serving.Store(s)
		if s.bound {
			s.port.Start()
			n.logger.Info("listening", "address", s.port.Address(), "listener", model.ListenerDisplayName(s.name))
		}
	}
	if old != nil {
		n.oldListeners.drain(n.lifetime, old, g)
		old.unpin()
	}
	g.configureCache()
	n.tunnels.Retain(g.keepsTunnel)
	n.tcp.recheck.signal()
	n.logger.Info("applied", "revision", g.release.GetRevision(), "routes", len(g.routes))
	n.changed.signal()
}

const cleanInterval = 10 * time.Second

// clean periodically frees idle rate limit state and old samples, and retries starting HTTP/3, until the node
// stops.
func (n *Node) clean() {
	tick := time.NewTicker(cleanInterval)
	defer tick.Stop()
	for {
		select {
		case <-n.lifetime.Done():
			return
		case now := <-tick.C:
			n.pruneSample(now)
			n.retryHTTP3()
			if g := n.live.Load(); g != nil {
				for _, r := range g.rateLimited {
					r.RateLimit().Tidy(ratelimit.Clock(now))
				}
			}
		}
	}
}

// pruneSample removes old keys from the sample, or all keys if sampling is disabled.
func (n *Node) pruneSample(now time.Time) {
	if g := n.live.Load(); g != nil && g.main().table.Sampled == nil {
		n.recent.Clear()
		return
	}
	n.recent.Tidy(now)
}

// notifier wakes one goroutine. Signals are coalesced.
type notifier chan struct{}

func newNotifier() notifier { return make(notifier, 1) }

// signal never blocks, so it may be called from hooks and under any lock.
func (n notifier) signal() {
	select {
	case n <- struct{}{}:
	default:
	}
}
