package config

import (
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/config/visible"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

const (
	// mostRequests is the greatest value of requests and burst.
	mostRequests = 1_000_000
	// The bounds of per.
	leastPer, mostPer = 100 * time.Millisecond, 24 * time.Hour
	// mostFill is the maximum time until a full burst is available again.
	mostFill = 30 * 24 * time.Hour
)

// rateSettings are the rate_limit section as written.
type rateSettings struct {
	requests, burst option[uint32]
	per             option[time.Duration]
	key, scope      option[string]
}

var rateLimitSection = section[rateSettings]{
	form: "a mapping such as {requests: 100, per: 1s}",
	keys: []key[rateSettings]{
		{name: "requests", form: "number, 1 to 1000000", about: "the number of requests allowed in each `per`; required",
			read: func(r *reader, v value, s *rateSettings) { take(&s.requests, v, r.rateCount) }},
		{name: "per", form: "time, 100ms to 24h", initial: "1s", about: "the period of `requests`",
			read: func(r *reader, v value, s *rateSettings) {
				take(&s.per, v, func(v value) (time.Duration, bool) { return r.duration(v, leastPer, mostPer) })
			}},
		{name: "burst", form: "number, 1 to 1000000", initial: "requests", about: "how many requests may arrive at once after a pause; the burst refills evenly, by `requests` in each `per`",
			read: func(r *reader, v value, s *rateSettings) { take(&s.burst, v, r.rateCount) }},
		{name: "key", form: "client_ip, route or header:NAME", initial: "client_ip", about: "what has its own limit: each client address (the first 64 bits of IPv6), each value of a header field, or the whole route",
			read: func(r *reader, v value, s *rateSettings) { take(&s.key, v, r.rateKey) }},
		{name: "scope", form: "node or cluster", initial: "node", about: "node: the limit applies to each node; cluster: it applies to all nodes together",
			read: func(r *reader, v value, s *rateSettings) {
				take(&s.scope, v, func(v value) (string, bool) { return r.choice(v, []string{"node", "cluster"}) })
			}},
	},
}

func (r *reader) rateCount(v value) (uint32, bool) { return r.integer(v, 1, mostRequests) }

const headerKey = "header:"

// rateKey reads client_ip, route or header:NAME.
func (r *reader) rateKey(v value) (string, bool) {
	word, ok := r.text(v, "client_ip, route or header:NAME")
	if !ok {
		return "", false
	}
	name, isHeader := strings.CutPrefix(word, headerKey)
	switch {
	case word == "client_ip" || word == "route":
	case isHeader && len(name) <= longestFieldName && isFieldName(name):
		return headerKey + strings.ToLower(name), true
	case isHeader:
		r.errorf(v, "%s is not the name of a header field: write one such as %sX-Api-Key", quote(name), headerKey)
		return "", false
	default:
		r.errorf(v, "%s is not valid here: write client_ip, route or header:NAME", quote(word))
		return "", false
	}
	return word, true
}

// rateLimit reads a rate_limit section.
func (r *reader) rateLimit(v value) (*resourcev1.RateLimit, bool) {
	before := r.errorCount()
	var s rateSettings
	if !rateLimitSection.read(r, v, &s) || r.errorCount() != before {
		return nil, false
	}
	if !s.requests.isSet() {
		r.errorf(v, "requests is missing: write a mapping such as {requests: 100, per: 1s}")
		return nil, false
	}
	per, burst := s.per.or(time.Second), s.burst.or(s.requests.value)
	if per/time.Duration(s.requests.value) > mostFill/time.Duration(burst) {
		r.errorf(v, "a burst of %d would take more than %s to refill: write a smaller burst, or a shorter per", burst, visible.Duration(mostFill))
		return nil, false
	}
	out := &resourcev1.RateLimit{
		Requests: s.requests.value, Per: durationpb.New(per), Burst: burst,
		Key: resourcev1.RateKey_RATE_KEY_CLIENT_IP, Scope: resourcev1.RateScope_RATE_SCOPE_NODE,
	}
	if s.scope.value == "cluster" {
		out.Scope = resourcev1.RateScope_RATE_SCOPE_CLUSTER
	}
	switch name, isHeader := strings.CutPrefix(s.key.value, headerKey); {
	case isHeader:
		out.Key, out.Header = resourcev1.RateKey_RATE_KEY_HEADER, name
	case s.key.value == "route":
		out.Key = resourcev1.RateKey_RATE_KEY_ROUTE
	}
	return out, true
}
