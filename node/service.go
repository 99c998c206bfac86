package node

import (
	"crypto/tls"
	"net/netip"
	"slices"
	"sync/atomic"

	"github.com/pyserve/pyserve/node/downstream/certificates"
	"github.com/pyserve/pyserve/node/downstream/connserver"
	"github.com/pyserve/pyserve/node/downstream/listener"
	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/telemetry/recentrequests"
)

// port is a bound address with its connections. Generations share it as long as they have a listener with the same address.
type port struct {
	*listener.Listener
	server  *connserver.Server
	address string // as configured
	// serving is what clients of the port get: one atomic store changes routes, certificate and everything else. Nil: nothing.
	serving atomic.Pointer[service]
}

// service is a listener resource as one generation serves it. It is immutable once the generation is live.
type service struct {
	generation *Generation
	name       string // of the resource
	number     uint32 // the port in the resource
	table      *proxy.Table
	routes     routeSet
	asked      *recentrequests.Asked  // what the routes compare
	tls        *certificates.Selector // nil: plain HTTP
	// proxyProtocol has the networks whose connections begin with a PROXY protocol header.
	proxyProtocol []netip.Prefix

	port  *port
	bound bool // whether the port was bound for this generation
	// http3 accepts connections on the UDP port. Nil: HTTP/3 is off.
	http3      *listener.HTTP3
	http3Bound bool // as bound
}

// connections returns the number of open connections, of all protocols.
func (s *service) connections() int {
	if s.http3 == nil {
		return s.port.Connections()
	}
	return s.port.Connections() + s.http3.Connections()
}

// Pin implements [proxy.Source]. The port of a removed listener keeps a pin until it is drained, so its last service stays valid.
func (p *port) Pin() (table *proxy.Table, unpin func()) {
	for {
		s := p.serving.Load()
		if s == nil {
			return nil, func() {}
		}
		if s.generation.pin() {
			return s.table, s.generation.unpinFunc
		}
		// The generation was replaced and released after the load, so there is a newer service.
	}
}

// tls is called for each connection, so that an apply replaces routes and certificate at the same moment.
func (p *port) tls() *tls.Config {
	if s := p.serving.Load(); s != nil && s.tls != nil {
		return s.tls.Config()
	}
	return nil
}

// http3TLS is tls for HTTP/3.
func (p *port) http3TLS() *tls.Config {
	if s := p.serving.Load(); s != nil && s.tls != nil {
		return s.tls.HTTP3Config()
	}
	return nil
}

// proxyProtocolNetworks is called for each connection, like tls.
func (p *port) proxyProtocolNetworks() []netip.Prefix {
	if s := p.serving.Load(); s != nil {
		return s.proxyProtocol
	}
	return nil
}

// routeSet identifies the routes that a listener serves. Listeners with the same set share a routing table.
type routeSet struct {
	listener string // its name, if a route names it; otherwise empty
	others   bool   // also the routes that name no listener
}

// has reports whether the set contains a route that names these listeners.
func (s routeSet) has(listeners []string) bool {
	if len(listeners) == 0 {
		return s.others
	}
	return slices.Contains(listeners, s.listener)
}
