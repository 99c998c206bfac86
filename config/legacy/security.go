package legacy

import (
	"cmp"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Security holds the route options that the security settings map to. A route's own options take precedence.
type Security struct {
	// read records the position of each setting's first occurrence.
	read map[string]syntax.Place
	Rate syntax.Option[*resourcev1.RateLimit]
	Cors syntax.Option[*resourcev1.Cors]
	Ip   syntax.Option[*resourcev1.AddressFilter]
	// Rules holds the per-path rate limits, longest path first.
	Rules []RateRule
	// Headers holds the response headers, sorted by name.
	Headers []*resourcev1.Field
}

// RateRule is a rate limit for a path prefix.
type RateRule struct {
	At    syntax.Place
	Path  string
	Limit *resourcev1.RateLimit
}

// securityPolicy reads one security setting. It returns false if no route option corresponds to it.
func (r *Decoder) securityPolicy(name string, v syntax.Value, into *Security) bool {
	if v.Node.Kind != yaml.MappingNode {
		return false
	}
	switch name {
	case "rate_limiting":
		if r.Tolerates(WithoutRates) {
			return false
		}
		r.Restricting(func() { r.once(name, v, into, r.rateLimiting) })
	case "ip_filtering":
		if r.Tolerates(WithoutAddresses) {
			return false
		}
		r.Restricting(func() { r.once(name, v, into, r.ipFiltering) })
	case "cors":
		r.IgnoreIfInvalid(v, func() { r.once(name, v, into, r.cors) })
	case "security_headers":
		if !v.Has("headers") {
			return false
		}
		r.IgnoreIfInvalid(v, func() { r.once(name, v, into, r.securityHeaders) })
	default:
		return false
	}
	return true
}

// once calls read for the first occurrence of a setting and rejects duplicates.
func (r *Decoder) once(name string, v syntax.Value, into *Security, read func(syntax.Value, *Security)) {
	if first, again := into.read[name]; again {
		r.Errorf(v, "is also set on %s: merge the two sections", r.LineOf(first))
		return
	}
	if into.read == nil {
		into.read = make(map[string]syntax.Place)
	}
	into.read[name] = v.Where()
	read(v, into)
}

func (r *Decoder) ipFiltering(v syntax.Value, into *Security) {
	into.Ip.Take(translated(v, map[string]string{"enabled": "", "whitelist": "allow", "blacklist": "deny"}), r.Shared.IP)
}

func (r *Decoder) cors(v syntax.Value, into *Security) {
	into.Cors.Take(inSeconds(translated(v, map[string]string{"enabled": ""}), "max_age"), r.Shared.CORS)
}

// rateLimitingSettings is rate_limiting or one of its rules.
type rateLimitingSettings struct {
	requests, burst syntax.Option[uint32]
	rules           syntax.Option[syntax.Value]
}

var rateLimitingSection = syntax.Section[*Decoder, rateLimitingSettings]{
	Form: "a mapping such as {requests_per_minute: 60, burst: 10}",
	Keys: []syntax.Key[*Decoder, rateLimitingSettings]{
		{Name: "enabled", Read: func(*Decoder, syntax.Value, *rateLimitingSettings) {}}, // handled by IsActive
		{Name: "requests_per_minute", Read: func(r *Decoder, v syntax.Value, s *rateLimitingSettings) {
			s.requests.Take(v, r.AsUint32(1, model.MaxRateRequests))
		}},
		{Name: "burst", Read: func(r *Decoder, v syntax.Value, s *rateLimitingSettings) {
			s.burst.Take(v, r.AsUint32(1, model.MaxRateRequests))
		}},
		{Name: "rules", Read: func(r *Decoder, v syntax.Value, s *rateLimitingSettings) { s.rules = syntax.OptionAt(v, v.Where()) }},
	},
}

// defaultRequests is the default of requests_per_minute.
const defaultRequests = 60

func (r *Decoder) rateLimiting(v syntax.Value, into *Security) {
	limit, s := r.requestsPerMinute(v, defaultRequests)
	if limit == nil {
		return
	}
	if s.requests.IsSet() || !s.rules.IsSet() {
		into.Rate = syntax.OptionAt(limit, v.Where())
	}
	if !s.rules.IsSet() || syntax.IsNull(s.rules.Value.Node) {
		return
	}
	if s.rules.Value.Node.Kind != yaml.MappingNode {
		r.WrongValue(s.rules.Value, "expected a mapping such as {/api/: {requests_per_minute: 30}}")
		return
	}
	for name, child := range s.rules.Value.Entries() {
		if child.Node.Kind == yaml.MappingNode && child.Has("enabled") && !r.IsActive(child) {
			continue
		}
		path, err := syntax.CheckPath(name.Value, true)
		if err != nil {
			r.Errorf(syntax.PlaceOf(name, child.Step), "%s", err)
			continue
		}
		if limit, _ := r.requestsPerMinute(child, limit.Requests); limit != nil {
			into.Rules = append(into.Rules, RateRule{child.Where(), path, limit})
		}
	}
	slices.SortStableFunc(into.Rules, func(a, b RateRule) int { return cmp.Compare(len(b.Path), len(a.Path)) })
}

// requestsPerMinute reads a rate limit section and returns the limit and the settings as written. initial is the
// default number of requests per minute. Both results are nil if the section is invalid.
func (r *Decoder) requestsPerMinute(v syntax.Value, initial uint32) (*resourcev1.RateLimit, *rateLimitingSettings) {
	before, s := r.ErrorCount(), new(rateLimitingSettings)
	if !rateLimitingSection.Read(r, v, s) || r.ErrorCount() > before {
		return nil, nil
	}
	requests := s.requests.Or(initial)
	return &resourcev1.RateLimit{
		Requests: requests, Per: durationpb.New(time.Minute), Burst: s.burst.Or(requests),
		Key: resourcev1.RateKey_RATE_KEY_CLIENT_IP, Scope: resourcev1.RateScope_RATE_SCOPE_NODE,
	}, s
}

func (r *Decoder) securityHeaders(v syntax.Value, into *Security) {
	for name, node := range syntax.Pairs(v.Node) {
		switch child := v.Child(name.Value, node); name.Value {
		case "enabled":
		case "headers":
			before := r.ErrorCount()
			if headers := r.Shared.ResponseHeaders(child); r.ErrorCount() == before {
				into.Headers = headers
			}
		default:
			r.Errorf(syntax.PlaceOf(name, child.Step), "unknown key: expected enabled or headers")
		}
	}
}

// inSeconds appends the unit "s" to the value of key if it is an integer.
func inSeconds(v syntax.Value, key string) syntax.Value {
	for i := 0; i+1 < len(v.Node.Content); i += 2 {
		if number := v.Node.Content[i+1]; v.Node.Content[i].Value == key && number.Tag == syntax.IntegerTag {
			seconds := *number
			seconds.Value, seconds.Tag = number.Value+"s", syntax.StringTag
			v.Node.Content[i+1] = &seconds
		}
	}
	return v
}

// translated returns a copy of a mapping with its keys renamed. It drops empty values and keys renamed to "".
func translated(v syntax.Value, names map[string]string) syntax.Value {
	node := *v.Node
	node.Content = nil
	for name, child := range syntax.Pairs(v.Node) {
		if to, known := names[name.Value]; known {
			renamed := *name
			renamed.Value, name = to, &renamed
		}
		if child = syntax.Resolve(child); name.Value != "" && !syntax.IsNull(child) &&
			!(child.Kind == yaml.SequenceNode && len(child.Content) == 0) {
			node.Content = append(node.Content, name, child)
		}
	}
	return syntax.Value{Node: &node, Step: v.Step}
}

// Security reads the security settings. An unsupported setting is an error if it restricts access, and a
// warning otherwise.
func (r *Decoder) Security(v syntax.Value, into *Security) {
	if !r.IsActive(v) {
		return
	}
	if v.Node.Kind != yaml.MappingNode {
		r.Restrictf(v, noSuchRule)
		return
	}
	for name, child := range v.Entries() {
		if name.Value == "enabled" || !r.IsActive(child) {
			continue
		}
		if r.securityPolicy(name.Value, child, into) {
			continue
		}
		at, advice := syntax.PlaceOf(name, child.Step), restrictionBy(name.Value)
		switch advice {
		case "":
			r.Warnf(at, "unsupported setting: use %s", responseHeadersFor(child))
		case "rate":
			r.Restrictf(at, "unsupported setting: replace it with %s in server.defaults or in each route",
				rateLimitFor(child))
		default:
			r.Restrictf(at, "%s", advice)
		}
	}
}
