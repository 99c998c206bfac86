package proxy

import (
	"net/http"
	"net/netip"
	"slices"
	"time"

	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/filter/cors"
)

// Maintenance takes a route out of service temporarily. Clients receive a 503 that states the end time.
type Maintenance struct {
	Until time.Time
	// Allow lists the networks whose clients are still served. IPv4 networks are not mapped into IPv6.
	Allow []netip.Prefix
}

// SetMaintenance replaces the set of routes in maintenance, keyed by name. It takes effect immediately and
// persists across generations.
func (p *Proxy) SetMaintenance(routes map[string]Maintenance) {
	if len(routes) == 0 {
		p.maintenance.Store(nil)
		return
	}
	p.maintenance.Store(&routes)
}

// checkMaintenance rejects the request if its route is in maintenance.
func (x *Exchange) checkMaintenance() *Failure {
	routes := x.maintenance.Load()
	if routes == nil {
		return nil
	}
	m, closed := (*routes)[x.route.name]
	// The CORS preflight must succeed, or the browser would report a network error instead of the 503.
	if !closed || x.route.cors != nil && cors.Announced(&x.Request) != nil {
		return nil
	}
	now := time.Now()
	if !now.Before(m.Until) || slices.ContainsFunc(m.Allow,
		func(n netip.Prefix) bool { return n.Contains(x.client.RealIP.Unmap()) }) {
		return nil
	}
	var header filter.Header
	header.AddRetryAfter(m.Until.Sub(now))
	f := refused(http.StatusServiceUnavailable,
		"This site is in maintenance until "+m.Until.UTC().Format("15:04 MST on 2 January 2006")+".", nil)
	f.header = header.Buf
	f.setting = "none: run pyservectl maintenance end " + x.route.name + " to reopen the route"
	return f
}

// InMaintenance reports whether the named route is in maintenance and client is not in its allowlist.
func (p *Proxy) InMaintenance(route string, client netip.Addr) bool {
	routes := p.maintenance.Load()
	if routes == nil {
		return false
	}
	m := (*routes)[route]
	return time.Now().Before(m.Until) && !slices.ContainsFunc(m.Allow, func(n netip.Prefix) bool { return n.Contains(client) })
}
