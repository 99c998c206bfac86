package proxy

import (
	"cmp"
	"net"
	"net/netip"
	"time"

	"github.com/pyserve/pyserve/node/proxy/tunnel"
	"github.com/pyserve/pyserve/node/upstream"
)

// TunnelOrigin describes the request that opened a tunnel.
type TunnelOrigin struct {
	RequestID  string        `json:"request_id"`
	Client     netip.Addr    `json:"client"`
	ServerName string        `json:"server_name,omitempty"` // of a TCP route's connection
	Began      time.Time     `json:"began"`
	Before     tunnel.Totals `json:"before"` // traffic in earlier processes
}

// TunnelRecord describes a tunnel to the process that takes it over. The format must stay compatible across
// versions: fields may be added but not changed.
type TunnelRecord struct {
	Route     string        `json:"route"`
	Key       string        `json:"key"`                // the route's model.MatchKey
	Listener  string        `json:"listener,omitempty"` // empty for the main listener
	Backend   string        `json:"backend"`            // host:port
	Endpoint  string        `json:"endpoint,omitempty"`
	WebSocket bool          `json:"websocket"`
	State     tunnel.State  `json:"state"`
	Origin    *TunnelOrigin `json:"origin,omitempty"`
}

// NewTunnelRecord describes a tunnel that this package started.
func NewTunnelRecord(s tunnel.Suspended) TunnelRecord {
	owner := s.Owner.(TunnelOwner)
	r := TunnelRecord{Route: owner.Route, Key: owner.Key, Listener: owner.Listener, WebSocket: s.WebSocket, State: s.State}
	if owner.Backend != nil {
		r.Backend, r.Endpoint = owner.Backend.Address(), owner.Backend.Endpoint()
	}
	if owner.Origin != nil {
		origin := *owner.Origin
		origin.Before.Add(s.Totals)
		r.Origin = &origin
	}
	return r
}

// Adopt takes over a tunnel from another process and takes ownership of the connections. route is the route
// with the tunnel's key, or nil. If the route no longer uses the tunnel's backend, the tunnel is closed as it
// would be after an apply.
func (p *Proxy) Adopt(r TunnelRecord, route *Route, client, backend *net.TCPConn) error {
	t := tunnel.Tunnel{
		Client: client, Backend: backend, FromClient: r.State.ToBackend.Pending, FromBackend: r.State.ToClient.Pending,
		WebSocket: r.WebSocket, Idle: r.State.Idle, State: &r.State,
	}
	owner := TunnelOwner{Route: r.Route, Key: r.Key, Listener: r.Listener, Origin: r.Origin}
	pool, at := route.plainBackend(r.Backend)
	var permit upstream.Permit
	if at != nil {
		at = cmp.Or(at.EndpointAt(r.Endpoint), at)
		owner.Backend, t.Backend = at, at.Adopt(backend)
		if pool.HasCircuitBreaker() {
			permit, _ = pool.AcquireFor(at) // an open tunnel may exceed the limit
		}
	}
	t.Owner, t.Ended = owner, releasing(permit, tunnelLog(p.Logger, r.Route, r.Origin))
	if err := p.tunnels.Start(t); err != nil {
		permit.Release(upstream.Permit{})
		return err
	}
	return nil
}

// plainBackend returns the route's non-TLS backend at address and its pool, or nil. r may be nil.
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
