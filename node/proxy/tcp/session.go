package tcp

import (
	"cmp"
	"errors"
	"net"
	"net/http"
	"time"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/proxy/tunnel"
	"github.com/pyserve/pyserve/node/telemetry/accesslog"
	"github.com/pyserve/pyserve/node/telemetry/failurelog"
	"github.com/pyserve/pyserve/node/telemetry/meter"
	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/upstream/selection"
	"github.com/pyserve/pyserve/node/wire/forwarded"
)

// protocol is shown as the protocol in the access log and as the method in `pyservectl why`.
const protocol = "TCP"

// session is an established connection. It does not refer to its route, since it may outlive many revisions.
type session struct {
	server      *Server
	stats       *stats
	owner       proxy.TunnelOwner // Origin is nil without an access log
	permit      upstream.Permit
	connectTook time.Duration
	retries     int
	adopted     bool // from another process
}

// start starts the tunnel, which takes over the session's circuit breaker permit.
func (s *session) start(t tunnel.Tunnel) error {
	s.stats.open.Add(1)
	s.server.Proxy.Meter.AddConnections(0, 1)
	t.Owner, t.Ended = s.owner, s.ended
	t.EndedNeverBlocks = true
	err := s.server.Tunnels.Start(t)
	if err != nil { // the node is stopping, and Start has closed both connections
		s.ended(tunnel.Summary{Err: err})
	}
	return err
}

func (s *session) ended(sum tunnel.Summary) {
	s.permit.Release(upstream.Permit{})
	meters := s.server.Proxy.Meter
	s.stats.meter(meters).Transferred(0, int64(sum.ToBackend.Bytes), int64(sum.ToClient.Bytes))
	if !s.adopted && sum.ToClient.Bytes == 0 && !errors.Is(sum.Err, tunnel.ErrPassedOn) {
		s.stats.meter(meters).EndedSilently()
		s.owner.Backend.Attempts.EndedSilently()
	}
	meters.AddConnections(0, -1)
	s.stats.open.Add(-1)
	if s.owner.Origin == nil || s.server.AccessLog == nil || errors.Is(sum.Err, tunnel.ErrPassedOn) {
		return
	}
	sum.Add(s.owner.Origin.Before)
	e := entryOf(s.owner)
	e.Status, e.UpstreamTook, e.Retries = http.StatusOK, s.connectTook, s.retries
	e.Received, e.Sent = int64(sum.ToBackend.Bytes), int64(sum.ToClient.Bytes)
	s.server.AccessLog.Log(&e)
}

// entryOf returns a partially filled access log entry. o.Origin must be set.
func entryOf(o proxy.TunnelOwner) accesslog.Entry {
	e := accesslog.Entry{
		Time: o.Origin.Began, Took: time.Since(o.Origin.Began), Client: o.Origin.Client, RequestID: []byte(o.Origin.RequestID),
		Host: []byte(o.Origin.ServerName), Proto: protocol, Route: o.Route, Listener: model.ListenerDisplayName(o.Listener),
	}
	if o.Backend != nil {
		e.Backend, e.Endpoint = o.Backend.Address(), o.Backend.Endpoint()
	}
	return e
}

// Adopt takes over a connection from another process. route is the live route named by r.Route, or nil. If the
// route no longer uses the backend, the connection is closed as it would be after a config change.
func (s *Server) Adopt(r proxy.TunnelRecord, route *Route, client, backend *net.TCPConn) error {
	t := tunnel.Tunnel{
		Client: client, Backend: backend, FromClient: r.State.ToBackend.Pending, FromBackend: r.State.ToClient.Pending,
		Idle: r.State.Idle, State: &r.State,
	}
	if route == nil {
		return errors.Join(client.Close(), backend.Close())
	}
	adopted := &session{server: s, stats: route.stats, adopted: true}
	adopted.owner = proxy.TunnelOwner{Route: r.Route, Key: r.Key, Listener: r.Listener, Origin: r.Origin}
	if b := route.member(r.Backend); b != nil {
		b = cmp.Or(b.EndpointAt(r.Endpoint), b)
		adopted.owner.Backend, t.Backend = b, b.Adopt(backend)
		if route.pool.HasCircuitBreaker() {
			adopted.permit, _ = route.pool.AcquireFor(b) // an open connection may exceed the limit
		}
	}
	return adopted.start(t)
}

// failure is the reason that a connection was closed instead of forwarded. status is the equivalent HTTP status, under
// which it is counted and logged.
type failure struct {
	status           int
	class            proxy.Class
	message, setting string
	err              error // may be nil
}

// unavailable returns the failure for a connection that no endpoint can currently accept.
func unavailable(err error) *failure {
	if errors.Is(err, selection.ErrNoBackend) {
		return &failure{http.StatusServiceUnavailable, proxy.ClassUpstreamBefore, "No endpoint is healthy.",
			"health_check, if the backends are up; see pyservectl get backends", nil}
	}
	return &failure{http.StatusServiceUnavailable, proxy.ClassUpstreamBefore, "Too many connections are open.",
		"circuit_breaker", err}
}

func (c *conn) origin() *proxy.TunnelOrigin {
	return &proxy.TunnelOrigin{RequestID: forwarded.NewRequestID(), Client: c.client(), Began: c.begun, ServerName: c.serverName}
}

// recordFailure reports a failure to the metrics, the logs and `pyservectl why`.
func (c *conn) recordFailure(f *failure) {
	owner, stats := proxy.TunnelOwner{Backend: c.backend, Origin: c.origin()}, &stats{name: "none"}
	if c.route != nil {
		owner.Listener, stats = c.route.listener, c.route.stats
	}
	owner.Route = stats.name
	e, counts := entryOf(owner), stats.meter(c.Proxy.Meter)
	counts.Ended(0, f.status, e.Took, 0, 0)
	if f.status < http.StatusInternalServerError {
		counts.Denied(0, meter.Rejected)
	} else {
		counts.Unsuccessful(0, meter.Failed, c.backend != nil)
	}
	record := &failurelog.Request{
		ID: owner.Origin.RequestID, Begun: c.begun, Took: e.Took, Route: owner.Route, Method: protocol, Host: c.serverName,
		Client: c.client().String(), Status: f.status, Class: string(f.class), Message: f.message, Setting: f.setting,
		Attempts: c.attempts,
	}
	if f.err != nil {
		record.Error = f.err.Error()
	}
	c.Proxy.ConnectionFailed(counts, record)
	if c.AccessLog != nil {
		e.Status, e.Class, e.Retries = f.status, string(f.class), max(0, len(c.attempts)-1)
		c.AccessLog.Log(&e)
	}
}
