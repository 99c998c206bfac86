package cache

import (
	"net/http"
	"time"

	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/route"
	"github.com/pyserve/pyserve/node/source"
	"github.com/pyserve/pyserve/node/telemetry/meter"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// maxWaits is the maximum number of in-flight fetches that a request may wait for: one to learn the Vary header,
// one for the request's variant, and one in case that fetch's client disconnects.
const maxWaits = 3

// maxWaitTime limits how long a request waits for the fetches of other requests, which may be long polls or endless
// streams.
const maxWaitTime = 10 * time.Second

// transaction is the cache's state for one request.
type transaction struct {
	route  *Route
	store  *Store
	shard  *shard // of the request's URL; set by prepare
	c      *filter.Context
	origin source.Origin
	now    time.Time

	request     directives
	audience    audience
	conditional bool // the request has If-None-Match or If-Modified-Since
	ranged      bool
	detached    bool // the request has no client
	passed      bool // a flight released the request without a response to share

	// key[:urlEnd] is the URL, and key[:primaryEnd] excludes the headers named by Vary.
	key                []byte
	urlEnd, primaryEnd int
	scratch            []byte
	forwarded          filter.Header // valid if hasForwarded is set
	hasForwarded       bool

	entry         *entry  // the result of lookup
	body          *body   // of entry; retained
	pending       *entry  // placeholder for the response being fetched
	flight        *flight // the flight that this request leads
	fetched       *body   // retained
	ownValidators bool    // the client's validators are not forwarded
	reader        reader

	// For metrics and Cache-Status.
	result            meter.CacheResult
	served            *entry
	forward           string // why the request was forwarded (RFC 9211 section 2.2); empty for a hit
	forwardStatus     int
	stored, collapsed bool
}

func (rt *Route) begin(c *filter.Context, s *Store, o source.Origin) *transaction {
	t := filter.State[transaction](c)
	t.route, t.store, t.c, t.origin, t.now = rt, s, c, o, c.Start
	return t
}

// Reset releases the request's resources and keeps its buffers.
func (t *transaction) Reset() {
	if t.pending != nil {
		t.shard.discard(t.pending)
	}
	t.flight.finish(retry)
	t.fetched.release()
	t.setEntry(nil, nil)
	key, scratch, forwarded := t.key, t.scratch, t.forwarded.Buf
	if *t = (transaction{}); cap(key)+cap(scratch)+cap(forwarded) <= http1.MaxHead {
		t.key, t.scratch, t.forwarded.Buf = key, scratch, forwarded
	}
}

func (t *transaction) setEntry(e *entry, b *body) {
	t.body.release()
	t.entry, t.body = e, b
}

func (t *transaction) serve() *filter.Response {
	if !t.prepare() {
		return t.bypass()
	}
	last := retry
	var waitStart time.Time
	for waits := 0; ; {
		e := t.lookup()
		if r := t.serveStored(e, waits > 0, last); r != nil {
			return r
		}
		t.result = meter.CacheMiss
		if t.request.onlyIfCached { // RFC 9111 section 5.2.1.7
			t.result = 0
			return t.c.Respond(http.StatusGatewayTimeout, nil)
		}
		if t.flight != nil || last != retry || waits == maxWaits || !t.mayCollapse(e) {
			return t.fetch()
		}
		f, leads := t.shard.join(t.route, t.flightKey())
		if leads {
			t.flight = f
			continue // the previous flight may have finished since the lookup
		}
		if waits == 0 {
			waitStart = f.started
		}
		timeout := time.AfterFunc(maxWaitTime-time.Since(waitStart), func() { f.finish(pass) })
		ok := t.origin.Wait(f.done)
		if timeout.Stop(); !ok {
			return nil
		}
		t.now, last, t.passed = time.Now(), f.outcome, f.outcome == pass
		waits++
	}
}

// serveStored returns a response from the cache entry e, or nil if e cannot be served. last is the outcome of
// the flight that the request waited for.
func (t *transaction) serveStored(e *entry, waited bool, last outcome) *filter.Response {
	switch {
	case e == nil:
		return nil
	case waited && e.lifetime > 0 && e.received.After(t.c.Start): // even if a slow backend has used up the lifetime
		t.result, t.collapsed, t.forward = meter.CacheHit, true, "uri-miss"
	case t.accepts(e):
		t.result, t.forward = meter.CacheHit, ""
		if e.staleness(t.now) >= 0 {
			t.result = meter.CacheStale
		}
	case last == failed && t.acceptsOnError(e):
		t.result, t.collapsed = meter.CacheStale, true
	case t.acceptsStale(e, e.whileRevalidate) && t.refresh():
		t.result, t.forward = meter.CacheStale, ""
	default:
		return nil
	}
	t.flight.finish(retry)
	return t.respond()
}

// prepare parses the request and builds its key. It reports false if the request bypasses the cache.
func (t *transaction) prepare() bool {
	c, r := t.c, t.c.Request
	if r.Method != http1.GET && r.Method != http1.HEAD || r.Framing != http1.None || c.Target.Upgrade || c.Call ||
		!t.parseHeaders() {
		return false
	}
	query, hasQuery := r.Query()
	t.key = t.route.appendURL(t.key[:0], publicHost(c), c.Target.Path, query, hasQuery)
	t.urlEnd = len(t.key)
	t.shard = t.store.shardOf(t.key)
	t.key = t.route.appendOrigin(t.key, c, t.origin.Part())
	var others bool
	h := &filter.Header{}
	if len(t.route.headers)+len(t.route.cookies) > 0 || r.Has(http1.Cookie) {
		if h = t.forwardedHeader(); h == nil {
			return false
		}
	}
	if t.key, others = t.route.appendCookies(appendHeaders(t.key, h, t.route.headers), h); others {
		t.audience = max(t.audience, identified)
	}
	t.primaryEnd = len(t.key)
	return true
}

// publicHost returns the canonical host that the client requested, which a trusted proxy may have replaced.
func publicHost(c *filter.Context) []byte {
	if !c.Client.Trusted {
		return c.Target.Host
	}
	return route.CanonicalHost(nil, c.Client.Host)
}

// parseHeaders parses the request headers. It reports false if any header requires the request to bypass the
// cache.
func (t *transaction) parseHeaders() bool {
	r := t.c.Request
	if t.route.authenticates || t.c.Client.Subject != nil || t.c.Client.SendsCertificate ||
		r.Has(http1.Authorization) {
		t.audience = authenticated
	}
	for i, f := range r.List() {
		switch name := r.Name(i); {
		case f.ID == http1.CacheControl:
			t.request.parse(r.Value(i))
		case f.ID == http1.Accept && isEventStream(r.Value(i)):
			return false
		case f.ID != http1.Other:
		case oneOf(name, "if-none-match", "if-modified-since"):
			t.conditional = true
		case http1.EqualFold(name, "range"):
			t.ranged = true
		case oneOf(name, "if-match", "if-unmodified-since"): // RFC 9111 section 4.3.2
			return false
		case similar(name, "x-http-method-override"), similar(name, "x-http-method"), similar(name, "x-method-override"),
			similar(name, "x-original-url"), similar(name, "x-rewrite-url"):
			return false // some frameworks would respond to a different request
		case oneOf(name, "x-api-key", "x-auth-token"):
			t.audience = max(t.audience, identified)
		}
	}
	if t.route.ignoresNoCache {
		t.request.noCache, t.request.maxAge, t.request.minFresh = false, delta{}, delta{}
	}
	return true
}

// forwardedHeader returns the headers as the backend receives them, which is what Vary refers to. The result
// includes identity headers from the auth option and edits from the request_headers option. It is nil if the
// request cannot be forwarded.
func (t *transaction) forwardedHeader() *filter.Header {
	if !t.hasForwarded {
		own := t.ownValidators
		t.ownValidators = false
		out, err := t.origin.AppendHeader(t.forwarded.Buf[:0])
		if t.ownValidators = own; err != nil {
			return nil
		}
		t.forwarded.Buf, t.hasForwarded = out, true
	}
	return &t.forwarded
}

// selectVariant extends the cache key with the request headers named in vary. It returns false if the forwarded
// request headers are needed but unavailable.
func (t *transaction) selectVariant(vary []string) bool {
	t.key = t.key[:t.primaryEnd]
	if len(vary) == 0 {
		return true
	}
	h := t.forwardedHeader()
	if h != nil {
		t.key = appendHeaders(t.key, h, vary)
	}
	return h != nil
}

// lookup sets t.entry to the stored response for the request, fresh or stale, or to nil.
func (t *transaction) lookup() *entry {
	t.key, t.forward = t.key[:t.primaryEnd], "uri-miss"
	t.setEntry(t.shard.get(t.route, t.key))
	if e := t.entry; e != nil && t.body == nil {
		t.entry, t.forward = nil, "vary-miss"
		if t.selectVariant(e.vary) {
			t.setEntry(t.shard.get(t.route, t.key))
		}
	}
	switch e := t.entry; {
	case e == nil:
	case e.audience < t.audience || t.store.hides(e.received, t.now):
		t.setEntry(nil, nil)
		t.forward = "miss"
	case e.staleness(t.now) < 0:
		t.forward = "request"
	default:
		t.forward = "stale"
	}
	return t.entry
}

// accepts reports whether e can be served without contacting a backend (RFC 9111 sections 4.2 and 5.2.1).
func (t *transaction) accepts(e *entry) bool {
	staleness := e.staleness(t.now) + t.request.minFresh.Duration
	return !t.wantsNewer(e) && (staleness < 0 || !e.neverStale && staleness < t.request.maxStale.Duration)
}

func (t *transaction) wantsNewer(e *entry) bool {
	return t.request.noCache || t.request.maxAge.set && e.age(t.now) >= t.request.maxAge.Duration
}

// acceptsStale reports whether e expired less than window ago.
func (t *transaction) acceptsStale(e *entry, window time.Duration) bool {
	return !t.wantsNewer(e) && !t.request.minFresh.set && e.staleness(t.now) < window
}

// acceptsOnError reports whether e may replace an error (RFC 5861 section 4).
func (t *transaction) acceptsOnError(e *entry) bool {
	if e == nil || e.removed.Load() {
		return false
	}
	window := e.ifError
	if !e.neverStale {
		window = t.request.ifError.or(window)
	}
	return window > 0 && e.staleness(t.now) < window
}

// flightKey returns the key of the request's in-flight fetch, and of the marker for an uncacheable response.
// Each audience has its own key, because a page is often cacheable only for anonymous clients.
func (t *transaction) flightKey() []byte {
	t.scratch = append(append(t.scratch[:0], t.key...), '\n', byte(t.audience))
	return t.scratch
}

// mayCollapse reports whether the request is eligible for request collapsing, because concurrent requests can
// probably share its response. e may be nil.
func (t *transaction) mayCollapse(e *entry) bool {
	return t.c.Request.Method == http1.GET && !t.request.noStore && (e == nil || e.lifetime > 0) && !t.knownUncacheable()
}

func (t *transaction) knownUncacheable() bool {
	marker, _ := t.shard.get(t.route, t.flightKey())
	return marker != nil && marker.staleness(t.now) < 0
}
