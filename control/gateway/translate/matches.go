package translate

import (
	"cmp"
	"fmt"
	"regexp"
	resyntax "regexp/syntax"
	"strings"
	"unique"

	"k8s.io/utils/ptr"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"github.com/pyserve/pyserve/config/syntax"
)

// match is one match of a rule.
type match struct {
	name string
	pathMatch
	pathKeys   string
	conditions string // the keys methods, headers, query and priority
	// specificity ranks matches with the same path: by method, then by header count, then by parameter count.
	specificity int
	regexSize   int
	action      *action
	rule        *ruleInfo
	calls       *match // for a GRPCRoute, the same match restricted to gRPC calls
	remainder   *match // for a GRPCRoute, see [belowHTTP]
	isRemainder bool
	samples     *samples // see [match.sampled]

	// These are set only for an Ingress. Variants have further conditions, and are tried first.
	rank      int // see [IngressRule]
	variants  []*match
	isVariant bool
}

type pathMatch struct {
	kind     gatewayv1.PathMatchType
	path     string
	fallback bool
}

func (p pathMatch) isRegex() bool { return p.kind == gatewayv1.PathMatchRegularExpression }

// specificityRadix exceeds the number of headers and of parameters in a match.
const specificityRadix = 32

// action is what a rule does with a request.
type action struct {
	keys                 unique.Handle[string] // interned, because each translation uses them in a map key
	redirect             *redirect             // nil if unset
	regexSize, fileBytes int
}

func actionKeys(options mapping) unique.Handle[string] { return unique.Make(pairs(options)) }

// catchAll is the prefix "/".
var catchAll = pathMatch{kind: gatewayv1.PathMatchPathPrefix, path: "/"}

// keys returns the route keys that select requests. Nodes try regexes after all prefixes, so on a host with regexes,
// the prefix "/" must be a regex too.
func (m *match) keys(asRegex bool) string {
	if asRegex && m.isRemainder { // see [belowHTTP]
		return `, match: regex, path: "^(?:/)"` + m.conditions
	}
	if asRegex {
		return `, match: regex, path: "^/"` + m.conditions
	}
	return m.pathKeys + m.conditions
}

// isHiddenBy reports whether an earlier match of the same path takes all requests of m.
func (m *match) isHiddenBy(other *match) bool {
	return other.conditions == m.conditions || m.fallback && !other.isVariant
}

func (m *match) setPathKeys() {
	switch m.kind {
	case gatewayv1.PathMatchPathPrefix:
		m.pathKeys = pairs(mapping{"path": literal(m.path)})
	case gatewayv1.PathMatchExact:
		m.pathKeys = pairs(mapping{"path": literal(m.path), "match": "exact"})
	default:
		m.pathKeys = pairs(mapping{"path": m.path, "match": "regex"})
		m.regexSize = regexSizes(mapping{"regex": m.path})
	}
}

func (c *compiler) newMatch(spec *gatewayv1.HTTPRouteMatch) (*match, error) {
	path, err := pathOf(spec)
	if err != nil {
		return nil, err
	}
	m := &match{pathMatch: path}
	m.setPathKeys()
	headers, query := mapping{}, mapping{}
	for _, h := range spec.Headers {
		err = cmp.Or(err, addCondition(headers, strings.ToLower(string(h.Name)), string(ptr.Deref(h.Type, "Exact")), h.Value))
	}
	for _, q := range spec.QueryParams {
		err = cmp.Or(err, addCondition(query, string(q.Name), string(ptr.Deref(q.Type, "Exact")), q.Value))
	}
	const radix = specificityRadix
	conditions := mapping{}
	if m.specificity = len(headers)*radix + len(query); spec.Method != nil {
		conditions["methods"], m.specificity = []any{*spec.Method}, m.specificity+radix*radix
	}
	setIfAny(conditions, "headers", headers)
	setIfAny(conditions, "query", query)
	m.conditions, m.regexSize = pairs(conditions), m.regexSize+regexSizes(conditions)
	return m, err
}

func setIfAny(m mapping, key string, section mapping) {
	if len(section) > 0 {
		m[key] = section
	}
}

// pathOf returns the path of a match in the form in which nodes compare it.
func pathOf(spec *gatewayv1.HTTPRouteMatch) (p pathMatch, err error) {
	if spec.Path == nil {
		return catchAll, nil
	}
	p = pathMatch{kind: ptr.Deref(spec.Path.Type, gatewayv1.PathMatchPathPrefix), path: ptr.Deref(spec.Path.Value, "/")}
	switch p.kind {
	case gatewayv1.PathMatchExact:
		p.path, err = normalizePath(p.path)
	case gatewayv1.PathMatchPathPrefix:
		p.path, err = normalizePath(p.path)
		p.path = cmp.Or(strings.TrimRight(p.path, "/"), "/")
	case gatewayv1.PathMatchRegularExpression:
		p.path, err = anchor(p.path)
	default:
		err = fmt.Errorf("unsupported path type %s", p.kind)
	}
	return p, err
}

func normalizePath(path string) (string, error) {
	if path != "" && path[0] != '/' {
		return "", fmt.Errorf(`path %q does not begin with "/"`, path)
	}
	return syntax.NormalizePath(cmp.Or(path, "/"))
}

// anchor makes a regex match the whole input.
func anchor(regex string) (string, error) {
	_, err := resyntax.Parse(regex, resyntax.Perl)
	return "^(?:" + regex + ")$", err
}

// addCondition adds a header or query condition, unless its name has one already.
func addCondition(conditions mapping, name, kind, value string) (err error) {
	switch {
	case conditions[name] != nil:
	case kind == "RegularExpression":
		value, err = anchor(value)
		conditions[name] = mapping{"regex": value}
	case kind != "Exact":
		err = fmt.Errorf("unsupported match type %s", kind)
	case strings.ContainsAny(value, "*^"): // package config would suspect a pattern
		conditions[name] = mapping{"regex": "^" + regexp.QuoteMeta(value) + "$"}
	default:
		conditions[name] = value
	}
	return err
}

// methodPath returns the path match for a gRPC method, whose path is /SERVICE/METHOD.
func methodPath(m *gatewayv1.GRPCMethodMatch) *gatewayv1.HTTPPathMatch {
	if m == nil {
		return nil
	}
	path := func(kind gatewayv1.PathMatchType, value string) *gatewayv1.HTTPPathMatch {
		return &gatewayv1.HTTPPathMatch{Type: &kind, Value: &value}
	}
	service, method := ptr.Deref(m.Service, ""), ptr.Deref(m.Method, "")
	switch kind := ptr.Deref(m.Type, gatewayv1.GRPCMethodMatchExact); {
	case kind != gatewayv1.GRPCMethodMatchExact:
		segment := func(regex string) string {
			return "/(?:" + cmp.Or(strings.TrimSuffix(strings.TrimPrefix(regex, "^"), "$"), "[^/]+") + ")"
		}
		return path(gatewayv1.PathMatchType(kind), segment(service)+segment(method))
	case service == "":
		return path(gatewayv1.PathMatchRegularExpression, "/[^/]+/"+cmp.Or(regexp.QuoteMeta(method), "[^/]+"))
	case method == "":
		return path(gatewayv1.PathMatchPathPrefix, "/"+strings.TrimPrefix(service, "."))
	}
	return path(gatewayv1.PathMatchExact, "/"+strings.TrimPrefix(service, ".")+"/"+method)
}
