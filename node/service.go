package node

import (
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/pyserve/pyserve/node/certificates"
	"github.com/pyserve/pyserve/node/downstream/connserver"
	"github.com/pyserve/pyserve/node/downstream/listener"
	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/proxy/tcp"
	"github.com/pyserve/pyserve/node/telemetry/recentrequests"
)

// port is a bound address and its connections. Generations share it while they have a listener on that
// address.
type port struct {
	*listener.Listener
	server  *connserver.Server
	address string // configured host:port
	// awaitsAddress is set if the address was missing at startup, and has not been seen since.
	awaitsAddress atomic.Bool
	// serving is the active service, or nil. One atomic store switches routes, certificates and all other
	// settings.
	serving atomic.Pointer[service]
}

// service is a listener as configured in one generation. It is immutable once the generation is live.
type service struct {
	generation *Generation
	name       string // resource name
	number     uint32 // configured port
	table      *proxy.Table
	tcp        *tcp.Table // nil without TCP routes
	routes     routeSet
	sampled    *recentrequests.SampledFields // headers and parameters used by route conditions
	tls        *certificates.Selector        // nil for plain HTTP
	// proxyProtocol lists the networks that must send a PROXY protocol header.
	proxyProtocol []netip.Prefix

	port  *port
	bound bool // port was bound for this generation
	// http3 accepts connections on the UDP port. It is nil if HTTP/3 is disabled.
	http3      *listener.HTTP3
	http3Bound bool // http3 was bound for this generation
}

// connections returns the number of open connections across all protocols.
func (s *service) connections() int {
	if s.http3 == nil {
		return s.port.Connections()
	}
	return s.port.Connections() + s.http3.Connections()
}

// number returns the bound TCP port.
func (p *port) number() int { return p.Socket().Addr().(*net.TCPAddr).Port }

// Pin implements [proxy.TableProvider]. A removed listener's port holds a pin until it is drained, so its last
// service remains valid.
func (p *port) Pin() (table *proxy.Table, unpin func()) {
	for {
		s := p.serving.Load()
		if s == nil {
			return nil, func() {}
		}
		if s.generation.pin() {
			return s.table, s.generation.unpinFunc
		}
		// The generation was replaced and released after p.serving was loaded, so retry with the newer service.
	}
}

// tls returns the current TLS config, or nil. It is called per connection, so that an apply switches routes
// and certificates together.
func (p *port) tls() *tls.Config {
	if s := p.serving.Load(); s != nil && s.tls != nil {
		return s.tls.Config()
	}
	return nil
}

// http3TLS is like tls, for HTTP/3.
func (p *port) http3TLS() *tls.Config {
	if s := p.serving.Load(); s != nil && s.tls != nil {
		return s.tls.HTTP3Config()
	}
	return nil
}

// proxyProtocolNetworks returns the networks that must send a PROXY protocol header. It is called per
// connection.
func (p *port) proxyProtocolNetworks() []netip.Prefix {
	if s := p.serving.Load(); s != nil {
		return s.proxyProtocol
	}
	return nil
}

// routeSet identifies the routes that a listener serves. Listeners with the same set share a routing table.
type routeSet struct {
	listener string // the listener's name if any route references it
	others   bool   // whether routes that name no listener are included
}

// has reports whether a route restricted to the given listeners belongs to the set.
func (s routeSet) has(listeners []string) bool {
	if len(listeners) == 0 {
		return s.others
	}
	return slices.Contains(listeners, s.listener)
}

// oldListeners drains the sockets of removed and moved listeners in the background, without a timeout.
type oldListeners struct {
	logger   *slog.Logger
	draining sync.WaitGroup
}

// drain starts draining the old generation's sockets that the next generation has not taken over. Connections
// that remain when ctx is done are closed. It must be called before old is unpinned, and with Node.mu held so
// that Stop does not miss the drain.
func (o *oldListeners) drain(ctx context.Context, old, next *Generation) {
	for _, s := range old.services {
		successor := next.onPort(s.port)
		var pinned *Generation
		if successor == nil {
			pinned = old // next has no routes for the port's remaining clients
		}
		if s.http3 != nil && (successor == nil || successor.http3 != s.http3) {
			s.http3.StopAccepting()
			o.start(ctx, s.http3, pinned, "closed the remaining HTTP/3 connections of an old listener")
		}
		if successor == nil {
			o.start(ctx, s.port, pinned, "closed the remaining connections of an old listener")
		}
	}
}

// drainer is a TCP or HTTP/3 listener.
type drainer interface {
	Address() string
	Drain(context.Context) error
}

// start drains l in the background. If g is non-nil, it stays pinned until the drain ends. start logs message if
// connections had to be closed.
func (o *oldListeners) start(ctx context.Context, l drainer, g *Generation, message string) {
	if g != nil {
		g.pin()
	}
	o.draining.Go(func() {
		if g != nil {
			defer g.unpin()
		}
		if err := l.Drain(ctx); err != nil {
			o.logger.Info(message, "address", l.Address(), "error", err)
		}
	})
}

// wait blocks until all old listeners are drained.
func (o *oldListeners) wait() { o.draining.Wait() }
