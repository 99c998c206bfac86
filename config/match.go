package config

import (
	"cmp"
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/ipset"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

const (
	// maxMethods and maxFieldMatches are small enough for a linear scan per request.
	maxMethods, maxFieldMatches = 32, 32
	// maxMatchNameBytes and maxMatchValueBytes limit the length of a condition's name and value.
	maxMatchNameBytes, maxMatchValueBytes = 128, 1 << 10
	// maxConditionalRoutes limits the conditional routes per host and path, which are matched sequentially.
	maxConditionalRoutes = 1000
)

type matchDecoder struct{ *syntax.Reader }

// methods reads a list of methods and sorts it, since the order is insignificant.
func (r matchDecoder) methods(v value) ([]string, bool) {
	before := r.ErrorCount()
	every := false
	var methods []string
	r.List(r.Words(v), "a list such as [GET, POST]", func(item value) {
		if syntax.IsWildcard(item, "*", "ANY", "ALL") && !r.Tolerates(AcceptedBefore) {
			every = true
			return
		}
		method, ok := r.Method(item)
		switch {
		case !ok:
		case len(methods) == maxMethods:
			r.Errorf(item, "too many methods (limit %d): remove the key to match every method", maxMethods)
		case slices.Contains(methods, method):
			r.Warnf(item, "%s is listed twice", quote(method))
		default:
			methods = append(methods, method)
		}
	})
	if every {
		return nil, r.ErrorCount() == before
	}
	if len(methods) == 0 && r.ErrorCount() == before {
		r.Errorf(v, "empty list: add a method, or remove the key to match every method")
	}
	slices.Sort(methods)
	return methods, r.ErrorCount() == before
}

// clientList is a route's clients condition. The zero value matches every client.
type clientList struct {
	networks []string
	set      *ipset.Set
}

func (r matchDecoder) clients(v value) (clientList, bool) {
	before := r.ErrorCount()
	networks, _ := r.Networks(v)
	if len(networks) == 0 && r.ErrorCount() == before {
		r.Errorf(v, "empty list: add a network, or remove the key to match every client")
	}
	list := clientList{networks: networkTexts(networks)}
	list.set, _ = ipset.Of(list.networks) // Networks has validated them
	return list, r.ErrorCount() == before
}

// headerMatches reads header conditions, sorted by name.
func (r matchDecoder) headerMatches(v value) ([]*resourcev1.FieldMatch, bool) {
	return r.fieldMatches(v, `a mapping such as {X-Version: "2"}`, r.headerMatch)
}

// queryMatches reads query parameter conditions, sorted by name.
func (r matchDecoder) queryMatches(v value) ([]*resourcev1.FieldMatch, bool) {
	return r.fieldMatches(v, `a mapping such as {beta: "1"}`, r.parameterMatch)
}

// fieldMatches reads a mapping of header or query parameter names to conditions. The callback parses and
// validates each entry.
func (r matchDecoder) fieldMatches(
	v value, form string, one func(at place, name string, v value) (*resourcev1.FieldMatch, bool),
) ([]*resourcev1.FieldMatch, bool) {
	before := r.ErrorCount()
	if v.Node.Kind != yaml.MappingNode || len(v.Node.Content) == 0 {
		r.WrongValue(v, "expected "+form+"; set it or remove the key")
		return nil, false
	}
	var out []*resourcev1.FieldMatch
	for name, child := range v.Entries() {
		at := syntax.PlaceOf(name, child.Step)
		m, ok := one(at, name.Value, child)
		switch {
		case !ok:
		case len(out) == maxFieldMatches:
			r.Errorf(at, "too many conditions (limit %d)", maxFieldMatches)
			return nil, false
		case slices.ContainsFunc(out, func(other *resourcev1.FieldMatch) bool { return other.Name == m.Name }):
			r.Errorf(at, "duplicate key (names are case-insensitive): remove one of them")
		default:
			out = append(out, m)
		}
	}
	slices.SortFunc(out, func(a, b *resourcev1.FieldMatch) int { return cmp.Compare(a.Name, b.Name) })
	return out, r.ErrorCount() == before
}

// responseHeader matches a lowercase header line that only responses carry.
var responseHeader = regexp.MustCompile(`^(?:(?:x-frame-options|x-content-type-options|x-xss-protection|x-robots-tag|` +
	`x-powered-by|x-permitted-cross-domain-policies|x-dns-prefetch-control|x-download-options|strict-transport-security|` +
	`(?:content-security|referrer|permissions|feature|cross-origin-\w+)-policy(?:-report-only)?|timing-allow-origin|` +
	`access-control-(?:allow-[\w-]+|expose-headers|max-age)|set-cookie|clear-site-data|server|server-timing|location|` +
	`vary|etag|expires|last-modified|age|accept-ranges|alt-svc|retry-after|(?:www|proxy)-authenticate):|` +
	`cache-control:.*\b(?:public|private|immutable|s-maxage|must-revalidate)\b)`)

func (r matchDecoder) headerMatch(at place, name string, v value) (*resourcev1.FieldMatch, bool) {
	m := &resourcev1.FieldMatch{Name: strings.ToLower(name)}
	instead := map[string]string{":authority": "hosts", ":path": "path", ":method": "methods"}[m.Name]
	switch {
	case instead != "":
		r.Errorf(at, "%s is not a header: use %s", name, instead)
		return nil, false
	case !syntax.IsToken(name) || len(name) > maxMatchNameBytes:
		r.Errorf(at, "%s is not a header name: expected a name such as X-Version", quote(name))
		return nil, false
	case m.Name == "host" && v.Node.Kind == yaml.MappingNode && v.Has("regex"):
		r.Uses(4, "a regex condition on Host")
	case m.Name == "host":
		r.Errorf(at, "Host cannot be matched as a header: use the hosts setting")
		return nil, false
	}
	if !r.condition(v, m) {
		return nil, false
	}
	exact := m.GetExact()
	switch {
	case strings.ContainsFunc(exact, func(c rune) bool { return c < ' ' && c != '\t' || c == 0x7F }):
		r.Errorf(v, "%s contains a control character, which is not allowed in headers: remove it", quote(exact))
	case strings.Trim(exact, " \t") != exact:
		r.Errorf(v, "%s has leading or trailing whitespace, which HTTP ignores: remove it", quote(exact))
	default:
		r.WarnIfInvisible(v, exact)
		if responseHeader.MatchString(m.Name + ": " + strings.ToLower(exact)) {
			r.Warnf(at, "this is a response header, but headers selects the requests that the route matches: "+
				"to send it, use response_headers: {set: {%s: VALUE}}", name)
		}
		return m, true
	}
	return nil, false
}

func (r matchDecoder) parameterMatch(at place, name string, v value) (*resourcev1.FieldMatch, bool) {
	if name == "" || len(name) > maxMatchNameBytes {
		r.Errorf(at, "a parameter name must be 1 to %d bytes long, without percent-encoding", maxMatchNameBytes)
		return nil, false
	}
	m := &resourcev1.FieldMatch{Name: name}
	return m, r.condition(v, m)
}

// condition is the long form of a header or query condition, as written.
type condition struct {
	regex   option[string]
	present option[bool]
}

var conditionSection = section[matchDecoder, condition]{
	Form: `a string such as "2", or {regex: "^2"}, or {present: true}`,
	Keys: []key[matchDecoder, condition]{
		{Name: "regex", Form: "regex", Doc: "an RE2 regex; matches anywhere in the value unless anchored",
			Read: func(r matchDecoder, v value, c *condition) { c.regex.Take(v, r.valueRegex) }},
		{Name: "present", Form: "true or false", Doc: "true: must be present, with any value; false: must be absent",
			Read: func(r matchDecoder, v value, c *condition) { c.present.Take(v, r.Bool) }},
	},
}

// condition reads an exact value, or the long form of a condition.
func (r matchDecoder) condition(v value, m *resourcev1.FieldMatch) bool {
	if r.IsBoolForText(v) {
		r.Errorf(v, "%s is not a string: quote it as %q", v.Node.Value, v.Node.Value)
		return false
	}
	if v.Node.Kind != yaml.MappingNode {
		text, ok := r.Text(v, conditionSection.Form)
		if ok && len(text) > maxMatchValueBytes {
			r.Errorf(v, "value too long: %d bytes (limit %d)", len(text), maxMatchValueBytes)
			return false
		}
		if ok && !strings.HasPrefix(m.Name, "if-") { // "*" is a valid value of If-Match
			r.checkExact(v, text)
		}
		m.Condition = &resourcev1.FieldMatch_Exact{Exact: text}
		return ok
	}
	before := r.ErrorCount()
	var c condition
	conditionSection.Read(r, v, &c)
	switch {
	case r.ErrorCount() > before:
		return false
	case c.regex.IsSet() == c.present.IsSet():
		r.Errorf(v, "a condition requires exactly one of the keys regex and present")
		return false
	case c.regex.IsSet():
		m.Condition = &resourcev1.FieldMatch_Regex{Regex: c.regex.Value}
	default:
		m.Condition = &resourcev1.FieldMatch_Present{Present: c.present.Value}
	}
	return true
}

// checkExact reports values that look like other proxies' patterns but would be compared literally.
func (r matchDecoder) checkExact(v value, text string) {
	expression := strings.TrimPrefix(strings.TrimPrefix(text, "~"), "*")
	if inner, ok := strings.CutSuffix(text, "/"); ok && strings.HasPrefix(inner, "/^") {
		expression = inner[1:]
	}
	switch {
	case text == "*":
		r.Unmatchedf(v, `"*" is compared literally: use {present: true} to match every value`)
	case strings.HasPrefix(expression, "^"):
		r.Unmatchedf(v, "%s is compared literally: use {regex: '%s'}",
			quote(text), strings.ReplaceAll(expression, "'", "''"))
	}
}

func (r matchDecoder) valueRegex(v value) (string, bool) {
	text, ok := r.Text(v, `a regex such as "^2"`)
	return text, ok && r.CheckRegex(v, text)
}

func (r matchDecoder) pathRegex(v value) (string, bool) {
	text, ok := r.Text(v, `a regex such as "^/v[0-9]+/"`)
	if !ok || !r.CheckRegex(v, text) {
		return "", false
	}
	if why := syntax.Unmatchable(text); why != "" {
		r.Unmatchedf(v, "no path matches %s: %s", quote(text), why)
	}
	return text, true
}

// addPathCondition adds path_regex to the header conditions, so that comparisons of routes include it.
func (e *entry) addPathCondition() {
	if !e.pathRegex.IsSet() {
		return
	}
	e.headers.Value = append(e.headers.Value, &resourcev1.FieldMatch{
		Name: model.PathCondition, Condition: &resourcev1.FieldMatch_Regex{Regex: e.pathRegex.Value},
	})
	slices.SortFunc(e.headers.Value, func(a, b *resourcev1.FieldMatch) int {
		return cmp.Compare(a.Name, b.Name)
	})
}

func (e *entry) conditions() model.Conditions {
	return model.Conditions{
		Methods: e.methods.Value, Headers: e.headers.Value, Query: e.query.Value, Clients: e.clients.Value.networks,
		Priority: e.priority.Value, Order: e.order.Value,
	}
}

// maxRouteNameBytes limits route names, in bytes, because they appear in metric labels and in every log line.
const maxRouteNameBytes = 128

// key returns the [model.RouteKey] of the entry's route.
func (e *entry) key() string {
	return model.RuleText(e.hosts.Value, e.pathMatch(), e.path.Or("/"),
		model.WithListeners(e.conditions().String(), e.listeners.Value))
}

// rule returns the entry's route key without the listeners and hosts.
func (e *entry) rule() string {
	return model.RuleText(nil, e.pathMatch(), e.path.Or("/"), e.conditions().String())
}

// name returns the configured route name, or else a name generated from the route key, with condition values
// replaced by hashes.
func (e *entry) name(key string) string {
	if e.label.IsSet() {
		return e.label.Value
	}
	name := key
	if shown := e.conditions().Redacted(); shown != nil {
		name = model.RuleText(e.hosts.Value, e.pathMatch(), e.path.Or("/"),
			model.WithListeners(strings.Join(shown, " "), e.listeners.Value))
	}
	if len(name) <= maxRouteNameBytes {
		return name
	}
	const hash = len(" #12345678")
	end := maxRouteNameBytes - hash
	for !utf8.RuneStart(name[end]) {
		end--
	}
	return name[:end] + " " + model.ShortHash(key)
}

// routeName decodes and validates a route name. An empty name is allowed and results in a generated name. The
// suffix "]" is reserved for generated names.
func (r matchDecoder) routeName(v value) (string, bool) {
	name, ok := r.Text(v, "a name such as shop")
	switch {
	case !ok, name == "":
	case len(name) > maxRouteNameBytes:
		r.Errorf(v, "name too long: %d bytes (limit %d)", len(name), maxRouteNameBytes)
	case strings.TrimSpace(name) != name || strings.ContainsFunc(name, func(c rune) bool { return !unicode.IsPrint(c) }):
		r.Errorf(v, "%s is not a valid name: expected a name such as shop", quote(name))
	case strings.HasSuffix(name, "]"):
		r.Errorf(v, `%s ends with "]", which is reserved for generated names: use a different name`, quote(name))
	case name == model.NoRoute:
		r.Errorf(v, `"none" is reserved for unmatched requests: use a different name`)
	default:
		return name, true
	}
	return "", false
}
