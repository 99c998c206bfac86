package cache

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"time"

	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/source"
	"github.com/pyserve/pyserve/node/telemetry/meter"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// uncacheableFor is how long request collapsing stays disabled after an uncacheable response.
const uncacheableFor = 2 * time.Minute

// bypass forwards a request that the cache cannot answer.
func (t *transaction) bypass() *filter.Response {
	t.result, t.forward = meter.CacheBypass, "method"
	method := t.c.Request.Method
	if method == http1.GET || method == http1.HEAD {
		t.forward = "bypass"
	}
	r, err := t.origin.Fetch()
	if err != nil {
		return nil
	}
	return r
}

// fetch forwards a cacheable request, and stores the response if possible.
func (t *transaction) fetch() *filter.Response {
	stores := t.c.Request.Method == http1.GET && !t.request.noStore
	if stores {
		t.pending = t.shard.announce(t.route, t.key, t.urlEnd)
		if t.entry != nil && t.entry.removed.Load() { // a purge after the lookup missed the pending entry
			t.setEntry(nil, nil)
		}
		// Replace the client's validators only if the response is likely to be stored. A response that is
		// probably private is requested with the client's validators, to allow a 304.
		t.ownValidators = t.entry != nil || t.detached || t.flight != nil && t.audience != authenticated
	}
	requested := time.Now()
	r, err := t.origin.Fetch()
	if err == nil && t.entry != nil && t.outdates(r) {
		t.shard.discard(t.entry)
		if t.setEntry(nil, nil); stores && r.Status == http.StatusNotModified {
			r, err = t.origin.Fetch() // without validators
		}
	}
	t.now = time.Now()
	if errors.Is(err, source.ErrCanceled) {
		return nil
	}
	if err == nil {
		t.forwardStatus = r.Status
	}
	if err != nil || isServerError(r.Status) && (t.detached || t.acceptsOnError(t.entry)) {
		t.flight.finish(failed)
		if t.detached || !t.acceptsOnError(t.entry) {
			return nil
		}
		t.result = meter.CacheStale
		return t.respond()
	}
	switch {
	case !stores:
		return r
	case r.Status == http.StatusNotModified && t.entry != nil:
		return t.freshen(r, requested)
	case r.Status == http.StatusPartialContent && !t.detached:
		t.completeInBackground(r, requested)
		return r
	}
	if e, marker := t.newEntry(r.Status, &r.Header, requested); e == nil || !t.startFill(r, marker, e) {
		t.skipStore(r.Status)
	}
	if t.ownValidators && t.conditional && r.Status == http.StatusOK && t.notModified(&r.Header) {
		r.Status, r.Length = http.StatusNotModified, 0
		if r.Header.DelFunc(describesBody); r.Reader == nil {
			r.Reader = io.NopCloser(http.NoBody)
		}
	}
	return r
}

// outdates reports whether r is a 304 or a response to HEAD that describes another version than the stored response (RFC
// 9111 sections 4.3.4 and 4.3.5).
func (t *transaction) outdates(r *filter.Response) bool {
	revalidated := r.Status == http.StatusNotModified && t.ownValidators
	if !revalidated && (r.Status != http.StatusOK || t.c.Request.Method != http1.HEAD) {
		return false
	}
	stored := filter.Header{Buf: t.entry.header}
	if revalidated && !stored.Has("last-modified") {
		return false // the backend can only have compared the stored entity tag
	}
	for _, name := range []string{"etag", "last-modified"} {
		old, _ := stored.Get(name)
		if value, ok := r.Header.Get(name); ok && old != nil {
			return !bytes.Equal(opaqueTag(value), opaqueTag(old))
		}
	}
	return false
}

// isServerError reports whether stale-if-error applies to a status (RFC 5861 section 4).
func isServerError(status int) bool { return status == 500 || status >= 502 && status <= 504 }

// newEntry returns a cache entry without a body and, if the response has a Vary header, a marker entry that
// lists the Vary names. The entry is nil if the response must not be stored.
func (t *transaction) newEntry(status int, h *filter.Header, requested time.Time) (e, marker *entry) {
	f, vary, ok := t.route.assess(status, h, requested, t.now)
	if !ok || f.audience < t.audience || t.origin.IsClientSpecific() || !t.selectVariant(vary) {
		return nil, nil
	}
	// The client may have chosen the request ID, so a header with that value could be an echo or a real header,
	// such as "X-Frame-Options: DENY". Neither storing nor omitting it is safe.
	if c := t.c; c.Client.Trusted && c.Request.Has(http1.XRequestID) && echoes(h, c.Client.RequestID) {
		return nil, nil
	}
	e = t.entryAt(t.key)
	e.freshness, e.status, e.tags = f, status, tagsOf(h)
	e.header = storedHeader(h, t.c.Client.RequestID, t.now)
	if len(vary) > 0 {
		marker = t.entryAt(t.key[:t.primaryEnd])
		marker.vary = vary
	}
	return e, marker
}

func (t *transaction) entryAt(key []byte) *entry {
	e := &entry{slot: slot{t.route, string(key)}}
	e.url = e.key[:t.urlEnd]
	return e
}

// maxObject returns the size of the largest body to store.
func (t *transaction) maxObject() int64 { return min(t.route.maxObject, t.store.limit()/2) }

// startFill stores the body of r in e, and makes r read from the stored copy. It reports false if there is no room.
func (t *transaction) startFill(r *filter.Response, marker, e *entry) bool {
	limit := t.maxObject()
	if r.Length > limit || !t.store.admits(r.Length) {
		return false
	}
	e.body = newBody(t.store)
	t.fetched = e.body
	if r.Length > 0 && !e.body.allocate(int(r.Length)) {
		return false
	}
	from, buffered := t.origin.Body()
	sh, pending, waiting, uncacheable := t.shard, t.pending, t.flight, t.uncacheableMarker()
	f := &fill{from: from, body: e.body, length: r.Length, limit: limit, end: func(err error) {
		switch {
		case err == errNoRoom:
			sh.put(uncacheable)
			waiting.finish(pass)
		case err == io.EOF && sh.commit(pending, marker, e):
			sh.forget(uncacheable.slot)
		}
		waiting.finish(retry)
	}}
	if !buffered && !t.detached {
		t.stored = r.Length >= 0 // a body of unknown length may turn out to be too large
		f.start()
		r.Reader = f
		return true
	}
	f.run()
	t.stored = f.err == io.EOF
	t.reader = reader{body: t.fetched, rest: t.fetched.data}
	r.Reader = &t.reader
	return true
}

// skipStore completes the fetch of a response that is not cached. Depending on status, it discards the existing
// cache entry and stores an uncacheable marker.
func (t *transaction) skipStore(status int) {
	if status >= http.StatusInternalServerError { // the next response may be cacheable again
		t.flight.finish(failed)
		return
	}
	if t.entry != nil && status != http.StatusPreconditionFailed && status != http.StatusRequestedRangeNotSatisfiable &&
		status != http.StatusTooManyRequests {
		t.shard.discard(t.entry)
	}
	// Store an uncacheable marker only when needed: most uncacheable URLs are never requested concurrently, and
	// their markers would evict cached responses.
	if status != http.StatusNotModified &&
		(t.flight.hasWaiters() || t.passed || t.ownValidators && t.conditional || t.detached ||
			t.flight == nil && t.knownUncacheable()) {
		t.shard.put(t.uncacheableMarker())
	}
	t.flight.finish(pass)
}

func (t *transaction) uncacheableMarker() *entry {
	e := t.entryAt(append([]byte(t.pending.key), '\n', byte(t.audience))) // same as flightKey before the fetch
	e.received, e.lifetime = t.now, uncacheableFor
	return e
}

// freshen updates the stored response with a 304 (RFC 9111 section 4.3.4), and serves it.
func (t *transaction) freshen(update *filter.Response, requested time.Time) *filter.Response {
	old := t.entry
	h := updatedHeader(old.header, &update.Header)
	if e, marker := t.newEntry(old.status, &h, requested); e != nil {
		e.body = t.body
		e.visited.Store(true)
		t.stored = t.shard.commit(t.pending, marker, e)
		t.flight.finish(retry)
	} else {
		t.skipStore(old.status)
	}
	t.result = meter.CacheRevalidated
	return t.respondWith(old.status, h.Buf, t.body) // with this client's own headers, such as Set-Cookie
}

// completeInBackground fetches the whole response after a 206, if it looks cacheable. The client's range is
// not widened, because the size is unknown until the backend responds.
func (t *transaction) completeInBackground(r *filter.Response, requested time.Time) {
	e, _ := t.newEntry(http.StatusOK, &r.Header, requested)
	size, sized := completeLength(&r.Header)
	if e == nil || e.lifetime == 0 || !sized || size > t.maxObject() || t.flight == nil || !t.detach() {
		t.skipStore(r.Status)
	}
}

// refresh revalidates the entry in the background, unless a revalidation is already in progress. It reports
// false if the caller must revalidate the entry itself.
func (t *transaction) refresh() bool {
	if t.c.Request.Method != http1.GET || t.request.noStore {
		return true // the next GET refreshes it
	}
	if t.flight == nil {
		f, leads := t.shard.join(t.route, t.flightKey())
		if !leads {
			return true
		}
		t.flight = f
	}
	return t.detach()
}

// detach starts a background fetch of the whole response, which takes over the request's flight and its waiting
// requests.
func (t *transaction) detach() bool {
	rt, store, f := t.route, t.store, t.flight
	started := t.origin.Detach(func(c *filter.Context, o source.Origin) {
		t := rt.begin(c, store, o)
		if t.flight, t.detached = f, true; !t.prepare() {
			return
		}
		t.conditional = false
		if e := t.lookup(); e == nil || e.staleness(t.now) >= 0 {
			t.fetch()
		}
	})
	if started {
		t.flight = nil
	}
	return started
}
