package tcp

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/netip"
	"os"
	"time"

	"github.com/pyserve/pyserve/node/challenge"
	"github.com/pyserve/pyserve/node/pausable"
	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/proxy/tunnel"
	"github.com/pyserve/pyserve/node/telemetry/accesslog"
	"github.com/pyserve/pyserve/node/telemetry/failurelog"
	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/upstream/outlier"
	"github.com/pyserve/pyserve/node/upstream/selection"
	"github.com/pyserve/pyserve/node/wire/clienthello"
	"github.com/pyserve/pyserve/node/wire/proxyproto"
	"github.com/pyserve/pyserve/node/wire/socket"
)

const (
	// maxAttempts limits the number of endpoints tried per connection.
	maxAttempts = 10
	// verdictPoll is the interval at which a waiting connection polls for the result of an endpoint's first
	// health check.
	verdictPoll = 5 * time.Millisecond
)

var errDemoted = errors.New("endpoint became unhealthy while connecting")

// Server forwards the TCP connections of all listeners. It is safe for concurrent use.
type Server struct {
	// Proxy provides the metrics, the failure log and the routes in maintenance.
	Proxy   *proxy.Proxy
	Tunnels *tunnel.Set
	// AccessLog may be nil.
	AccessLog *accesslog.Log
	// HandshakeFailed, if non-nil, is called for each failed TLS handshake.
	HandshakeFailed func(tls.ConnectionState, error)
}

// conn holds the state of a client connection until its tunnel starts.
type conn struct {
	*Server
	tcp        *socket.Conn
	header     proxyproto.Header // Destination is unset until needed
	serverName string
	route      *Route
	begun      time.Time
	selection  selection.Selection
	backend    *upstream.Backend // backend of the last attempt
	attempts   []failurelog.Attempt
}

// Serve forwards or closes a connection. If the connection should be served as HTTP, Serve leaves it unread and
// returns false. table returns the listener's current table, or nil. header is the PROXY protocol header, or the
// zero value. timeout applies to the wait for the ClientHello and to the TLS handshake. Canceling ctx aborts the
// connection attempts.
func (s *Server) Serve(
	ctx context.Context, table func() *Table, tcp *socket.Conn, header proxyproto.Header, timeout time.Duration,
) (taken bool) {
	c := conn{Server: s, tcp: tcp, header: header, begun: time.Now()}
	if !header.Source.IsValid() {
		c.header.Source = proxyproto.AddrPort(tcp.RemoteAddr())
	}
	t := table()
	if t != nil && t.bySNI != nil { // otherwise the server may speak first
		if err := c.readServerName(timeout, t); err != nil {
			s.Proxy.Logger.Debug("no TLS ClientHello", "client", c.client(), "error", err)
			tcp.Close()
			return true
		}
		t = table()
	}
	if t == nil {
		return false
	}
	if c.route, _ = t.Find(c.serverName); c.route == nil && t.ServesHTTP {
		return false
	}
	if f := c.forward(ctx, table, timeout); f != nil {
		c.recordFailure(f)
		tcp.Close()
	}
	return true
}

func (c *conn) client() netip.Addr { return c.header.Source.Addr() }

// readServerName waits for the ClientHello. A client that sends nothing is treated as having no server name if
// the listener can serve such clients.
func (c *conn) readServerName(timeout time.Duration, t *Table) error {
	if err := c.tcp.SetReadDeadline(c.begun.Add(timeout)); err != nil {
		return err
	}
	name, started, err := clienthello.ServerName(c.tcp)
	if silent := !started && errors.Is(err, os.ErrDeadlineExceeded); err != nil && !(silent && t.fallback != nil) {
		return err
	}
	c.serverName, c.begun = name, time.Now()
	return c.tcp.SetReadDeadline(time.Time{})
}

// forward starts the tunnel. If it fails, the caller closes the connection.
func (c *conn) forward(ctx context.Context, table func() *Table, timeout time.Duration) *failure {
	r := c.route
	if r == nil {
		return &failure{http.StatusNotFound, proxy.ClassClient, "No TCP route matches the server name.", "server.tcp: sni", nil}
	}
	if f := c.admit(r, c.client()); f != nil {
		return f
	}
	if rand.Float64()*100 < r.rejectPercent {
		const message = "The route rejects a share of its connections."
		return &failure{http.StatusServiceUnavailable, proxy.ClassUpstreamBefore, message, "server.tcp: reject_percent", nil}
	}
	var client net.Conn = c.tcp
	if r.tls != nil {
		secured, err := c.handshake(timeout)
		if err == io.EOF || err == nil && secured.ConnectionState().NegotiatedProtocol == challenge.Protocol {
			c.tcp.Close() // a load balancer health check or an ACME validation
			return nil
		}
		if err != nil {
			return &failure{http.StatusBadRequest, proxy.ClassClient, "The TLS handshake with the client failed.", "", err}
		}
		if f := c.refreshRoute(table()); f != nil {
			return f
		}
		client, r = secured, c.route
	}
	c.selection.Begin(&r.policy, nil, nil, c.client())
	defer c.selection.End()
	backend, f := c.connect(ctx)
	if f != nil {
		return f
	}
	took := time.Since(c.begun)
	counts := r.stats.meter(c.Proxy.Meter)
	counts.Ended(0, http.StatusOK, took, 0, 0)
	counts.Succeeded(0, c.begun, -1)
	s := &session{server: c.Server, stats: r.stats, permit: c.selection.Permit(), connectTook: took, retries: len(c.attempts)}
	s.owner = proxy.TunnelOwner{Route: r.name, Key: r.key, Listener: r.listener, Backend: c.backend}
	if c.AccessLog != nil {
		s.owner.Origin = c.origin()
	}
	c.selection.HandOver()
	idle := r.timeouts.Idle
	if idle == 0 {
		idle = -1 // no limit
	}
	s.start(tunnel.Tunnel{Client: client, Backend: backend, Idle: idle})
	return nil
}

// refreshRoute looks up the route again after the TLS handshake. A config change during the handshake may have
// replaced the route's pool, leaving the old pool's health status stale. t may be nil.
func (c *conn) refreshRoute(t *Table) *failure {
	var r *Route
	if t != nil {
		r, _ = t.Find(c.serverName)
	}
	if r == nil || r.name != c.route.name || r.tls == nil {
		return &failure{http.StatusNotFound, proxy.ClassClient, "The route changed during the TLS handshake.", "", nil}
	}
	c.route = r
	return c.admit(r, c.client())
}

// admit rejects the client if the route's ip setting denies its address or the route is in maintenance.
func (s *Server) admit(r *Route, client netip.Addr) *failure {
	if r.addresses != nil {
		if err := r.addresses.Check(client); err != nil {
			return &failure{http.StatusForbidden, proxy.ClassClient, "The client's address is not allowed.", "ip", err}
		}
	}
	if s.Proxy.InMaintenance(r.name, client) {
		return &failure{http.StatusServiceUnavailable, proxy.ClassClient, "The route is in maintenance.",
			"none: run pyservectl maintenance end " + r.name + " to reopen the route", nil}
	}
	return nil
}

// Rejects returns the status and reason with which a client's connection would be rejected. status is 0 if the
// connection would be accepted. If client is not a valid address, the route's ip option is ignored.
func (s *Server) Rejects(r *Route, client netip.Addr) (status int, reason string) {
	f := s.admit(r, client)
	if f != nil && f.status == http.StatusForbidden && !client.IsValid() {
		f = nil
	}
	if f == nil && !r.HasEndpoint() {
		f = unavailable(selection.ErrNoBackend)
	}
	if f == nil {
		return 0, ""
	}
	return f.status, f.message
}

func (c *conn) handshake(timeout time.Duration) (*tls.Conn, error) {
	secured := tls.Server(c.tcp, c.route.tls)
	if err := c.tcp.SetDeadline(time.Now().Add(timeout)); err != nil {
		return nil, err
	}
	if err := secured.Handshake(); err != nil {
		if c.HandshakeFailed != nil {
			c.HandshakeFailed(secured.ConnectionState(), err)
		}
		return nil, err
	}
	return secured, c.tcp.SetDeadline(time.Time{})
}

// connect tries the eligible endpoints in turn.
func (c *conn) connect(ctx context.Context) (*upstream.Conn, *failure) {
	b, err := c.selectFirst(ctx)
	if err != nil {
		return nil, unavailable(err)
	}
	for {
		c.selection.Attempt(b)
		c.backend = b
		backend, err := c.attempt(ctx, b)
		if err == nil {
			return backend, nil
		}
		if b = nil; len(c.attempts) < maxAttempts && ctx.Err() == nil {
			b = c.selection.Retry(false)
		}
		if b == nil {
			const message = "No endpoint accepted the connection."
			return nil, &failure{http.StatusBadGateway, proxy.ClassUpstreamBefore, message, "", err}
		}
		c.route.stats.meter(c.Proxy.Meter).Retried(0)
	}
}

// selectFirst selects the endpoint for the first attempt. It blocks only for initial health checks or in the
// circuit breaker's queue.
func (c *conn) selectFirst(ctx context.Context) (*upstream.Backend, error) {
	for !c.route.HasEndpoint() && time.Since(c.begun) < firstVerdictTime && c.route.awaitsVerdict() {
		time.Sleep(verdictPoll)
	}
	b, err := c.selection.First(nil)
	if err != selection.ErrBusy {
		return b, err
	}
	w, err := c.selection.Queue()
	if err != nil {
		return nil, err
	}
	return c.selection.Wait(ctx, w)
}

// attempt connects to b and reports the outcome to its pool.
func (c *conn) attempt(ctx context.Context, b *upstream.Backend) (*upstream.Conn, error) {
	var as upstream.Identity
	if version := b.ProxyProtocol(); version != 0 {
		if !c.header.Destination.IsValid() {
			c.header.Destination = proxyproto.AddrPort(c.tcp.LocalAddr())
		}
		as.ProxyHeader = string(c.header.Append(nil, version))
	}
	begun, pool := time.Now(), c.route.pool
	ctx, cancel := pausable.WithTimeout(ctx, c.route.timeouts.Connect)
	defer cancel()
	backend, err := c.selection.Open(ctx, (*upstream.Backend).OpenAs, as)
	took := time.Since(begun)
	if err == nil && backend.Backend() != b { // took includes b's stall, so it is not the fallback's latency
		b, c.backend = backend.Backend(), backend.Backend()
	} else if pool.MeasuresLatency() {
		pool.ObserveLatency(b, took, err != nil)
	}
	switch {
	case err == nil && b.Verdict().State != upstream.Healthy:
		backend.Close()
		err = errDemoted
	case err == nil:
		b.CountRequest()
		b.Responded()
		b.Attempts.Ended(0, http.StatusOK, took)
		pool.Observe(b, outlier.Success)
		return backend, nil
	case !upstream.IsLocal(err):
		b.NoResponse(took, true)
		b.Attempts.Ended(0, http.StatusBadGateway, took)
		pool.Observe(b, outlier.NoResponse)
	}
	failed := failurelog.Attempt{Backend: b.Address(), Took: took, Error: err.Error()}
	if b.Configured() != b {
		failed.Endpoint = b.Endpoint()
	}
	c.attempts = append(c.attempts, failed)
	return nil, err
}
