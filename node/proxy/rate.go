package proxy

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"hash/maphash"
	"net/http"
	"net/netip"
	"strconv"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/filter/ratelimit"
	"github.com/pyserve/pyserve/node/wire/http1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// rate is the rate limit of a route.
type rate struct {
	// One of the two: the limit of this node, or of all nodes together.
	own    *ratelimit.Limiter
	shared *ratelimit.Shared

	resource *resourcev1.RateLimit
	// the RateLimit-Policy field
	policy string
}

var (
	// keySeed makes hashes of keys that clients cannot predict.
	keySeed = maphash.MakeSeed()
	// clockStart is time 0 of all rate limiters.
	clockStart = time.Now()
)

// Clock converts a time to that of the rate limiters.
func Clock(now time.Time) time.Duration { return now.Sub(clockStart) }

func newRate(route string, r *resourcev1.RateLimit) (*rate, error) {
	per := r.GetPer().AsDuration()
	if r.GetRequests() == 0 || r.GetBurst() == 0 || per < time.Duration(r.GetRequests()) {
		return nil, fmt.Errorf("rate_limit: %d requests in %s, %d at once, is no rate", r.GetRequests(), per, r.GetBurst())
	}
	window := wholeSeconds(per) // the field has only whole seconds
	quota := uint64(r.GetRequests()) * uint64(time.Duration(window)*time.Second) / uint64(per)
	made := &rate{resource: proto.CloneOf(r), policy: fmt.Sprintf("RateLimit-Policy: \"default\";q=%d;w=%d\r\n", quota, window)}
	allowed := ratelimit.Rate{Requests: r.GetRequests(), Per: per, Burst: r.GetBurst()}
	switch r.GetScope() {
	case resourcev1.RateScope_RATE_SCOPE_UNSPECIFIED, resourcev1.RateScope_RATE_SCOPE_NODE:
		made.own = ratelimit.New(allowed)
	case resourcev1.RateScope_RATE_SCOPE_CLUSTER:
		made.shared = ratelimit.NewShared(sharedID(route, r), allowed)
	default:
		return nil, fmt.Errorf("rate_limit: the scope %v is not known here: bring this node to the version of control", r.GetScope())
	}
	return made, nil
}

// IsLimited reports whether the route has a rate limit. TidyLimit and LimitUsage may be called only then.
func (r *Route) IsLimited() bool { return r.rate != nil }

// Shared returns the rate limit that the route shares with other nodes; nil: there is none.
func (r *Route) Shared() *ratelimit.Shared {
	if r.rate == nil {
		return nil
	}
	return r.rate.shared
}

// TidyLimit frees the memory of idle keys.
func (r *Route) TidyLimit(now time.Duration) {
	if r.rate.shared != nil {
		r.rate.shared.Tidy(now)
		return
	}
	r.rate.own.Tidy(now)
}

// LimitUsage returns the state and the counters of the rate limit.
func (r *Route) LimitUsage(now time.Duration) ratelimit.Usage {
	if r.rate.shared != nil {
		u, _ := r.rate.shared.Usage(now)
		return u
	}
	return r.rate.own.Usage(now)
}

// checkRate rejects a request that exceeds the route's rate limit.
func (x *Exchange) checkRate() *filter.Response {
	r := x.route.rate
	var passes bool
	if r.shared != nil {
		x.rateStatus, passes = r.shared.Allow(sharedKey(&x.Request, x.client.RealIP, r.shared.ID(), r.resource), Clock(x.result.begun))
	} else {
		x.rateStatus, passes = r.own.Allow(rateKey(&x.Request, x.client.RealIP, r.resource), Clock(x.result.begun))
	}
	if passes {
		return nil
	}
	x.rateLimited = true
	rejection := x.ctx.Reject(http.StatusTooManyRequests, "Too many requests.", nil)
	rejection.Header.AddRetryAfter(x.rateStatus.RetryAfter)
	return rejection
}

// rateKey returns the key that the request counts for.
func rateKey(request *http1.Request, client netip.Addr, r *resourcev1.RateLimit) uint64 {
	switch r.GetKey() {
	case resourcev1.RateKey_RATE_KEY_ROUTE:
		return 1
	case resourcev1.RateKey_RATE_KEY_HEADER:
		return maphash.Bytes(keySeed, request.EndToEnd(r.GetHeader()))
	}
	var space [16]byte
	return maphash.Bytes(keySeed, clientKey(client, &space))
}

// clientKey returns the counted part of the client's address.
func clientKey(client netip.Addr, space *[16]byte) []byte {
	if address := client.Unmap(); address.Is4() {
		a := address.As4()
		return space[:copy(space[:], a[:])]
	}
	*space = client.As16()
	return space[:8] // a client with one IPv6 address usually has 2^64 of them (RFC 6177)
}

// sharedKey is rateKey with the same result on every node.
func sharedKey(request *http1.Request, client netip.Addr, limit uint64, r *resourcev1.RateLimit) uint64 {
	switch r.GetKey() {
	case resourcev1.RateKey_RATE_KEY_ROUTE:
		return limit
	case resourcev1.RateKey_RATE_KEY_HEADER:
		return everywhere(limit, request.EndToEnd(r.GetHeader()))
	}
	var space [16]byte
	return everywhere(limit, clientKey(client, &space))
}

// sharedID is the same on all nodes for a route with the same limit.
func sharedID(route string, r *resourcev1.RateLimit) uint64 {
	return everywhere(0, fmt.Appendf(nil, "%q %d %d %d %d %q", route, r.GetRequests(), r.GetPer().AsDuration(), r.GetBurst(), r.GetKey(), r.GetHeader()))
}

// everywhere returns a hash that is the same on every node. SHA-256 keeps clients from finding the key of another client, without a
// secret that the nodes would have to share.
func everywhere(limit uint64, key []byte) uint64 {
	sum := sha256.Sum256(key)
	return binary.LittleEndian.Uint64(sum[:]) ^ limit
}

// appendRateFields appends the client's quota (draft-ietf-httpapi-ratelimit-headers), if the request was counted. Once it is used
// up, the time is that of Retry-After.
func (x *Exchange) appendRateFields(out []byte) []byte {
	if x.rateStatus.ResetAfter == 0 {
		return out
	}
	out = append(out, x.route.rate.policy...)
	out = strconv.AppendUint(append(out, "RateLimit: \"default\";r="...), uint64(x.rateStatus.Remaining), 10)
	until := x.rateStatus.ResetAfter
	if x.rateStatus.Remaining == 0 {
		until = x.rateStatus.RetryAfter
	}
	out = strconv.AppendInt(append(out, ";t="...), wholeSeconds(until), 10)
	return append(out, "\r\n"...)
}

// isRateField reports whether a field of the backend is about a rate limit, in any common spelling.
func isRateField(name []byte) bool {
	if len(name) > 2 && (name[0] == 'x' || name[0] == 'X') && name[1] == '-' {
		name = name[2:]
	}
	return len(name) >= len(rateField) && http1.EqualFold(name[:len(rateField)], rateField) ||
		len(name) >= len(dashedRateField) && http1.EqualFold(name[:len(dashedRateField)], dashedRateField)
}

const rateField, dashedRateField = "ratelimit", "rate-limit"

// wholeSeconds rounds up.
func wholeSeconds(d time.Duration) int64 { return int64((d + time.Second - 1) / time.Second) }
