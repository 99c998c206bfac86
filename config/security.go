package config

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"gopkg.in/yaml.v3"

	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// securitySettings are the policies that PyServe's security settings stand for. They apply to every route without its own.
type securitySettings struct {
	// read has the place of each setting, by its name.
	read map[string]place
	rate option[*resourcev1.RateLimit]
	cors option[*resourcev1.Cors]
	ip   option[*resourcev1.AddressFilter]
	// rules are the rate limits of single paths, the longest path first.
	rules []rateRule
	// headers are set in responses, sorted by name.
	headers []*resourcev1.Field
}

// rateRule is a rate limit for the requests below a path.
type rateRule struct {
	at    place
	path  string
	limit *resourcev1.RateLimit
}

// securityPolicy reads one of PyServe's security settings. It returns false if nodes have no policy for it.
func (r *reader) securityPolicy(name string, v value, into *securitySettings) bool {
	if v.node.Kind != yaml.MappingNode {
		return false
	}
	switch name {
	case "rate_limiting":
		if r.tolerates(withoutRates) {
			return false
		}
		r.restricting(func() { r.once(name, v, into, r.rateLimiting) })
	case "ip_filtering":
		if r.tolerates(withoutAddresses) {
			return false
		}
		r.restricting(func() { r.once(name, v, into, r.addressesOfPyServe) })
	case "cors":
		r.ignoreIfInvalid(v, func() { r.once(name, v, into, r.corsOfPyServe) })
	case "security_headers":
		if !v.has("headers") {
			return false
		}
		r.ignoreIfInvalid(v, func() { r.once(name, v, into, r.securityHeaders) })
	default:
		return false
	}
	return true
}

// once calls read for the first setting with a name. A second one would replace it.
func (r *reader) once(name string, v value, into *securitySettings, read func(value, *securitySettings)) {
	if first, again := into.read[name]; again {
		r.errorf(v, "is also on %s: write all of it in one place", r.lineOf(first))
		return
	}
	if into.read == nil {
		into.read = make(map[string]place)
	}
	into.read[name] = v.where()
	read(v, into)
}

// ignoreIfInvalid calls read for a setting that 0.1.0 ignored and that does not restrict access. Its errors become warnings.
func (r *reader) ignoreIfInvalid(v value, read func()) {
	kept, more := len(r.errors), r.errorsMore
	if read(); r.errorCount() > kept+more {
		r.excuse(kept, more)
		r.warnf(v, "is not used until this is corrected")
	}
}

// addressesOfPyServe reads ip_filtering.
func (r *reader) addressesOfPyServe(v value, into *securitySettings) {
	take(&into.ip, translated(v, map[string]string{"enabled": "", "whitelist": "allow", "blacklist": "deny"}), r.addresses)
}

// corsOfPyServe reads the cors section of PyServe.
func (r *reader) corsOfPyServe(v value, into *securitySettings) {
	take(&into.cors, inSeconds(translated(v, map[string]string{"enabled": ""}), "max_age"), r.cors)
}

// rateLimitingSettings are PyServe's rate_limiting, or one of its rules.
type rateLimitingSettings struct {
	requests, burst option[uint32]
	rules           option[value]
}

var rateLimitingSection = section[rateLimitingSettings]{
	form: "a mapping such as {requests_per_minute: 60, burst: 10}",
	keys: []key[rateLimitingSettings]{
		{name: "enabled", read: func(*reader, value, *rateLimitingSettings) {}}, // isActive has read it
		{name: "requests_per_minute", read: func(r *reader, v value, s *rateLimitingSettings) { take(&s.requests, v, r.rateCount) }},
		{name: "burst", read: func(r *reader, v value, s *rateLimitingSettings) { take(&s.burst, v, r.rateCount) }},
		{name: "rules", read: func(r *reader, v value, s *rateLimitingSettings) { s.rules = option[value]{v, v.where()} }},
	},
}

// defaultRequests is PyServe's requests_per_minute.
const defaultRequests = 60

// rateLimiting reads PyServe's rate_limiting.
func (r *reader) rateLimiting(v value, into *securitySettings) {
	limit, s := r.requestsPerMinute(v, defaultRequests)
	if limit == nil {
		return
	}
	if s.requests.isSet() || !s.rules.isSet() {
		into.rate = option[*resourcev1.RateLimit]{limit, v.where()}
	}
	if !s.rules.isSet() || isNull(s.rules.value.node) {
		return
	}
	if s.rules.value.node.Kind != yaml.MappingNode {
		r.wrongValue(s.rules.value, "write a mapping such as {/api/: {requests_per_minute: 30}}")
		return
	}
	for name, node := range pairs(s.rules.value.node) {
		child := s.rules.value.at(name.Value, node)
		if child.node.Kind == yaml.MappingNode && child.has("enabled") && !r.isActive(child) {
			continue
		}
		path, err := checkPath(name.Value, true)
		if err != nil {
			r.errorf(placeOf(name, child.step), "%s", err)
			continue
		}
		if limit, _ := r.requestsPerMinute(child, limit.Requests); limit != nil {
			into.rules = append(into.rules, rateRule{child.where(), path, limit})
		}
	}
	slices.SortStableFunc(into.rules, func(a, b rateRule) int { return cmp.Compare(len(b.path), len(a.path)) })
}

// requestsPerMinute reads a rate limit in PyServe's form. It is nil if the section is invalid.
func (r *reader) requestsPerMinute(v value, initial uint32) (*resourcev1.RateLimit, *rateLimitingSettings) {
	before, s := r.errorCount(), new(rateLimitingSettings)
	if !rateLimitingSection.read(r, v, s) || r.errorCount() > before {
		return nil, nil
	}
	requests := s.requests.or(initial)
	return &resourcev1.RateLimit{
		Requests: requests, Per: durationpb.New(time.Minute), Burst: s.burst.or(requests),
		Key: resourcev1.RateKey_RATE_KEY_CLIENT_IP, Scope: resourcev1.RateScope_RATE_SCOPE_NODE,
	}, s
}

// securityHeaders reads the headers of PyServe's security_headers.
func (r *reader) securityHeaders(v value, into *securitySettings) {
	for name, node := range pairs(v.node) {
		switch child := v.at(name.Value, node); name.Value {
		case "enabled":
		case "headers":
			before, e := r.errorCount(), newEntry(child.where())
			headers := r.fields(child, &fieldEdits{entry: e, rules: responseFields}, false)
			if r.checkTemplates(e); r.errorCount() == before {
				into.headers = headers
			}
		default:
			r.errorf(placeOf(name, child.step), "unknown key: write enabled or headers")
		}
	}
}

// applyTo adds the policies to a route. Those of the route and of server.defaults take precedence.
func (s *securitySettings) applyTo(g *routeGroup) {
	if s == nil || !s.rate.isSet() && len(s.rules) == 0 && !s.ip.isSet() && !s.cors.isSet() && len(s.headers) == 0 {
		return
	}
	g.ownPolicies()
	if !g.rateLimit.isSet() {
		g.rateLimit = s.rateFor(g)
	}
	if !g.ip.isSet() {
		g.ip = s.ip
	}
	if !g.cors.isSet() {
		g.cors = s.cors
	}
	s.addHeaders(g)
}

// inSeconds adds the unit to the value of a key of v, which PyServe writes as a number.
func inSeconds(v value, key string) value {
	for i := 0; i+1 < len(v.node.Content); i += 2 {
		if number := v.node.Content[i+1]; v.node.Content[i].Value == key && number.Tag == integerTag {
			seconds := *number
			seconds.Value, seconds.Tag = number.Value+"s", stringTag
			v.node.Content[i+1] = &seconds
		}
	}
	return v
}

// translated returns a mapping with the names that our own section has for its keys. Keys with an empty name and empty values are left out.
func translated(v value, names map[string]string) value {
	node := *v.node
	node.Content = nil
	for name, child := range pairs(v.node) {
		if to, known := names[name.Value]; known {
			renamed := *name
			renamed.Value, name = to, &renamed
		}
		if child = target(child); name.Value != "" && !isNull(child) && !(child.Kind == yaml.SequenceNode && len(child.Content) == 0) {
			node.Content = append(node.Content, name, child)
		}
	}
	return value{&node, v.step}
}

// rateFor returns the rate limit of the longest rule that has all paths of a route, or the general one.
func (s *securitySettings) rateFor(g *routeGroup) option[*resourcev1.RateLimit] {
	if len(s.rules) == 0 {
		return s.rate
	}
	start := g.first.path.or("/")
	if g.order > 0 {
		start = beginningOf(start).literal
	}
	for _, rule := range s.rules {
		if isBelow(start, rule.path) {
			return option[*resourcev1.RateLimit]{rule.limit, rule.at}
		}
	}
	return s.rate
}

// isBelow reports whether path is prefix or below it.
func isBelow(path, prefix string) bool {
	return path == prefix || strings.HasPrefix(path, strings.TrimSuffix(prefix, "/")+"/")
}

// addHeaders sets the headers in the responses of a route, except for those that the route changes itself.
func (s *securitySettings) addHeaders(g *routeGroup) {
	if len(s.headers) == 0 {
		return
	}
	edits := &resourcev1.FieldEdits{}
	if own := g.responseHeaders.value; own != nil {
		edits = proto.CloneOf(own)
	}
	changed := make(map[string]bool)
	for _, f := range slices.Concat(edits.Set, edits.Add) {
		changed[strings.ToLower(f.Name)] = true
	}
	for _, f := range edits.Replace {
		changed[strings.ToLower(f.Name)] = true
	}
	for _, name := range edits.Remove {
		changed[name] = true
	}
	for _, f := range s.headers {
		if !changed[strings.ToLower(f.Name)] {
			edits.Set = append(edits.Set, f)
		}
	}
	slices.SortFunc(edits.Set, byFieldName)
	if g.responseHeaders.value = edits; !g.responseHeaders.isSet() {
		g.responseHeaders.at = g.first.at
	}
}

// narrow makes a route for each rule whose path is only a part of a route.
func (s *securitySettings) narrow(routes *routeSet) {
	if routes.tooMany(len(s.rules)) {
		routes.r.restrictf(s.rules[0].at, "there are too many rules and routes to compare them: write rate_limit in the routes")
		return
	}
	for _, rule := range s.rules {
		parent, particular := routes.covering(rule.path), routes.particular(rule.path)
		switch {
		case particular != nil:
			routes.r.restrictf(rule.at, "the route on %s gets only some of these requests: write rate_limit in that route, and in one for %s", routes.r.lineOf(particular.first.at), rule.path)
		case parent == nil:
			s.warnPartial(routes, rule)
		case parent.first.path.or("/") != rule.path:
			routes.narrow(parent, rule.path, "prefix", rule.at)
		}
	}
}

// warnPartial warns of expressions that match paths of a rule and others.
func (s *securitySettings) warnPartial(routes *routeSet, rule rateRule) {
	for _, g := range routes.groups {
		if g.order > 0 && isBelow(rule.path, beginningOf(g.first.path.value).literal) && !g.first.isUnserved {
			routes.r.warnf(rule.at, "the location on %s also has other paths, so its own limit applies: write a location for %s", routes.r.lineOf(g.first.at), rule.path)
			return
		}
	}
}
