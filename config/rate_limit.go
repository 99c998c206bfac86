package config

import (
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
	"github.com/pyserve/pyserve/config/visible"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

const (
	// Bounds of the rate limit period, rate_limit.per.
	minRatePeriod, maxRatePeriod = 100 * time.Millisecond, 24 * time.Hour
	// maxRefillTime is the maximum time to refill a full burst.
	maxRefillTime = 30 * 24 * time.Hour
)

// rateSettings is the rate_limit section as written.
type rateSettings struct {
	requests, burst option[uint32]
	per             option[time.Duration]
	key, scope      option[string]
}

type rateLimitDecoder struct{ *syntax.Reader }

var rateLimitSection = section[rateLimitDecoder, rateSettings]{
	Form: "a mapping such as {requests: 100, per: 1s}",
	Keys: []key[rateLimitDecoder, rateSettings]{
		{Name: "requests", Form: "number, 1 to 1000000", Doc: "the number of requests allowed per period; required",
			Read: func(r rateLimitDecoder, v value, s *rateSettings) {
				s.requests.Take(v, r.AsUint32(1, model.MaxRateRequests))
			}},
		{Name: "per", Form: "duration, 100ms to 24h", Default: "1s", Doc: "the rate limit period",
			Read: func(r rateLimitDecoder, v value, s *rateSettings) {
				s.per.Take(v, r.AsDuration(minRatePeriod, maxRatePeriod))
			}},
		{Name: "burst", Form: "number, 1 to 1000000", Default: "requests",
			Doc: "the number of requests allowed at once after an idle period; the bucket refills at the configured rate",
			Read: func(r rateLimitDecoder, v value, s *rateSettings) {
				s.burst.Take(v, r.AsUint32(1, model.MaxRateRequests))
			}},
		{Name: "key", Form: "client_ip, route or header:NAME", Default: "client_ip",
			Doc:  "the rate limit key: the client address (/64 for IPv6), a header value, or the whole route",
			Read: func(r rateLimitDecoder, v value, s *rateSettings) { s.key.Take(v, r.rateKey) }},
		{Name: "scope", Form: "node or cluster", Default: "node",
			Doc: "whether the limit applies per node or cluster-wide",
			Read: func(r rateLimitDecoder, v value, s *rateSettings) {
				s.scope.Take(v, r.AsChoice("node", "cluster"))
			}},
	},
}

const headerKey = "header:"

// rateKey reads client_ip, route or header:NAME.
func (r rateLimitDecoder) rateKey(v value) (string, bool) {
	word, ok := r.Text(v, "client_ip, route or header:NAME")
	if !ok {
		return "", false
	}
	name, isHeader := strings.CutPrefix(word, headerKey)
	switch {
	case word == "client_ip" || word == "route":
	case isHeader && len(name) <= maxHeaderNameBytes && syntax.IsToken(name):
		return headerKey + strings.ToLower(name), true
	case isHeader:
		r.Errorf(v, "%s is not a header name: expected a name such as %sX-Api-Key", quote(name), headerKey)
		return "", false
	default:
		r.Errorf(v, "%s is not valid here: expected client_ip, route or header:NAME", quote(word))
		return "", false
	}
	return word, true
}

func (r rateLimitDecoder) decode(v value) (*resourcev1.RateLimit, bool) {
	var s rateSettings
	if !rateLimitSection.ReadValid(r, v, &s) {
		return nil, false
	}
	if !s.requests.IsSet() {
		r.Errorf(v, "missing requests key: expected a mapping such as {requests: 100, per: 1s}")
		return nil, false
	}
	per, burst := s.per.Or(time.Second), s.burst.Or(s.requests.Value)
	if per/time.Duration(s.requests.Value) > maxRefillTime/time.Duration(burst) {
		r.Errorf(v, "a burst of %d would take more than %s to refill: reduce the burst or per setting",
			burst, visible.Duration(maxRefillTime))
		return nil, false
	}
	out := &resourcev1.RateLimit{
		Requests: s.requests.Value, Per: durationpb.New(per), Burst: burst,
		Key: resourcev1.RateKey_RATE_KEY_CLIENT_IP, Scope: resourcev1.RateScope_RATE_SCOPE_NODE,
	}
	if s.scope.Value == "cluster" {
		out.Scope = resourcev1.RateScope_RATE_SCOPE_CLUSTER
	}
	switch name, isHeader := strings.CutPrefix(s.key.Value, headerKey); {
	case isHeader:
		out.Key, out.Header = resourcev1.RateKey_RATE_KEY_HEADER, name
	case s.key.Value == "route":
		out.Key = resourcev1.RateKey_RATE_KEY_ROUTE
	}
	return out, true
}
