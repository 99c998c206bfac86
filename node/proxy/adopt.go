package proxy

import (
	"net"
	"net/netip"
	"time"

	"github.com/pyserve/pyserve/node/proxy/tunnel"
	"github.com/pyserve/pyserve/node/upstream"
)

// TunnelOrigin is the request that opened a tunnel.
type TunnelOrigin struct {
	RequestID string        `json:"request_id"`
	Client    netip.Addr    `json:"client"`
	Began     time.Time     `json:"began"`
	Before    tunnel.Totals `json:"before"` // the traffic in earlier processes
}

// TunnelRecord describes a tunnel to the process that continues it. It is sent between versions of the program, so fields can be
// added, but not changed.
type TunnelRecord struct {
	Route     string        `json:"route"`
	Key       string        `json:"key"`                // the route's config.MatchKey
	Listener  string        `json:"listener,omitempty"` // empty: the main one, as in versions without others
	Backend   string        `json:"backend"`            // host:port
	WebSocket bool          `json:"websocket"`
	State     tunnel.State  `json:"state"`
	Origin    *TunnelOrigin `json:"origin,omitempty"`
}

// NewTunnelRecord describes a tunnel of this package.
func NewTunnelRecord(s tunnel.Suspended) TunnelRecord {
	owner := s.Owner.(TunnelOwner)
	r := TunnelRecord{Route: owner.Route, Key: owner.Key, Listener: owner.Listener, WebSocket: s.WebSocket, State: s.State}
	if owner.Backend != nil {
		r.Backend = owner.Backend.Address()
	}
	if owner.Origin != nil {
		origin := *owner.Origin
		origin.Before.Add(s.Totals)
		r.Origin = &origin
	}
	return r
}

// Adopt continues a tunnel of another process. route is the one that matches the same requests, or nil. If it does not lead to the
// tunnel's backend any more, the tunnel ends as after an apply. Adopt owns the connections.
func (p *Proxy) Adopt(r TunnelRecord, route *Route, client, backend *net.TCPConn) error {
	t := tunnel.Tunnel{
		Client: client, Backend: backend, FromClient: r.State.ToBackend.Pending, FromBackend: r.State.ToClient.Pending,
		WebSocket: r.WebSocket, Idle: r.State.Idle, State: &r.State,
	}
	owner := TunnelOwner{Route: r.Route, Key: r.Key, Listener: r.Listener, Origin: r.Origin}
	pool, at := route.plainBackend(r.Backend)
	var permit upstream.Permit
	if at != nil {
		owner.Backend, t.Backend = at, at.Adopt(backend)
		if pool.HasCircuitBreaker() {
			permit, _ = pool.AcquireFor(at) // a tunnel that is open stays open above the limit
		}
	}
	t.Owner, t.Ended = owner, releasing(permit, tunnelLog(p.Logger, r.Route, r.Origin))
	if err := p.tunnels.Start(t); err != nil {
		permit.Release(upstream.Permit{})
		return err
	}
	return nil
}

// plainBackend returns the backend without TLS at an address, and its pool. They are nil if a nil route or r has none.
func (r *Route) plainBackend(address string) (*upstream.Pool, *upstream.Backend) {
	if r == nil {
		return nil, nil
	}
	for _, p := range r.EachPool {
		for _, m := range p.Members() {
			if m.Backend.Address() == address && m.Backend.Spec().TLS == nil {
				return p, m.Backend
			}
		}
	}
	return nil, nil
}
