package ratelimit

import (
	"encoding/binary"
	"fmt"
	"hash/maphash"
	"net/http"
	"net/netip"
	"strconv"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/credentials"
	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/wire/http1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

var (
	keySeed    = maphash.MakeSeed() // keeps clients from predicting hashes
	clockStart = time.Now()
)

// Clock converts now to the rate limiters' time base: the duration since clockStart.
func Clock(now time.Time) time.Duration { return now.Sub(clockStart) }

// Filter is a route's rate_limit option.
type Filter struct {
	// Exactly one of local and shared is set, depending on the limit's scope.
	local  *Limiter
	shared *Shared
	logins *Limiter // the requests that auth has rejected; nil unless the key is the user
	// nextGuess is the time, as from [Clock], before which CheckGuess rejects requests.
	nextGuess *atomic.Int64

	auth     filter.Restriction // see AfterAuth
	settings *resourcev1.RateLimit
	policy   string // value of the RateLimit-Policy header
}

// NewFilter compiles the rate_limit option of the named route.
func NewFilter(route string, r *resourcev1.RateLimit) (*Filter, error) {
	rate := Rate{Requests: r.GetRequests(), Per: r.GetPer().AsDuration(), Burst: r.GetBurst()}
	if rate.Requests == 0 || rate.Burst == 0 || rate.Per < time.Duration(rate.Requests) {
		return nil, fmt.Errorf("rate_limit: invalid rate: %d requests per %s, burst %d", rate.Requests, rate.Per, rate.Burst)
	}
	window := ceilSeconds(rate.Per) // the header supports only whole seconds
	quota := uint64(rate.Requests) * uint64(time.Duration(window)*time.Second) / uint64(rate.Per)
	f := &Filter{settings: proto.CloneOf(r), policy: fmt.Sprintf(`"default";q=%d;w=%d`, quota, window)}
	f.nextGuess = new(atomic.Int64)
	if r.GetKey() == resourcev1.RateKey_RATE_KEY_USER {
		f.logins = New(rate)
	}
	switch r.GetScope() {
	case resourcev1.RateScope_RATE_SCOPE_UNSPECIFIED, resourcev1.RateScope_RATE_SCOPE_NODE:
		f.local = New(rate)
	case resourcev1.RateScope_RATE_SCOPE_CLUSTER:
		id := fmt.Appendf(nil, "%q %d %d %d %d %q", route, rate.Requests, rate.Per, rate.Burst, r.GetKey(), r.GetHeader())
		f.shared = NewShared(stableHash(id), rate)
	default:
		return nil, fmt.Errorf("rate_limit: unknown scope %v: upgrade this node to the control node's version", r.GetScope())
	}
	return f, nil
}

// Inherit keeps the counters of an unchanged limit.
func (f *Filter) Inherit(previous filter.Filter) {
	if old := previous.(*Filter); proto.Equal(f.settings, old.settings) {
		f.local, f.shared, f.logins, f.nextGuess = old.local, old.shared, old.logins, old.nextGuess
	}
}

// Shared returns the cluster-wide limit, or nil for a per-node limit.
func (f *Filter) Shared() *Shared { return f.shared }

// Tidy frees the memory of idle keys.
func (f *Filter) Tidy(now time.Duration) {
	if f.logins != nil {
		f.logins.Tidy(now)
	}
	if f.shared != nil {
		f.shared.Tidy(now)
		return
	}
	f.local.Tidy(now)
}

// Usage returns the limit's state and counters.
func (f *Filter) Usage(now time.Duration) (u Usage) {
	if f.shared != nil {
		u, _ = f.shared.Usage(now)
	} else {
		u = f.local.Usage(now)
	}
	if f.logins != nil {
		u = u.plus(f.logins.Usage(now))
	}
	return u
}

// verdict is the rate limit decision for one request. It is the zero value if the request was not counted.
type verdict struct {
	Result
	allowed        bool
	authenticating bool // the request has passed checkLogins, but not auth
}

// FilterRequest counts the request, and rejects it if it exceeds the limit.
func (f *Filter) FilterRequest(c *filter.Context) *filter.Response {
	if f.auth != nil {
		return f.checkLogins(c)
	}
	return f.count(c)
}

func (f *Filter) count(c *filter.Context) *filter.Response {
	v := filter.State[verdict](c)
	v.authenticating = false
	if key, now := f.key(c), Clock(c.Start); f.shared != nil {
		v.Result, v.allowed = f.shared.Allow(key, now)
	} else {
		v.Result, v.allowed = f.local.Allow(key, now)
	}
	if v.allowed {
		return nil
	}
	return v.reject(c, nil)
}

func (v *verdict) reject(c *filter.Context, cause error) *filter.Response {
	r := c.Reject(http.StatusTooManyRequests, "Too many requests.", cause)
	r.Header.AddRetryAfter(v.RetryAfter)
	return r
}

// CheckGuess implements [filter.Limiter].
func (f *Filter) CheckGuess(c *filter.Context) *filter.Response {
	v := verdict{Result: Result{RetryAfter: time.Duration(f.nextGuess.Load()) - Clock(c.Start)}}
	if v.RetryAfter <= 0 {
		return nil
	}
	return v.reject(c, errLogins)
}

// CountGuess implements [filter.Limiter].
func (f *Filter) CountGuess(c *filter.Context) {
	var r Result
	switch now := Clock(c.Start); {
	case f.logins != nil:
		failed, _ := loginKeys(c)
		r, _ = f.logins.Allow(failed, now)
	case f.shared != nil:
		r, _ = f.shared.Allow(f.key(c), now)
	default:
		r, _ = f.local.Allow(f.key(c), now)
	}
	if r.Remaining == 0 {
		f.nextGuess.Store(int64(Clock(c.Start) + r.RetryAfter))
	}
}

// SkipReason implements [filter.Explainer].
func (f *Filter) SkipReason(*filter.Context) string { return "it would count against the limit" }

// FilterResponse replaces the backend's rate limit headers with the client's quota
// (draft-ietf-httpapi-ratelimit-headers). A 429 that this filter did not generate describes another limit and
// keeps its headers.
func (f *Filter) FilterResponse(c *filter.Context, r *filter.Response) error {
	v := filter.State[verdict](c)
	if v.authenticating {
		f.countLogin(c, r)
	}
	if v.allowed && r.Status == http.StatusTooManyRequests {
		return nil
	}
	r.Header.DelFunc(isRateHeader)
	if v.ResetAfter == 0 {
		return nil
	}
	until := v.ResetAfter
	if v.Remaining == 0 {
		until = v.RetryAfter
	}
	r.Header.Add("RateLimit-Policy", f.policy)
	out := strconv.AppendUint(append(r.Header.Buf, `RateLimit: "default";r=`...), uint64(v.Remaining), 10)
	r.Header.Buf = append(strconv.AppendInt(append(out, ";t="...), ceilSeconds(until), 10), "\r\n"...)
	return nil
}

// key returns the hashed key that a request counts against. For a shared limit it is the same on every node.
func (f *Filter) key(c *filter.Context) uint64 {
	var key []byte
	var buffer [256]byte
	switch kind := f.settings.GetKey(); {
	case kind == resourcev1.RateKey_RATE_KEY_ROUTE && f.shared != nil:
		return f.shared.ID()
	case kind == resourcev1.RateKey_RATE_KEY_ROUTE:
		return 1
	case kind == resourcev1.RateKey_RATE_KEY_HEADER:
		key = c.Request.EndToEnd(f.settings.GetHeader())
	case kind == resourcev1.RateKey_RATE_KEY_USER && c.Identity != "":
		key = append(append(buffer[:0], "identity "...), c.Identity...) // longer than any address key
	default:
		key = appendAddress(buffer[:0], c.Client.RealIP)
	}
	if f.shared != nil {
		return stableHash(key) ^ f.shared.ID()
	}
	return maphash.Bytes(keySeed, key)
}

// appendAddress appends the part of an address that identifies a client.
func appendAddress(out []byte, client netip.Addr) []byte {
	address := client.As16()
	if client.Unmap().Is4() {
		return append(out, address[12:]...)
	}
	return append(out, address[:8]...) // an IPv6 client usually owns a whole /64 (RFC 6177)
}

// stableHash returns a hash that is identical on every node. SHA-256 keeps clients from finding collisions
// and needs no shared secret.
func stableHash(b []byte) uint64 {
	sum := credentials.Sum256(b)
	return binary.LittleEndian.Uint64(sum[:])
}

// isRateHeader reports whether a header describes a rate limit, in any common spelling.
func isRateHeader(name []byte) bool {
	hasPrefix := func(prefix string) bool {
		return len(name) >= len(prefix) && http1.EqualFold(name[:len(prefix)], prefix)
	}
	if hasPrefix("x-") {
		name = name[2:]
	}
	return hasPrefix("ratelimit") || hasPrefix("rate-limit")
}

func ceilSeconds(d time.Duration) int64 { return int64((d + time.Second - 1) / time.Second) }
