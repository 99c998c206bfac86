package proxy

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pyserve/pyserve/node/clientauth"
	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/proxy/deadline"
	"github.com/pyserve/pyserve/node/route"
	"github.com/pyserve/pyserve/node/upstream"
)

// Synthetic is a GET request that the node itself originates. It passes through the route's filters to
// a source or backend, but bypasses the cache, mirrors and rate limits, and is neither logged nor counted.
type Synthetic struct {
	// Head is an HTTP/1.1 request head.
	Head   []byte
	Client netip.Addr
	// Port is the listener's port, and ServerName the TLS server name, or "" without TLS.
	Port       uint16
	ServerName string
	// Admit reports whether the request may use the named route. The name is empty without a match.
	Admit func(route string) bool
	// ForTeam makes rejected credentials count toward the route's rate limit, and omits the causes of
	// failures in filters, which may be the cluster's.
	ForTeam bool
	// Service and Member, if set, are the addresses of the backend and the endpoint to use in routes that
	// have them. With OnlyService, no other backend gets the request.
	Service, Member string
	OnlyService     bool
	// Receive is called with the response, whose header is in wire format. It need not read the body.
	Receive func(status int, header []byte, body io.Reader)
}

// SyntheticResult describes how a [Synthetic] request was handled.
type SyntheticResult struct {
	Route, Backend string
	// Reached reports whether the request was meant for Synthetic.Service.
	Reached     bool
	Maintenance bool
	// Err is [ErrNotAdmitted] or [ErrOtherService] if there is no response for that reason. Otherwise it
	// is the cause of the proxy's error response or of a missing response, if any.
	Err error
}

var (
	// ErrNotAdmitted means that Synthetic.Admit rejected the request's route.
	ErrNotAdmitted = errors.New("route not admitted")
	// ErrOtherService means that the route does not use Synthetic.Service.
	ErrOtherService = errors.New("route does not use the service")

	errClientCertificate = errors.New("the TLS handshake requires a client certificate")
)

// Send handles a synthetic request with the routes of table, which the caller has pinned.
func (p *Proxy) Send(ctx context.Context, table *Table, s *Synthetic) SyntheticResult {
	c := &syntheticConn{Synthetic: s, x: p.NewExchange()}
	defer c.attach(ctx, p.isolated)()

	untraced := *table
	untraced.Tracing = nil
	x := c.x
	x.begin()
	defer x.ctx.Reset()
	defer x.backend.release()
	x.table, x.synthetic, x.ctx.Synthetic = &untraced, true, true

	f := c.serve()
	if f != nil && c.result.Err == nil {
		c.result.Err = describeSynthetic(f)
		if s.ForTeam && x.backend.attempt.backend == nil {
			c.result.Err = describeSynthetic(&Failure{Message: f.Message})
		}
		x.fail(f)
	}
	x.backend.finish(f)

	if b := x.backend.attempt.backend; b != nil {
		c.result.Backend = b.Endpoint()
	}
	return c.result
}

func describeSynthetic(f *Failure) error {
	parts := []string{strings.TrimSuffix(f.Message, "."), errorText(f.Err)}
	return errors.New(strings.Join(slices.DeleteFunc(parts, func(s string) bool { return s == "" }), ": "))
}

// syntheticConn takes the place of a client connection.
type syntheticConn struct {
	*Synthetic
	Downstream // nil; a request without a body needs only the methods below
	x          *Exchange
	result     SyntheticResult
}

// attach gives the exchange its own timeouts, and isolated telemetry.
func (c *syntheticConn) attach(ctx context.Context, isolated *telemetry) (detach func()) {
	x := c.x
	x.backend.telemetry, x.backend.upload.telemetry, x.record.telemetry = isolated, isolated, isolated

	clock, watch := &deadline.Sweeper{}, &deadline.Watch{ClientConn: c, Unobserved: true}
	clock.Start()
	clock.Watch(watch, 0)
	watch.Begin()
	conn := &Connection{Peer: c.Client, Addrs: c, Logins: &Logins{}, Clock: clock}
	if c.ServerName != "" {
		conn.Secure = true
		conn.TLS = &ClientTLS{handshake: clientauth.Handshake{ServerName: clientauth.ServerName(c.ServerName)}}
	}
	x.Attach(conn, watch, c, 0)

	var sweeping sync.WaitGroup
	done := make(chan struct{})
	sweeping.Go(func() { clock.Run(done) })
	stop := context.AfterFunc(ctx, clock.CutAll)
	return func() {
		stop()
		close(done)
		sweeping.Wait()
		conn.Logins.Close()
	}
}

// serve is the counterpart of [Exchange.serve]. If it sets c.result.Err, there is no response.
func (c *syntheticConn) serve() (f *Failure) {
	defer func() {
		if p := recover(); p != nil {
			f = internalError(panicked(p))
		}
	}()

	x := c.x
	if f := parseExplained(&x.Request, c.Head); f != nil {
		return f
	}
	if c.result.Err = c.admit(); c.result.Err != nil {
		return nil
	}
	if f := x.findRoute(); f != nil || x.result.headSent {
		return f
	}
	if !c.Admit(x.route.name) { // a login's reserved paths may belong to another route
		c.result.Err = ErrNotAdmitted
		return nil
	}

	c.result.Route = x.route.name
	part, pool, service := c.findService()
	if f := x.checkMaintenance(); f != nil {
		c.result.Maintenance, c.result.Reached = true, service != nil
		return f
	}
	if f, ended := c.filterRequest(); ended {
		return f
	}
	for _, s := range x.route.filters.sources {
		if r := x.fromSource(s); r != nil {
			return x.respond(r)
		}
	}

	x.backend.selection.UsePart(part)
	if x.route.parts != nil {
		if f, ended := x.selectPart(); ended {
			return f
		}
	}
	if c.result.Reached = service != nil; c.OnlyService && service == nil {
		c.result.Err = ErrOtherService
		return nil
	}
	if f := c.forward(pool, service); f != nil {
		return f
	}
	return x.relayResponse(x.backendResponse())
}

// admit checks the route before any response, since the listener's own responses depend on it too.
func (c *syntheticConn) admit() error {
	x, name := c.x, ""
	x.readClient()
	if path, f := x.readPath(); f == nil {
		if found, _ := x.lookUp(route.CanonicalHost(nil, x.Request.Authority()), path, nil); found != nil {
			name = found.name
		}
	}

	switch rules := x.table.ClientAuth; {
	case !c.Admit(name):
		return ErrNotAdmitted
	case rules != nil && x.handshake != nil &&
		rules.For(x.handshake.ServerName).Mode == tls.RequireAndVerifyClientCert:
		return errClientCertificate
	}
	return nil
}

// findService returns the route's backend for c.Service or else c.Member, with its pool and split part, or nil.
func (c *syntheticConn) findService() (int, *upstream.Pool, *upstream.Backend) {
	for part, pool := range c.x.route.EachPool {
		for _, m := range pool.Members() {
			if m.Backend.Address() == c.Service || c.Service == "" && c.memberOf(m.Backend) != nil {
				return part, pool, m.Backend
			}
		}
	}
	return 0, nil, nil
}

// memberOf returns b's endpoint for c.Member, or nil.
func (c *syntheticConn) memberOf(b *upstream.Backend) *upstream.Backend {
	if b.Endpoint() == c.Member {
		return b
	}
	return b.EndpointAt(c.Member)
}

// filterRequest is like [Exchange.filterRequest], except for rate limits.
func (c *syntheticConn) filterRequest() (_ *Failure, ended bool) {
	x := c.x
	var limit filter.Limiter
	for _, f := range x.route.filters.request {
		var r *filter.Response
		if l, ok := f.filter.(filter.Limiter); !ok {
			r = f.filter.FilterRequest(&x.ctx)
		} else if c.ForTeam && c.hasCredentials() {
			limit, r = l, l.CheckGuess(&x.ctx)
		}
		if x.sleepFailure != nil {
			return x.sleepFailure, true
		}
		if r == nil {
			continue
		}

		if guard, ok := f.filter.(filter.Restriction); ok && guard.Authenticates() && limit != nil &&
			r.Status < http.StatusInternalServerError {
			limit.CountGuess(&x.ctx)
		}
		return x.respond(r), true
	}
	return nil, false
}

// hasCredentials reports whether the route authenticates, and might accept the request.
func (c *syntheticConn) hasCredentials() bool {
	return slices.ContainsFunc(c.x.route.filters.access, func(guard keyed[filter.Restriction]) bool {
		return guard.filter.Authenticates() && !filter.LacksCredentials(guard.filter, &c.x.ctx)
	})
}

// forward is like [forwarder.forward]. A request for a member is not retried, since another would respond.
func (c *syntheticConn) forward(pool *upstream.Pool, service *upstream.Backend) *Failure {
	fw := &c.x.backend
	if f := fw.req.checkHead(); f != nil {
		return f
	}
	fw.client.limitRequest(fw.req.route.timeouts.Request)
	if service == nil || c.Member == "" {
		return fw.send()
	}

	member := c.memberOf(service)
	if member == nil {
		return &Failure{Class: ClassOurs, Status: http.StatusServiceUnavailable,
			Message: "This node does not know the member " + c.Member}
	}
	if !fw.selection.Choose(pool, member, fw.cookies) {
		return unavailable(upstream.ErrFull)
	}
	if f := fw.tryBackend(member); f != nil {
		return fw.giveUp(f)
	}
	return nil
}

func (c *syntheticConn) Version() string                       { return "1.1" }
func (c *syntheticConn) Rewind(bool)                           {}
func (c *syntheticConn) Buffered() ([]byte, bool, error)       { return nil, true, nil }
func (c *syntheticConn) SendInterim(int, []byte, []byte) error { return nil }
func (c *syntheticConn) SetReadDeadline(time.Time) error       { return nil }
func (c *syntheticConn) SetWriteDeadline(time.Time) error      { return nil }

func (c *syntheticConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: c.Client.AsSlice()} }

func (c *syntheticConn) LocalAddr() net.Addr {
	if c.Client.Is4() {
		return &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: int(c.Port)}
	}
	return &net.TCPAddr{IP: net.IPv6loopback, Port: int(c.Port)}
}

func (c *syntheticConn) SendLocalResponse(status int, header, body []byte) error {
	c.x.BeginResponse(status)
	c.Receive(status, header, strings.NewReader(string(body)))
	return nil
}

func (c *syntheticConn) SendResponse(r *Response) *Failure {
	c.x.BeginResponse(r.Status)
	c.Receive(r.Status, r.Header, &bodyReader{x: c.x, body: r.Body})
	return nil
}

// closeFrame is a masked WebSocket Close frame with status 1000 (RFC 6455 section 5.5.1).
const closeFrame = "\x88\x82\x00\x00\x00\x00\x03\xe8"

// StartTunnel closes the WebSocket instead, and in good order, so that the backend logs no error.
func (c *syntheticConn) StartTunnel(r *Response) *Failure {
	c.x.BeginResponse(r.Status)
	c.Receive(r.Status, r.Header, http.NoBody)
	c.x.backend.attempt.conn.Write([]byte(closeFrame)) // the connection is closed either way
	c.x.backend.closeBackend()
	return nil
}

// bodyReader reads a response body without its framing.
type bodyReader struct {
	x      *Exchange
	body   Body
	unread []byte
}

func (r *bodyReader) Read(p []byte) (int, error) {
	for in := r.body.Buffer(); len(r.unread) == 0; {
		if in.Body.Done() {
			return 0, io.EOF
		}
		data, n, err := in.Take(false)
		if err != nil {
			return 0, fmt.Errorf("read response: %w", err)
		}
		if r.unread = data; n > 0 || in.Body.Done() {
			continue
		}

		f := r.x.ArmBody()
		if f == nil {
			f = r.body.Fill()
		}
		if f != nil {
			return 0, describeSynthetic(f)
		}
	}

	n := copy(p, r.unread)
	r.unread = r.unread[n:]
	return n, nil
}
