package translate

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"time"

	"k8s.io/utils/ptr"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"github.com/pyserve/pyserve/config/model"
)

// ruleSet holds the translated and validated rules of a route. It is independent of listeners and of other routes.
type ruleSet struct {
	hostnames []string
	matches   []*match // of an HTTPRoute or GRPCRoute
	stream    string   // the keys of a TLSRoute or TCPRoute
	files     map[string][]byte
	services  []string
	policies  []*gatewayv1.BackendTLSPolicy

	valid                                int // the number of valid rules
	invalid, invalidHostname, unresolved *problem
	warnings                             *problem
	restrictsAccess                      bool // a rule has auth or ip
}

// compileKey holds everything that a ruleSet depends on, apart from lookups.
type compileKey struct {
	object            Object
	ingress           *IngressRoute
	clientCertificate *keyPair
	invalidClientCert bool
	passthrough       bool // the nodes cannot originate TLS
}

// compiler translates one route.
type compiler struct {
	*snapshot
	compileKey
	*ruleSet
	kind string
}

func (s *snapshot) compile(r *route, g *gateway, passthrough bool) *ruleSet {
	key := compileKey{r.Object, r.ingress, g.clientCertificate, g.unresolved != nil, passthrough}
	return memoize(s, key, func() *ruleSet {
		c := &compiler{s, key, &ruleSet{}, r.kind}
		for _, host := range r.hostnames {
			c.hostnames = append(c.hostnames, string(host))
			c.invalidHostname = c.invalidHostname.join(checkHostname(string(host)))
		}
		if r.ingress != nil {
			c.addIngressRules()
		}
		switch o := r.Object.(type) {
		case *gatewayv1.HTTPRoute:
			for i := range o.Spec.Rules {
				c.addRule(i, &o.Spec.Rules[i])
			}
		case *gatewayv1.GRPCRoute:
			for i := range o.Spec.Rules {
				c.addRule(i, httpRuleOf(&o.Spec.Rules[i]))
			}
		case *gatewayv1.TLSRoute:
			var rules []gatewayv1.TCPRouteRule
			for _, rule := range o.Spec.Rules {
				rules = append(rules, gatewayv1.TCPRouteRule(rule))
			}
			c.addStream(rules)
		case *gatewayv1.TCPRoute:
			c.addStream(o.Spec.Rules)
		}
		slices.Sort(c.services)
		c.services = slices.Compact(c.services)
		return c.ruleSet
	})
}

// ruleBuilder collects the route keys of one rule.
type ruleBuilder struct {
	*compiler
	label    string // identifies the rule in messages
	matches  []gatewayv1.HTTPRouteMatch
	options  mapping
	timeouts mapping // those that the rule or a policy sets
	redirect *redirect
	files    map[string][]byte
	sources  Sources // of the policies' files
	// policyBytes is the size of the policies' options.
	policyBytes int
	// unavailable is set if a policy is missing or invalid.
	unavailable bool
}

func (c *compiler) newRule(index int, name *gatewayv1.SectionName) *ruleBuilder {
	b := &ruleBuilder{
		compiler: c, label: "rule " + strconv.Itoa(index), options: mapping{}, timeouts: mapping{}, files: map[string][]byte{},
		sources: Sources{},
	}
	if name != nil {
		b.label += " (" + string(*name) + ")"
	}
	return b
}

func (b *ruleBuilder) reportUnresolved(p *problem) { b.unresolved = b.unresolved.join(p.in(b.label)) }

// finish records whether the rule is valid.
func (b *ruleBuilder) finish(err error) {
	if err != nil {
		b.invalid = b.invalid.join(problemf(gatewayv1.RouteReasonUnsupportedValue, "%s: %s", b.label, err))
		return
	}
	b.valid++
	for name, content := range b.files {
		if b.ruleSet.files == nil {
			b.ruleSet.files = map[string][]byte{}
		}
		b.ruleSet.files[name] = content
	}
}

// errorResponse is the respond section for requests that a rule cannot serve. gRPC clients see 503 as UNAVAILABLE.
func (c *compiler) errorResponse() mapping { return mapping{"status": c.errorStatus()} }

func (c *compiler) errorStatus() int {
	if c.kind == kindGRPCRoute {
		return http.StatusServiceUnavailable
	}
	return http.StatusInternalServerError
}

// addRule adds the matches of a rule. An invalid rule keeps its valid matches and responds with an error, because a
// less specific rule would otherwise serve its requests without its filters.
func (c *compiler) addRule(index int, rule *gatewayv1.HTTPRouteRule) {
	b := c.newRule(index, rule.Name)
	if b.matches = rule.Matches; len(b.matches) == 0 {
		b.matches = make([]gatewayv1.HTTPRouteMatch, 1)
	}
	name := c.object.GetName() + "/" + string(ptr.Deref(rule.Name, gatewayv1.SectionName(strconv.Itoa(index))))
	if c.kind == kindGRPCRoute {
		name = "grpc:" + name
	}
	name = c.object.GetNamespace() + "/" + name
	firstService := len(c.services)
	err := b.translate(rule, name)
	pools := len(rule.BackendRefs) + len(rule.Filters) // each backend or mirror may get a copy
	serve := &action{
		keys: actionKeys(b.options), redirect: b.redirect,
		regexSize: regexSizes(b.options), fileBytes: (totalSize(b.files) + b.policyBytes) * pools,
	}
	info := b.describe(rule, c.services[firstService:])
	var matches []*match
	var warnings []string
	for i := range b.matches {
		m, matchErr := c.newMatch(&b.matches[i])
		if matchErr != nil {
			err = cmp.Or(err, fmt.Errorf("match %d: %w", i, matchErr))
			continue
		}
		if err == nil && !b.unavailable {
			redirect := serve.redirect.keys(&port{number: 65535, secure: true})
			problems := parseRoute(m.keys(false)+serve.keys.Value()+redirect, b.files)
			err = firstError(problems, routePath)
			warnings = append(warnings, ruleWarnings(problems, b.sources)...)
		}
		if m.name, m.action = name, serve; i > 0 {
			m.name += "/" + strconv.Itoa(i)
		}
		if c.kind == kindGRPCRoute {
			m.calls = c.callsOnly(m, b.matches[i])
		}
		matches = append(matches, m)
	}
	if err != nil || b.unavailable {
		fail := &action{keys: actionKeys(Unavailable(c.errorStatus()))}
		b.files, matches = nil, slices.DeleteFunc(matches, func(m *match) bool {
			matchErr := checkRoute(m.keys(false)+fail.keys.Value(), nil)
			m.action, err = fail, cmp.Or(err, matchErr)
			return matchErr != nil
		})
		info.services = nil
	} else {
		b.addWarnings(warnings)
	}
	for _, m := range matches {
		m.rule = info
		if m.calls != nil {
			m.calls.action = m.action
			m.remainder = belowHTTP(*m)
		}
	}
	c.ruleSet.matches = append(c.ruleSet.matches, matches...)
	b.finish(err)
}

// translate sets the options of the rule with the given route name.
func (b *ruleBuilder) translate(rule *gatewayv1.HTTPRouteRule, name string) error {
	err := cmp.Or(b.addFilters(rule.Filters), b.addTimeouts(rule), b.addSession(rule.SessionPersistence, name))
	if b.redirect == nil {
		err = cmp.Or(err, b.addBackends(rule.BackendRefs))
	}
	for _, f := range rule.Filters {
		if f.ExtensionRef != nil {
			err = cmp.Or(err, b.addPolicy(f.ExtensionRef))
		}
	}
	defaults := mapping{"idle": idleTimeout}
	if b.kind == kindGRPCRoute { // calls have their own deadlines, and streams may be silent
		defaults = mapping{"response_header": "0s", "idle": "1h"}
	}
	if maps.Copy(defaults, b.timeouts); len(b.timeouts) > 0 || b.kind == kindGRPCRoute && b.options["timeouts"] == nil {
		b.options["timeouts"] = defaults
	}
	return err
}

// duration parses a duration, and caps it at the config's limit.
func duration(text *gatewayv1.Duration, limit time.Duration) (time.Duration, error) {
	d, err := time.ParseDuration(string(ptr.Deref(text, "0s")))
	return min(d, limit), err
}

func (b *ruleBuilder) addTimeouts(rule *gatewayv1.HTTPRouteRule) error {
	const maxTimeout, maxAttempts = 366 * 24 * time.Hour, 100
	timeouts, retry := ptr.Deref(rule.Timeouts, gatewayv1.HTTPRouteTimeouts{}), ptr.Deref(rule.Retry, gatewayv1.HTTPRouteRetry{})
	request, requestErr := duration(timeouts.Request, maxTimeout)
	attempt, attemptErr := duration(timeouts.BackendRequest, maxTimeout)
	backoff, backoffErr := duration(retry.Backoff, time.Hour)
	if rule.Retry != nil {
		on := []any{"connect_failure"}
		for _, code := range retry.Codes {
			on = append(on, int(code))
		}
		if attempt > 0 && !slices.Contains(retry.Codes, http.StatusGatewayTimeout) {
			on = append(on, http.StatusGatewayTimeout)
		}
		attempts := min(ptr.Deref(retry.Attempts, 1), maxAttempts)
		b.options["retries"] = mapping{
			"attempts": attempts, "on": on, "backoff": backoff, "per_try_timeout": attempt, "budget_percent": min(100*attempts, 1000),
		}
	} else if attempt > 0 {
		request = attempt // the only attempt, which unlike per_try_timeout includes the response body
	}
	if timeouts.Request != nil {
		b.timeouts = mapping{"request": request, "response_header": "0s", "idle": "0s"}
	} else if timeouts.BackendRequest != nil {
		b.timeouts = mapping{"request": request, "response_header": "0s"}
	}
	return cmp.Or(requestErr, attemptErr, backoffErr)
}

func (b *ruleBuilder) addSession(s *gatewayv1.SessionPersistence, name string) error {
	if s == nil {
		return nil
	}
	if t := ptr.Deref(s.Type, gatewayv1.CookieBasedSessionPersistence); t != gatewayv1.CookieBasedSessionPersistence {
		return fmt.Errorf("unsupported sessionPersistence type %s", t)
	}
	sticky := mapping{"cookie": ptr.Deref(s.SessionName, "pyserve_"+model.ShortHash(name)[1:])}
	b.options["sticky"] = sticky
	if s.AbsoluteTimeout == nil {
		return nil
	}
	if s.CookieConfig == nil || ptr.Deref(s.CookieConfig.LifetimeType, "") != gatewayv1.PermanentCookieLifetimeType {
		return errors.New("sessionPersistence.absoluteTimeout requires the lifetimeType Permanent")
	}
	ttl, err := duration(s.AbsoluteTimeout, 400*24*time.Hour)
	sticky["ttl"] = ttl
	return err
}

// addPolicy merges the options of a ConfigMap into the rule.
func (b *ruleBuilder) addPolicy(ref *gatewayv1.LocalObjectReference) error {
	key := referenceKey(b.object, "", ref.Group, ref.Kind, nil, ref.Name)
	policy := b.routePolicy(key)
	if policy.unresolved != nil {
		b.reportUnresolved(policy.unresolved)
		b.unavailable = true
		return nil
	}
	for _, option := range slices.Sorted(maps.Keys(policy.options)) {
		switch timeouts, ok := policy.options[option].(mapping); {
		case ok && option == "timeouts":
			merged := maps.Clone(timeouts)
			maps.Copy(merged, b.timeouts)
			b.timeouts = merged
		case b.options[option] != nil:
			return fmt.Errorf("%s sets %s, and so does the rule or another filter", key, option)
		default:
			b.options[option] = policy.options[option]
		}
	}
	maps.Copy(b.files, policy.files)
	maps.Copy(b.sources, policy.sources)
	b.policyBytes += len(pairs(policy.options))
	return nil
}

// httpRuleOf expresses a gRPC rule as an HTTP rule.
func httpRuleOf(rule *gatewayv1.GRPCRouteRule) *gatewayv1.HTTPRouteRule {
	filters := func(grpc []gatewayv1.GRPCRouteFilter) (converted []gatewayv1.HTTPRouteFilter) {
		for _, f := range grpc {
			converted = append(converted, gatewayv1.HTTPRouteFilter{
				Type: gatewayv1.HTTPRouteFilterType(f.Type), RequestHeaderModifier: f.RequestHeaderModifier,
				ResponseHeaderModifier: f.ResponseHeaderModifier, RequestMirror: f.RequestMirror, ExtensionRef: f.ExtensionRef,
			})
		}
		return converted
	}
	out := &gatewayv1.HTTPRouteRule{Name: rule.Name, Filters: filters(rule.Filters), SessionPersistence: rule.SessionPersistence}
	for _, ref := range rule.BackendRefs {
		out.BackendRefs = append(out.BackendRefs, gatewayv1.HTTPBackendRef{BackendRef: ref.BackendRef, Filters: filters(ref.Filters)})
	}
	for _, m := range rule.Matches {
		converted := gatewayv1.HTTPRouteMatch{Path: methodPath(m.Method)}
		for _, h := range m.Headers {
			converted.Headers = append(converted.Headers, gatewayv1.HTTPHeaderMatch{
				Type: (*gatewayv1.HeaderMatchType)(h.Type), Name: gatewayv1.HTTPHeaderName(h.Name), Value: h.Value,
			})
		}
		out.Matches = append(out.Matches, converted)
	}
	return out
}
