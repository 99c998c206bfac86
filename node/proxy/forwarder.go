package proxy

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"strconv"
	"time"

	"github.com/pyserve/pyserve/node/filter/mirror"
	"github.com/pyserve/pyserve/node/proxy/deadline"
	"github.com/pyserve/pyserve/node/proxy/tunnel"
	"github.com/pyserve/pyserve/node/telemetry/meter"
	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/upstream/selection"
	"github.com/pyserve/pyserve/node/wire/grpcweb"
	"github.com/pyserve/pyserve/node/wire/http1"
	"github.com/pyserve/pyserve/node/wire/proxyproto"
	"github.com/pyserve/pyserve/node/wire/socket"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// forwarder is the response source for routes with backends. It selects backends, sends and retries the
// request, and implements [Body] for the response.
type forwarder struct {
	req    *request
	client *clientConn
	result *result
	claims *claims

	telemetry *telemetry
	cookies   *selection.Cookies
	mirrors   *mirror.Sender
	tunnels   Tunnels

	translate translator
	upload    upload
	selection selection.Selection
	login     requestLogin
	attempt   attempt
	mirrored  mirror.Selection

	out      []byte // the request head, and the start of its body
	in       http1.ResponseBuffer
	response http1.Response
}

// attempt holds the state of the current attempt, and state carried over from earlier attempts.
type attempt struct {
	number     int // 1-based
	backend    *upstream.Backend
	conn       *upstream.Conn
	private    bool              // conn belongs to the client's connection; see Logins
	keepAlive  time.Duration     // idle timeout of conn after the response; see newKeepAlive
	end        int64             // deadline of the whole attempt, or deadline.Never
	interims   int               // number of 1xx responses across all attempts
	succeeding *upstream.Backend // backend whose response started successfully; its outcome is not yet reported
	web        *grpcweb.Conn     // conn, if it translates gRPC-Web or Connect
	needsHTTP1 bool              // a backend rejected the request over HTTP/2
	declines   declines
	switched   bool          // the request was repeated on the other version of a deploy
	delay      time.Duration // backoff before the next attempt
	waited     time.Duration // total backoff so far
	aborted    *Failure      // reported to the client at the end of a complete response; see abortWebCall
}

func (fw *forwarder) reset() {
	fw.attempt, fw.mirrored = attempt{}, 0
	fw.login = requestLogin{tr: &fw.translate, client: fw.client}
	fw.upload.reset()
}

// forward sends the request to a backend and reads the final response head.
func (fw *forwarder) forward() *Failure {
	if f := fw.req.checkHead(); f == errLengthOverLimit {
		return fw.upload.bodyTooLong()
	} else if f != nil {
		return f
	}
	fw.client.limitRequest(fw.req.route.timeouts.Request)
	fw.client.limitRequest(fw.req.grpcTimeout())
	if f := fw.claims.claimUpload(); f != nil {
		return f
	}
	if limit := fw.req.bufferLimit(); limit > 0 {
		if f := fw.upload.bufferBody(limit); f != nil {
			return f
		}
	}
	if m := fw.req.route.mirror; m != nil && !fw.req.ctx.Target.Upgrade {
		fw.mirrored = m.Select()
	}
	counts := fw.telemetry.counts(fw.req.route)
	counts.AddWaiting(fw.client.shard, 1)
	f := fw.send()
	counts.AddWaiting(fw.client.shard, -1)
	if f != nil {
		return f
	}
	if fw.response.Status == http.StatusSwitchingProtocols {
		return fw.finishUpload()
	}
	if fw.response.ContentLength > maxLoopBody {
		fw.client.leaveLoop()
	}
	fw.claimResponse()
	return nil
}

// finish runs after the response: it completes the upload, mirrors the request, and releases the backend connection.
// f is the request's failure, or nil.
func (fw *forwarder) finish(f *Failure) {
	fw.reportEnd(f)
	if f == nil && fw.upload.running {
		fw.deliverRest()
	}
	fw.upload.end(fw.attempt.conn)
	if fw.mirrored != 0 {
		if fw.req.enterPart(0) == nil { // a part's edits, such as credentials, are meant for its backends only
			fw.sendCopies()
		}
		fw.req.enterPart(fw.selection.PartIndex()) // for the trace; a failure has already been reported
	}
	fw.endBackend(f == nil)
	fw.login.release()
}

// release frees the request's remaining resources. It also runs after a panic.
func (fw *forwarder) release() {
	fw.closeBackend()
	fw.selection.End()
	fw.releaseMemory()
}

func (fw *forwarder) Buffer() *http1.ResponseBuffer { return &fw.in }

func (fw *forwarder) Trailer() *http1.Fields { return fw.in.Body.Trailer() }

func (fw *forwarder) Fill() *Failure {
	if err := fw.in.Fill(fw.attempt.conn); err != nil {
		return fw.bodyFailure(err)
	}
	return nil
}

func (fw *forwarder) Socket() *socket.Conn {
	if !fw.in.Empty() {
		return nil
	}
	return fw.attempt.conn.Plain()
}

func (fw *forwarder) Failure(err error) *Failure {
	if !fw.result.headSent {
		return fw.attemptFailure(err, true)
	}
	if reason, ok := err.(http1.Reason); ok && reason != http1.Truncated {
		fw.telemetry.Meter.Rejected(meter.Backend, int(reason))
	}
	return fw.bodyFailure(err)
}

// bodyFailure classifies an error that occurs after the response head was read. It returns nil if the error is
// instead reported to the client inside the response body, as in gRPC-Web.
func (fw *forwarder) bodyFailure(err error) *Failure {
	f := fw.upload.interruption(err)
	if f == nil {
		f = fw.upload.failure()
	}
	if f == nil && fw.attempt.conn == nil { // the response comes from a source
		return internalError(err)
	}
	if f == nil {
		f = &Failure{Class: ClassUpstreamAfter,
			Err: fmt.Errorf("read response from %s: %w", fw.attempt.conn.Backend().Address(), err)}
	}
	if f.Class == ClassUpstreamBefore && fw.result.headSent {
		f.Class = ClassUpstreamAfter
	}
	if fw.abortWebCall(f) {
		return nil
	}
	return f
}

// selectFirst selects the backend for the first attempt. The request may have to wait for a circuit breaker
// permit.
func (fw *forwarder) selectFirst() (*upstream.Backend, *Failure) {
	b, err := fw.selection.First(fw.cookies)
	if err == selection.ErrBusy {
		return fw.waitForPermit()
	}
	if err != nil {
		return nil, unavailable(err)
	}
	return b, nil
}

// waitForPermit waits until a backend has capacity, the request times out, or the client disconnects.
func (fw *forwarder) waitForPermit() (*upstream.Backend, *Failure) {
	fw.client.leaveLoop()
	w, err := fw.selection.Queue()
	if err != nil {
		return nil, unavailable(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	fw.client.Dialing.Store(&cancel)
	defer fw.client.Dialing.Store(nil)
	if !fw.client.arm(deadline.PhaseResponse, deadline.Never) {
		cancel()
	}
	b, err := fw.selection.Wait(ctx, w)
	switch {
	case err == nil:
		return b, nil
	case errors.Is(err, upstream.ErrPendingTimeout), err == selection.ErrNoBackend:
		return nil, unavailable(err)
	}
	return nil, fw.dialFailure(err)
}

// unavailable returns the failure for a request that no backend can currently accept.
func unavailable(err error) *Failure {
	f := &Failure{Class: ClassUpstreamBefore, Status: http.StatusServiceUnavailable, Err: err}
	switch {
	case errors.Is(err, selection.ErrNoBackend):
		f.Message, f.Err = "No backend is healthy for this request.", nil
	case errors.Is(err, upstream.ErrPendingTimeout):
		f.Message = "Too many requests are in progress. This one timed out in the queue."
	default:
		f.Message = "Too many requests are in progress."
	}
	return f
}

// releasing wraps a tunnel's end callback so that it also releases the request's circuit breaker permit.
func releasing(permit upstream.Permit, ended func(tunnel.Summary)) func(tunnel.Summary) {
	if permit.Backend() == nil {
		return ended
	}
	return func(sum tunnel.Summary) {
		permit.Release(upstream.Permit{})
		if ended != nil {
			ended(sum)
		}
	}
}

// Addrs provides the addresses of a client connection.
type Addrs interface {
	LocalAddr() net.Addr
	RemoteAddr() net.Addr
}

// clientKeepAlive is the default idle timeout of a backend connection that only one client can use.
const clientKeepAlive = 2 * time.Second

// proxyHeader returns the PROXY protocol header for a connection to b, or "". The source port is 0 if the client's
// address comes from another proxy.
func (fw *forwarder) proxyHeader(b *upstream.Backend) string {
	version, addrs := b.ProxyProtocol(), fw.client.addrs
	if version == 0 || addrs == nil {
		return ""
	}
	h := proxyproto.Header{
		Source: proxyproto.AddrPort(addrs.RemoteAddr()), Destination: proxyproto.AddrPort(addrs.LocalAddr()),
	}
	if h.Source.Addr() != fw.req.client.RealIP {
		h.Source = netip.AddrPortFrom(fw.req.client.RealIP, 0)
	}
	return string(h.Append(nil, version))
}

// noKeepAlive is the keep-alive time of a route that does not reuse backend connections.
const noKeepAlive = time.Duration(-1)

// newKeepAlive returns the idle timeout of a route's backend connections, or 0 for package upstream's default.
func newKeepAlive(t *resourcev1.Timeouts) time.Duration {
	d := t.GetKeepAlive()
	switch {
	case d == nil:
		return 0
	case d.AsDuration() <= 0:
		return noKeepAlive
	}
	return d.AsDuration()
}

// backendKeepAlive parses the backend's Keep-Alive header (RFC 2068 section 19.7.1), such as "timeout=5,
// max=100". idle is the idle timeout, or 0 if there is none. more reports whether the connection may be
// reused.
//
// idle is up to a second shorter than the backend's timeout, because a request that races with the backend's
// FIN is lost, and a POST must not be retried.
func (fw *forwarder) backendKeepAlive() (idle time.Duration, more bool) {
	a := &fw.response
	more = true
	for i := a.Find(http1.KeepAlive, 0); i >= 0; i = a.Find(http1.KeepAlive, i+1) {
		for element, rest := http1.NextElement(a.Value(i)); element != nil; element, rest = http1.NextElement(rest) {
			name, value, _ := bytes.Cut(element, equals)
			n, err := strconv.ParseUint(string(bytes.TrimSpace(value)), 10, 31)
			if err != nil {
				continue
			}
			switch name = bytes.TrimSpace(name); {
			case bytes.EqualFold(name, keepAliveTimeout):
				idle = time.Duration(n) * time.Second
				idle -= min(idle/2, time.Second)
				more = more && n > 0
			case bytes.EqualFold(name, keepAliveMax):
				more = fw.attempt.conn.LimitRequests(int(n)) && more
			}
		}
	}
	return idle, more
}

var equals, keepAliveTimeout, keepAliveMax = []byte("="), []byte("timeout"), []byte("max")
