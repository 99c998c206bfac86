package proxy

import (
	"log/slog"
	"net/http"
	"time"

	"github.com/pyserve/pyserve/node/budget"
	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/proxy/deadline"
	"github.com/pyserve/pyserve/node/source/cache"
	"github.com/pyserve/pyserve/node/telemetry/meter"
	"github.com/pyserve/pyserve/node/wire/http1"
	"github.com/pyserve/pyserve/node/wire/socket"
)

// fillGrace is the time allowed for the cache to read the rest of a body after the client's response has ended.
const fillGrace = 10 * time.Second

// maxCopiedBody is the size in bytes up to which copying a stored body is cheaper than a second system call.
const maxCopiedBody = 32 << 10

// Cache returns the route's cache option, or nil.
func (r *Route) Cache() *cache.Route { return r.cache }

// Cache returns the node's response cache.
func (p *Proxy) Cache() *cache.Store { return p.cache }

// serveCached responds from the route's cache, which fetches from the backends as needed.
func (x *Exchange) serveCached() *Failure {
	o := x.newOrigin()
	var r *filter.Response
	r, x.result.cache = x.route.cache.Serve(&x.ctx, x.cache, o)
	switch {
	case r == nil:
		return o.failure
	case r.Kind != filter.Proxied:
		return x.respond(r)
	case r.Reader == nil:
		if f := x.relayResponse(r); f != nil {
			return f
		}
		return x.backend.attempt.aborted
	case o.failure != nil: // a stale response replaces the error
		x.record.logFailure(o.failure, slog.LevelWarn)
		x.RequestEnd.Store(deadline.Never)
		x.Interrupted() // waits for the sweeper
		x.Watch.Reset()
	}
	return x.sendCached(r)
}

// sendCached sends a response whose body comes from the cache. It needs a separate buffer, because the
// forwarder's buffer may still be receiving the backend's response.
func (x *Exchange) sendCached(r *filter.Response) *Failure {
	fw := &x.backend
	_, complete := r.Reader.(filter.StoredBody)
	defer fw.closeCached(r, complete)
	if f := x.filterResponse(r); f != nil {
		return f
	}
	if fw.attempt.conn != nil && x.result.cache != meter.CacheStale {
		r.Header.Buf = fw.selection.AppendCookie(r.Header.Buf, r.Header.Buf, fw.attempt.backend, x.client.HTTPS(), x.cookies)
	}
	if !r.Streamed { // a filter has replaced the body
		if err := x.downstream.SendLocalResponse(r.Status, r.Header.Buf, r.Body); err != nil {
			return x.WriteFailure(err)
		}
		return nil
	}
	b, ok := x.cachedBodies.Get().(*cachedBody)
	if !ok {
		b = &cachedBody{in: http1.NewResponseBuffer(backendBufferSize)}
	}
	defer x.cachedBodies.Put(b)
	defer b.detach()
	b.fw, b.response = fw, r
	b.in.Reset()
	b.reason = append(b.reason[:0], http.StatusText(r.Status)...)
	x.streamed = Response{Reason: b.reason, HasDate: r.Header.Has("date"), Body: b}
	if x.Request.Method == http1.HEAD || r.Status == http.StatusNoContent || r.Status == http.StatusNotModified {
		b.in.Expect(0)
		return x.stream(r, &x.streamed)
	}
	if r.Length > backendBufferSize {
		x.claims.request.Set(x.Owner(), budget.Requests, requestMemory)
	}
	if r.Length >= 0 && !r.Header.Has("content-length") {
		r.Header.Buf = http1.AppendContentLength(r.Header.Buf, r.Length)
	}
	// Send the response head and the start of the body in a single write, unless the front end can use
	// TakeStored or sendfile instead.
	direct := r.Length > maxCopiedBody && !x.client.Secure && x.downstream.Version() < "2.0"
	if x.streamed.Framing = b.in.Expect(r.Length); complete && r.Length > 0 && !direct {
		if f := b.Fill(); f != nil {
			return f
		}
	}
	if reader, ok := r.Reader.(filter.FileReader); ok && direct {
		file, offset, hot := reader.File()
		x.streamed.File = FileSection{file, offset, hot}
	}
	return x.stream(r, &x.streamed)
}

// closeCached closes the response's reader, which returns the backend's connection to the forwarder.
func (fw *forwarder) closeCached(r *filter.Response, complete bool) {
	conn := fw.attempt.conn
	if conn == nil || complete {
		r.Reader.Close()
	} else {
		interrupt := time.AfterFunc(fillGrace, func() { conn.SetDeadline(deadline.Past) })
		r.Reader.Close()
		fw.response.KeepAlive = interrupt.Stop() && fw.response.KeepAlive
	}
	if conn != nil {
		fw.in.Discard()
	}
}

// cachedBody is the [Body] of a response from the cache.
type cachedBody struct {
	in       http1.ResponseBuffer
	reason   []byte
	response *filter.Response
	fw       *forwarder
}

func (b *cachedBody) detach()                       { b.response, b.fw = nil, nil }
func (b *cachedBody) Buffer() *http1.ResponseBuffer { return &b.in }
func (b *cachedBody) Trailer() *http1.Fields        { return b.in.Body.Trailer() }
func (b *cachedBody) Socket() *socket.Conn          { return nil }
func (b *cachedBody) Failure(err error) *Failure    { return b.fw.bodyFailure(err) }

func (b *cachedBody) Fill() *Failure {
	if err := b.in.Fill(b.response.Reader); err != nil {
		return b.Failure(err)
	}
	return nil
}

// HasStored reports whether the next part of a body is in the cache rather than in the body's read buffer.
func HasStored(body Body) bool {
	b, ok := body.(*cachedBody)
	if ok {
		_, ok = b.response.Reader.(filter.StoredBody)
	}
	return ok && b.in.Empty() && !b.in.Body.Done()
}

// TakeStored consumes the next part of a body without copying it. It returns nil unless [HasStored] is true.
func TakeStored(body Body) []byte {
	if !HasStored(body) {
		return nil
	}
	b := body.(*cachedBody)
	data := b.response.Reader.(filter.StoredBody).Next(1 << 20)
	b.in.Body.Skip(int64(len(data)))
	return data
}
