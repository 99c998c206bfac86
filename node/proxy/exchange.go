package proxy

import (
	"net/http"
	"time"

	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/filter/errorpage"
	"github.com/pyserve/pyserve/node/proxy/deadline"
	"github.com/pyserve/pyserve/node/telemetry/accesslog"
	"github.com/pyserve/pyserve/node/telemetry/failurelog"
	"github.com/pyserve/pyserve/node/telemetry/tracing"
	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/upstream/selection"
	"github.com/pyserve/pyserve/node/wire/forwarded"
	"github.com/pyserve/pyserve/node/wire/grpcweb"
	"github.com/pyserve/pyserve/node/wire/http1"
	"github.com/pyserve/pyserve/node/wire/socket"
)

// RequestBody is the body of a request, as the client sends it.
type RequestBody interface {
	// rewind continues at the beginning. Only buffered and EndsWithin may have been called before. unframed is whether the bytes come without
	// chunk framing.
	Rewind(unframed bool)
	// buffered returns the next bytes that are already read, in the framing that the backend gets, or nil. It does not block. done is
	// true with the last of them. The bytes are valid until the next call.
	Buffered() (wire []byte, done bool, err error)
	// ReadMore is buffered, but waits for more from the client if there is nothing. That may be only a part of the framing: then wire is
	// empty.
	ReadMore() (wire []byte, done bool, err error)
	// EndsWithin waits up to d for the end of the body, and consumes nothing. It reports whether the whole body has come, without trailers. It may
	// give up on a body of more than most bytes.
	EndsWithin(d time.Duration, most int) bool
	// unbuffered returns the connection that has all of the rest, and its framing. The reader calls Skip. Nil: some of the rest is
	// buffered, or the connection is not plain TCP.
	Unbuffered() (*socket.Conn, *http1.Body)
}

// Downstream is the client's side of an exchange: an HTTP/1 connection or an HTTP/2 stream.
type Downstream interface {
	RequestBody
	// version returns the protocol version as Via has it (RFC 9110 section 7.6.3).
	Version() string
	// Received returns the size of the request body as the client sent it. forwarded is its size with the chunk framing
	// that the backend gets.
	Received(forwarded int64) int64
	// SendInterim sends the 1xx response in x.Response.
	SendInterim() error
	// SendResponse sends a streamed final response.
	SendResponse(*Response) *Failure
	// SendOwn sends a response of the proxy itself. fields are header lines.
	SendOwn(status int, fields, body []byte) error
	// ContinueUpload is called after SendResponse if the client is still sending its body. ok is whether the backend gets the rest,
	// and timeout is for each piece of it.
	ContinueUpload() (timeout time.Duration, ok bool)
	// FlushHeld is called every RestInterval meanwhile, and with over when the backend accepts no more of the body. Some clients
	// send nothing until they have the whole response.
	FlushHeld(over bool)
	// StartTunnel sends the 101 in x.Response and hands both connections to a tunnel.
	StartTunnel(*Response) *Failure
}

// Connection is what the requests of a client's connection have in common.
type Connection struct {
	Client forwarded.Client // Peer and Secure
	Logins *Logins
	Source Source            // of the listener
	Clock  *deadline.Sweeper // watches the connection or stream
}

// Exchange is one request and its response. It belongs to the goroutine of its connection or stream, except for upload, whose goroutine
// sends the rest of a request's body. Exchanges are pooled with their buffers.
type Exchange struct {
	*Proxy
	*deadline.Watch // the limits of the client's connection or stream
	clock           *deadline.Sweeper
	source          Source
	downstream      Downstream
	shard           uint32 // of the metrics

	client  forwarded.Client
	Request http1.Request
	// subjectHead is the memory of a head to which fields about the client were added.
	subjectHead []byte
	accept      string // the Accept of a head that could not be parsed; otherwise empty

	ctx         filter.Context
	errorHeader []byte   // extra lines for the error response
	aborted     *Failure // set by Sleep
	forwarded   filter.Header
	streamed    Response
	table       *Table
	route       *Route
	target      target
	webCall     grpcweb.Protocol // of a browser that calls a gRPC backend
	mirrored    bool             // the route's mirror gets a copy
	selection   selection.Selection
	login       requestLogin
	attempt     attempt
	upload      upload
	claims      claims
	trace       *tracing.Request // nil: requests are not traced

	FromBackend http1.ResponseBuffer
	Response    http1.Response
	out         []byte // the head for the backend, or the fields of the proxy's own response
	result      result
}

// attempt is the request at one backend.
type attempt struct {
	number     int // from 1
	backend    *upstream.Backend
	conn       *upstream.Conn
	private    bool              // conn belongs to the client's connection, see logins
	keepAlive  time.Duration     // how long conn may be idle afterwards, see newKeepAlive
	end        int64             // deadline of the whole attempt; never: only its phases have one
	interims   int               // 1xx responses, of all attempts
	succeeding *upstream.Backend // its response began well; the pool gets the result when it ends
	web        *grpcweb.Conn     // conn, if it translates the call of a browser
	needsHTTP1 bool              // a backend has refused the request over HTTP/2
	declines   declines
	aborted    *Failure // reported to the client at the end of a complete response, see abortWebCall
}

// result is what is counted and logged.
type result struct {
	begun        time.Time
	status       int // of the final response, once its head was sent
	headSent     bool
	sent         int64 // bytes of the body
	upstreamTook time.Duration
	class        Class // of a failure
	grpcStatus   int   // that the proxy has given to a failed gRPC call; 0 if none
	entry        accesslog.Entry
	attempts     []failurelog.Attempt // that failed, or whose response was not used
}

func (p *Proxy) NewExchange() *Exchange {
	x := &Exchange{
		Proxy:       p,
		FromBackend: http1.NewResponseBuffer(backendBufferSize), out: make([]byte, 0, HeadBufferSize),
		target: target{pathBuffer: make([]byte, 0, pathBufferSize), hostBuffer: make([]byte, 0, hostBufferSize)},
	}
	x.ctx = filter.NewContext(x, &x.Request, &x.client, &p.shared)
	x.upload.done, x.upload.arrival = make(chan uploadOutcome, 1), make(chan struct{}, 1)
	return x
}

// Attach prepares the exchange for requests of a client's connection or stream. shard is that of the metrics.
func (x *Exchange) Attach(c *Connection, w *deadline.Watch, by Downstream, shard uint32) {
	x.Watch, x.downstream, x.shard, x.clock, x.source = w, by, shard, c.Clock, c.Source
	x.client.Peer, x.client.Secure, x.client.Subject, x.login.all = c.Client.Peer, c.Client.Secure, c.Client.Subject, c.Logins
}

// Detach forgets the last request and its client. It reports false if the exchange must not be used again, since its buffers have grown
// too large.
func (x *Exchange) Detach() bool {
	if max(x.FromBackend.Size(), cap(x.out), cap(x.subjectHead)) > MaxPooledSize {
		return false
	}
	x.Watch, x.clock, x.source, x.downstream, x.table, x.route = nil, nil, nil, nil, nil, nil
	x.login.all, x.target.path, x.client = nil, nil, forwarded.Client{}
	x.attempt.web = nil
	x.attempt.conn, x.attempt.backend, x.attempt.succeeding, x.upload.source = nil, nil, nil, uploadSource{}
	return true
}

// reset prepares the exchange for the next request.
func (x *Exchange) reset() {
	x.table, x.route, x.trace, x.webCall, x.mirrored = nil, nil, nil, grpcweb.None, false
	x.target.reset()
	x.upload.reset()
	a, r := &x.attempt, &x.result
	a.conn, a.web, a.number, a.interims, a.backend, a.succeeding, a.needsHTTP1 = nil, nil, 0, 0, nil, nil, false
	a.declines, a.aborted = declines{}, nil
	r.status, r.headSent, r.sent, r.upstreamTook, r.class, r.attempts, r.grpcStatus = 0, false, 0, 0, "", nil, 0
	x.errorHeader, x.aborted = nil, nil
}

// Reject responds to a request that is not served, because it is invalid or did not come in time. head is what was read of it, if it could not
// be parsed. The failure has the status 0 if the client got no response.
func (x *Exchange) Reject(status int, sentence string, err error, head []byte) *Failure {
	x.reset()
	x.result.begun = time.Now()
	x.ctx.Start = x.result.begun
	defer x.ctx.Reset()
	if head != nil {
		x.Request.Reset()
		x.accept = errorpage.AcceptIn(head)
		defer func() { x.accept = "" }()
	}
	x.readClient()
	f := refused(status, sentence, err)
	x.fail(f)
	x.account(f)
	return f
}

// Handle serves the request in x.Request. It returns the failure, after sending an error response if that was possible. Nothing
// uses the request's body when it returns.
//
// Everything acquired is released by defer. A panic later on, in a log handler for example, closes the client's connection, and
// must not leave the generation pinned, the request counted as in flight or the backend's connection open.
func (x *Exchange) Handle() *Failure {
	x.reset()
	x.result.begun = time.Now()
	x.ctx.Start = x.result.begun
	defer x.ctx.Reset()
	table, unpin := x.source.Pin()
	defer unpin() // last, so that a generation is released after its requests are counted
	x.table = table
	x.Meter.AddInFlight(x.shard, 1)
	defer x.Meter.AddInFlight(x.shard, -1)
	defer x.releaseMemory()
	defer x.selection.End() // after the connection was closed or returned
	defer x.closeBackend()  // unless endBackend has returned it to the pool
	f := x.serveRecovered()
	if f != nil {
		x.fail(f)
	}
	x.reportEnd(f)
	if f == nil && x.upload.running {
		x.deliverRest()
	}
	x.upload.end(x.attempt.conn)
	if x.mirrored {
		x.sendCopy()
	}
	x.endBackend(f == nil)
	x.login.release()
	x.account(f)
	return f
}

// serveRecovered turns a panic into an internal error, so that it affects only this request.
func (x *Exchange) serveRecovered() (f *Failure) {
	defer func() {
		if p := recover(); p != nil {
			f = internalError(panicked(p))
		}
	}()
	return x.serve()
}

// serve handles the request from the choice of a route to the end of the response.
func (x *Exchange) serve() *Failure {
	f := x.findRoute()
	if x.sample != nil && x.target.compared && x.table.Asked != nil {
		x.sampleRequest()
	}
	if f != nil || x.result.headSent {
		return f
	}
	if f := x.checkMaintenance(); f != nil {
		return f
	}
	if f, ended := x.filterRequest(); ended {
		return f
	}
	for _, s := range x.route.filters.sources {
		if r := x.fromSource(s); r != nil {
			return x.respond(r)
		}
	}
	if f := x.checkHead(); f == errLengthOverLimit {
		return x.bodyTooLong()
	} else if f != nil {
		return f
	}
	if d := x.route.timeouts.Request; d > 0 {
		x.RequestEnd.Store(x.clock.After(d))
	}
	if d := x.grpcTimeout(); d > 0 {
		x.RequestEnd.Store(min(x.RequestEnd.Load(), x.clock.After(d)))
	}
	if f := x.claimUpload(); f != nil {
		return f
	}
	if x.webCall != grpcweb.None {
		if f := x.beginWebCall(); f != nil {
			return f
		}
	}
	if x.route.buffering > 0 && !x.target.upgrade {
		if f := x.bufferBody(x.route.buffering); f != nil {
			return f
		}
	}
	if x.route.mirror != nil {
		x.mirrored = !x.target.upgrade && x.route.mirror.Selects()
	}
	if f := x.send(); f != nil {
		return f
	}
	if x.Response.Status == http.StatusSwitchingProtocols {
		if f := x.finishUpload(); f != nil {
			return f
		}
		return x.relay()
	}
	x.claimResponse()
	if f := x.relay(); f != nil {
		return f
	}
	return x.attempt.aborted
}
