// Package node is the data plane: it serves one generation of the configuration and replaces it without interrupting requests.
// It assembles listener, forwarding, backends and health checks. It does not fetch bundles (package agent does), and knows
// neither control nor the network between the nodes.
//
// Order of calls: New; then, for each bundle, Prepare and either Apply or Discard; at the end Stop. Only Apply replaces the live
// generation. All other methods may be called at any time.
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
	"github.com/pyserve/pyserve/node/downstream/certificates"
	"github.com/pyserve/pyserve/node/downstream/challenge"
	"github.com/pyserve/pyserve/node/downstream/listener"
	"github.com/pyserve/pyserve/node/filter/auth"
	"github.com/pyserve/pyserve/node/filter/mirror"
	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/proxy/tunnel"
	"github.com/pyserve/pyserve/node/telemetry/accesslog"
	"github.com/pyserve/pyserve/node/telemetry/meter"
	"github.com/pyserve/pyserve/node/telemetry/recentrequests"
	"github.com/pyserve/pyserve/node/telemetry/tracing"
	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/upstream/health"
	"github.com/pyserve/pyserve/node/wire/splice"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// ErrPrepared is returned by Prepare if the last prepared generation was neither applied nor discarded.
var ErrPrepared = errors.New("node: another generation is already prepared")

// Options of a Node. The zero value works.
type Options struct {
	// Name of the node in logs, and among the nodes that share health checks and rate limits. Empty: the node shares nothing.
	Name string
	// Listen is the host:port of the main listener. Empty: that of its resource.
	Listen string
	// ListenAt is the host:port of further listeners, by name.
	ListenAt map[string]string
	// OwnPort returns the host:port of any other further listener, for several nodes on one machine. Nil: that of its resource.
	OwnPort func(listener string) string
	// Memory is the budget for traffic. Nil: there is no limit.
	Memory *budget.Budget
	// Logger may be nil: nothing is logged.
	Logger *slog.Logger
	// Registerer has the node's metrics until Stop returns. Nil: there are none.
	Registerer prometheus.Registerer
	// AccessLog records every request. The caller closes it after Stop. Nil: requests are not logged.
	AccessLog *accesslog.Log
	// TunnelRemovalTime is the time over which tunnels are closed after an apply has removed their route or backend. 0: 10 s.
	TunnelRemovalTime time.Duration
	// PublishVotes sends the results of health probes to all other nodes, which pass message to their ReceiveVotes. It returns the
	// message with this node's signature, for Votes, or "" if no other node may pass it on. It must not block or call the Node.
	// Nil: results are not shared.
	PublishVotes func(message []byte) (signed string)
	// PeerCapacity returns how many more tunnels the other nodes can accept together. Drain closes no more than that at a time.
	// It must return quickly. Nil: any number.
	PeerCapacity func() int
	// Inherited are the sockets for clients of a process that this one replaces.
	Inherited []ListenSocket
	// InheritedHTTP3 are its UDP sockets.
	InheritedHTTP3 []InheritedHTTP3
	// Activated are sockets that a supervisor has opened, and keeps open while the node restarts, so that clients wait instead of being refused.
	// Listeners with their addresses use them. The node closes its descriptors.
	Activated []*net.TCPListener
	// RequestQuota requests quota for shared rate limits from the nodes named by SetMembers. Nil: this is the only node.
	RequestQuota RequestQuota
}

// Node is a data plane. Its methods may be called concurrently.
type Node struct {
	listen       string
	listenAt     map[string]string
	ownPort      func(listener string) string
	logger       *slog.Logger
	registry     *upstream.Registry
	prober       *health.Prober
	outliers     *outliers
	quotas       *quotaSync
	tunnels      *tunnel.Set
	proxy        *proxy.Proxy
	mirrors      *mirror.Sender
	traces       *tracing.Exporter
	recent       *recentrequests.Sample
	meter        *meter.Set
	peerCapacity func() int
	certificates *certificates.Store
	auth         *auth.Set
	accessCache  accessCache // guarded by mu

	proxyHeaders listener.HeaderCounter
	limit        *listener.Limit // of client connections
	serverID     listener.ServerID
	http3        []*listener.HTTP3 // whose sockets are open, also those that are draining; guarded by mu
	http3Failure atomic.Pointer[http3Failure]

	inherited      []ListenSocket   // not used yet; guarded by mu
	inheritedHTTP3 []InheritedHTTP3 // the same
	activated      []*net.TCPListener
	replaced       atomic.Bool // see Replace

	maintenance atomic.Pointer[map[string]proxy.Maintenance] // by route name

	registerer prometheus.Registerer
	collector  *collector // nil: not registered
	accessLog  *accesslog.Log

	live          atomic.Pointer[Generation] // nil: nothing is served
	stopping      atomic.Bool                // set by Stop
	draining      atomic.Bool                // set by Drain, cleared by Undrain
	drainingSince time.Time                  // guarded by mu; constant once stopping
	changed       chan struct{}              // capacity 1

	generations  sync.WaitGroup // generations whose backends are not released yet
	oldListeners sync.WaitGroup // listeners that are draining because an apply has replaced them
	background   sync.WaitGroup // goroutines for outliers, rate limits and quotas

	// lifetime ends when Stop has run out of time or has finished. Then background goroutines stop, and connections of old
	// listeners are closed.
	lifetime    context.Context
	endLifetime context.CancelFunc

	created time.Time
	stopped chan struct{} // closed when Stop has finished

	// mu guards prepared. It serializes Prepare, Apply, Discard, Drain, Undrain and the start of Stop. Requests and status
	// methods do not take it. The locks of listener, upstream and tunnel are taken while mu is held, never the other way round.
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
	n := &Node{
		listen: o.Listen, listenAt: o.ListenAt, ownPort: o.OwnPort, logger: logger, registerer: o.Registerer, meter: counts, accessLog: o.AccessLog, peerCapacity: o.PeerCapacity,
		inherited: o.Inherited, inheritedHTTP3: o.InheritedHTTP3, activated: o.Activated,
		serverID:     listener.ServerIDOf(o.Name),
		certificates: certificates.NewStore(), auth: auth.NewSet(logger), accessCache: newAccessCache(),
		tunnels: tunnel.NewSet(tunnel.Options{Spread: o.TunnelRemovalTime}),
		mirrors: mirror.NewSender(), traces: tracing.NewExporter(o.Name, logger), recent: recentrequests.New(),
		changed: make(chan struct{}, 1), stopped: make(chan struct{}), created: time.Now(),
	}
	n.limit = listener.NewLimit(0, n.tunnels.Len)
	n.lifetime, n.endLifetime = context.WithCancel(context.Background())
	n.prober = health.NewProber(health.Options{Logger: logger, Self: o.Name, Publish: o.PublishVotes})
	n.outliers = newOutliers(n.prober, logger, n.signal)
	n.background.Go(func() { n.outliers.run(n.lifetime.Done()) })
	n.background.Go(n.clean)
	n.quotas = newQuotaSync(o.Name, o.RequestQuota)
	n.background.Go(func() { n.quotas.run(n.lifetime) })
	n.registry = upstream.NewRegistry(upstream.Options{
		Logger: logger, Added: n.prober.Watch, Removed: n.prober.Unwatch, Failed: n.prober.Failed, Served: n.prober.Served,
		Changed: n.verdictChanged, MaxConns: listener.DefaultMaxConnections(listener.MaxOpenFiles()),
		CloseIdleServices: n.auth.CloseIdle,
	})
	n.auth.UseDialer(n.registry.DialService)
	n.traces.UseDialer(n.registry.DialService)
	n.proxy, err = proxy.New(proxy.Options{
		Tunnels: n.tunnels, Meter: counts, Challenges: &n.certificates.Challenges, AccessLog: o.AccessLog, Logger: logger,
		Mirrors: n.mirrors, Sample: n.recent, Memory: o.Memory,
	})
	if err == nil {
		err = n.registerMetrics()
	}
	if err != nil {
		n.close()
		return nil, err
	}
	return n, nil
}

// close releases what New has created.
func (n *Node) close() {
	n.endLifetime()
	n.background.Wait()
	n.prober.Close()
	n.mirrors.Close()
	n.traces.Close()
	n.registry.Close()
	n.auth.Close()
	splice.CloseIdle() // the pipes belong to the process; another node in it opens new ones
	n.meter.Unregister()
	if n.collector != nil {
		n.registerer.Unregister(n.collector)
	}
	n.closeInherited()
	n.closeActivated()
}

// Prepare builds a generation from a bundle without touching the live one: routes, certificate, pools, and a bound listener if the
// address is new. Unchanged parts of the live generation are reused. The caller passes the result to Apply or Discard. release
// identifies the bundle in status and logs. The error is Refusals, ErrPrepared or ErrStopping.
func (n *Node) Prepare(release *fleetv1.Release, b *bundle.Bundle) (*Generation, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.stopping.Load() {
		return nil, ErrStopping
	}
	if n.prepared != nil {
		return nil, ErrPrepared
	}
	g, err := n.compile(release, b)
	if err != nil {
		return nil, err
	}
	n.prepared = g
	return g, nil
}

// Discard releases a prepared generation. It ignores nil, and a generation that is no longer prepared.
func (n *Node) Discard(g *Generation) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if g != nil && n.prepared == g {
		n.discardPrepared()
	}
}

// SetSharedSecrets sets the secrets that all nodes of the cluster share, so that each node accepts the sticky cookies and resumes the TLS
// sessions of the others. New cookies and sessions use the first secret; those of all are accepted. Until the first call, they are valid
// only for this process.
func (n *Node) SetSharedSecrets(shared [][]byte) {
	n.certificates.SetSecrets(shared)
	if err := n.proxy.SetStickySecrets(shared); err != nil {
		n.logger.Error("invalid secrets for sticky cookies; keeping the current ones", "error", err)
	}
}

// SetIssuedCertificates replaces the certificates that control has issued. It needs no apply: the next TLS handshakes use them. The error
// names those that cannot be read; the others are used.
func (n *Node) SetIssuedCertificates(issued []certificates.Pair) error {
	return n.certificates.SetIssued(issued)
}

// SetChallenges replaces the open challenges. Requests and handshakes of an authority get their response on every listener, before any route
// and without an apply. The error names invalid ones; the others are used.
func (n *Node) SetChallenges(open []challenge.Challenge) error {
	return n.certificates.Challenges.Replace(open)
}

// SetDrained replaces the backends that are out of rotation without a change of the configuration, by address.
func (n *Node) SetDrained(backends map[string]upstream.Drain) { n.registry.SetDrained(backends) }

// discardPrepared must be called with mu held, and only if a generation is prepared.
func (n *Node) discardPrepared() {
	g := n.prepared
	n.prepared = nil
	g.discard()
}

// Apply makes a prepared generation the live one. Requests in progress finish on the generation that they began with; its backends
// are released after the last one. A tunnel continues if the new generation still has its route and backend; other tunnels
// are closed over Options.TunnelRemovalTime. Apply ignores a generation that is no longer prepared, because Stop may have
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

// serve is Apply with mu held.
func (n *Node) serve(g *Generation) {
	n.startHTTP3(g)
	n.proxy.SetClientTimeouts(g.timeouts.RequestHeader, g.timeouts.KeepAlive)
	n.outliers.serve(g)
	n.quotas.setGeneration(g)
	n.applyTracing(g, n.live.Load())
	old := n.live.Swap(g)
	n.warnOfUnusedAddresses(g, old)
	n.warnOfUnusedSockets(g, old)
	n.registry.StartServing()
	n.closeInherited() // their addresses have changed
	for _, s := range g.services {
		s.port.serving.Store(s)
		if s.bound {
			s.port.Start()
			n.logger.Info("listening", "address", s.port.Address(), "listener", model.ShownListener(s.name))
		}
	}
	if old != nil {
		for _, s := range old.services {
			n.endHTTP3(s, g)
			if !g.usesPort(s.port) {
				n.drainOldPort(s)
			}
		}
		old.unpin()
	}
	n.tunnels.Retain(g.keepsTunnel)
	n.logger.Info("applied", "revision", g.release.GetRevision(), "routes", len(g.routes))
	n.signal()
}

// warnOfUnusedAddresses reports listeners of Options.ListenAt that the configuration does not have, or has no longer.
func (n *Node) warnOfUnusedAddresses(g, old *Generation) {
	for name, address := range n.listenAt {
		if g.service(name) == nil && (old == nil || old.service(name) != nil) {
			n.logger.Warn("--listen has an address for a listener that the configuration does not have", "listener", name, "address", address)
		}
	}
}

// drainOldPort drains the port of a removed or moved listener in the background, without a timeout. Its clients are served as before, so
// that the generation stays pinned. It must be called with mu held, so that Stop does not miss it, and before the generation is unpinned.
func (n *Node) drainOldPort(s *service) {
	s.generation.pin()
	n.oldListeners.Go(func() {
		defer s.generation.unpin()
		if err := s.port.Drain(n.lifetime); err != nil {
			n.logger.Info("closed the remaining connections of an old listener", "address", s.port.Address(), "error", err)
		}
	})
}
