package config

import (
	"cmp"
	"slices"
	"strings"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

const (
	// maxMethods and maxFieldMatches are small enough to compare a request with one after the other.
	maxMethods, maxFieldMatches = 32, 32
	// longestMethod is the longest method that a node accepts from a client, in bytes.
	longestMethod = 64
	// longestMatchName and longestMatchValue are in bytes.
	longestMatchName, longestMatchValue = 128, 1 << 10
	// maxAlike is the number of routes with conditions for one host and path. A request is compared with one after the
	// other.
	maxAlike = 1000
)

// methods reads a list of methods and sorts it, because their order has no meaning.
func (r *reader) methods(v value) ([]string, bool) {
	before := r.errorCount()
	every := false
	var methods []string
	r.list(r.words(v), "a list such as [GET, POST]", func(item value) {
		if isEvery(item, "*", "ANY", "ALL") && !r.tolerates(AcceptedBefore) {
			every = true
			return
		}
		method, ok := r.method(item)
		switch {
		case !ok:
		case len(methods) == maxMethods:
			r.errorf(item, "a route has at most %d methods: delete methods to match every method", maxMethods)
		case slices.Contains(methods, method):
			r.warnf(item, "%s is listed twice", quote(method))
		default:
			methods = append(methods, method)
		}
	})
	if every {
		return nil, r.errorCount() == before
	}
	if len(methods) == 0 && r.errorCount() == before {
		r.errorf(v, "the list has no method: write one, or delete methods to match every method")
	}
	slices.Sort(methods)
	return methods, r.errorCount() == before
}

// isEvery reports whether an item is one of the words for "everything".
func isEvery(item value, words ...string) bool {
	return item.node.Kind == yaml.ScalarNode && slices.Contains(words, strings.ToUpper(item.node.Value))
}

// words returns a list of strings. It splits a string such as "GET|POST" or "GET, POST" into its parts.
func (r *reader) words(v value) value {
	items := []*yaml.Node{v.node}
	if v.node.Kind == yaml.SequenceNode {
		items = v.node.Content
	} else if v.node.Kind != yaml.ScalarNode || v.node.Tag != stringTag {
		return v
	}
	separators := ", |"
	if r.tolerates(AcceptedBefore) {
		separators = ", " // 0.1.0 read "GET|POST" as one method
	}
	out := *v.node
	out.Kind, out.Tag, out.Content = yaml.SequenceNode, sequenceTag, nil
	for _, item := range items {
		parts := strings.FieldsFunc(target(item).Value, func(c rune) bool { return strings.ContainsRune(separators, c) })
		if target(item).Tag != stringTag || len(parts) < 2 {
			out.Content = append(out.Content, item)
			continue
		}
		for _, part := range parts {
			one := *target(item)
			one.Value = part
			out.Content = append(out.Content, &one)
		}
	}
	return value{&out, v.step}
}

// method reads a method. Methods are case-sensitive (RFC 9110 section 9.1), and all common ones are in upper case.
func (r *reader) method(v value) (string, bool) {
	method, ok := r.text(v, "a method such as GET")
	if !ok {
		return "", false
	}
	upper := strings.ToUpper(method)
	switch {
	case !isToken(method) || len(method) > longestMethod:
		r.errorf(v, "%s is not a method: write one such as GET", quote(method))
	case upper != method:
		r.errorf(v, "%s is not in upper case, and methods are case-sensitive: write %s", quote(method), upper)
	case method == "CONNECT":
		r.errorf(v, "CONNECT is never forwarded: delete it (a WebSocket over HTTP/2 is matched as GET)")
	case strings.ContainsAny(method, "*|!") || method == "ANY" || method == "ALL" || method == "WEBSOCKET":
		r.unmatchedf(v, "%s is compared literally: write a list such as [GET, POST], or delete methods to match every method", quote(method))
		return method, true
	default:
		return method, true
	}
	return "", false
}

// isToken reports whether text is a token (RFC 9110 section 5.6.2).
func isToken(text string) bool {
	odd := func(c rune) bool {
		return c >= 0x80 || !(c >= '0' && c <= '9' || c|0x20 >= 'a' && c|0x20 <= 'z' || strings.ContainsRune("!#$%&'*+-.^_`|~", c))
	}
	return text != "" && !strings.ContainsFunc(text, odd)
}

// headerMatches reads conditions on header fields, sorted by name.
func (r *reader) headerMatches(v value) ([]*resourcev1.FieldMatch, bool) {
	return r.fieldMatches(v, `a mapping such as {X-Version: "2"}`, r.headerMatch)
}

// queryMatches reads conditions on query parameters, sorted by name.
func (r *reader) queryMatches(v value) ([]*resourcev1.FieldMatch, bool) {
	return r.fieldMatches(v, `a mapping such as {beta: "1"}`, r.parameterMatch)
}

// fieldMatches reads a mapping of names to conditions. one returns the condition for a key and its value, and reports
// its problems.
func (r *reader) fieldMatches(v value, form string, one func(at place, name string, v value) (*resourcev1.FieldMatch, bool)) ([]*resourcev1.FieldMatch, bool) {
	before := r.errorCount()
	if v.node.Kind != yaml.MappingNode || len(v.node.Content) == 0 {
		r.wrongValue(v, "write "+form+", or delete the key")
		return nil, false
	}
	var out []*resourcev1.FieldMatch
	for name, node := range pairs(v.node) {
		child := v.at(name.Value, node)
		at := placeOf(name, child.step)
		m, ok := one(at, name.Value, child)
		switch {
		case !ok:
		case len(out) == maxFieldMatches:
			r.errorf(at, "a route has at most %d conditions here: write fewer", maxFieldMatches)
			return nil, false
		case slices.ContainsFunc(out, func(other *resourcev1.FieldMatch) bool { return other.Name == m.Name }):
			r.errorf(at, "is listed twice, in two spellings: keep one of them")
		default:
			out = append(out, m)
		}
	}
	slices.SortFunc(out, func(a, b *resourcev1.FieldMatch) int { return cmp.Compare(a.Name, b.Name) })
	return out, r.errorCount() == before
}

func (r *reader) headerMatch(at place, name string, v value) (*resourcev1.FieldMatch, bool) {
	m := &resourcev1.FieldMatch{Name: strings.ToLower(name)}
	instead := map[string]string{":authority": "hosts", ":path": "path", ":method": "methods"}[m.Name]
	switch {
	case instead != "":
		r.errorf(at, "%s is not a header: write %s", name, instead)
		return nil, false
	case !isToken(name) || len(name) > longestMatchName:
		r.errorf(at, "%s is not a header name: write one such as X-Version", quote(name))
		return nil, false
	case m.Name == "host":
		r.errorf(at, "the host is not a header: write hosts")
		return nil, false
	}
	if !r.condition(v, m) {
		return nil, false
	}
	exact := m.GetExact()
	switch {
	case strings.ContainsFunc(exact, func(c rune) bool { return c < ' ' && c != '\t' || c == 0x7F }):
		r.errorf(v, "%s has a control character, which headers cannot have: delete it", quote(exact))
	case strings.Trim(exact, " \t") != exact:
		r.errorf(v, "%s begins or ends with a space, which headers ignore: delete it", quote(exact))
	default:
		r.warnOfInvisible(v, exact)
		return m, true
	}
	return nil, false
}

func (r *reader) parameterMatch(at place, name string, v value) (*resourcev1.FieldMatch, bool) {
	if name == "" || len(name) > longestMatchName {
		r.errorf(at, "the name of a parameter must have 1 to %d bytes: write it without percent-encodings", longestMatchName)
		return nil, false
	}
	m := &resourcev1.FieldMatch{Name: name}
	return m, r.condition(v, m)
}

// condition is the long form of a condition on a value, as written.
type condition struct {
	regex   option[string]
	present option[bool]
}

var conditionSection = section[condition]{
	form: `a text such as "2", or {regex: "^2"}, or {present: true}`,
	keys: []key[condition]{
		{name: "regex", form: "expression", about: "RE2; finds its expression anywhere in the value unless anchored",
			read: func(r *reader, v value, c *condition) { take(&c.regex, v, r.valueExpression) }},
		{name: "present", form: "true or false", about: "true: it is there, with whatever value; false: it is not there",
			read: func(r *reader, v value, c *condition) { take(&c.present, v, r.boolean) }},
	},
}

// condition reads an exact value, or the long form of a condition.
func (r *reader) condition(v value, m *resourcev1.FieldMatch) bool {
	if v.node.Tag == boolTag {
		r.errorf(v, "%s is not text: write %q, in quotes", v.node.Value, v.node.Value)
		return false
	}
	if v.node.Kind != yaml.MappingNode {
		text, ok := r.text(v, conditionSection.form)
		if ok && len(text) > longestMatchValue {
			r.errorf(v, "the value has %d bytes: write at most %d", len(text), longestMatchValue)
			return false
		}
		if ok && !strings.HasPrefix(m.Name, "if-") { // "*" is a valid value of If-Match
			r.checkExact(v, text)
		}
		m.Condition = &resourcev1.FieldMatch_Exact{Exact: text}
		return ok
	}
	before := r.errorCount()
	var c condition
	conditionSection.read(r, v, &c)
	switch {
	case r.errorCount() > before:
		return false
	case c.regex.isSet() == c.present.isSet():
		r.errorf(v, "a condition needs either regex or present: write one of them")
		return false
	case c.regex.isSet():
		m.Condition = &resourcev1.FieldMatch_Regex{Regex: c.regex.value}
	default:
		m.Condition = &resourcev1.FieldMatch_Present{Present: c.present.value}
	}
	return true
}

// checkExact reports patterns of other programs, which would be compared literally.
func (r *reader) checkExact(v value, text string) {
	expression := strings.TrimPrefix(strings.TrimPrefix(text, "~"), "*")
	if inner, ok := strings.CutSuffix(text, "/"); ok && strings.HasPrefix(inner, "/^") {
		expression = inner[1:]
	}
	switch {
	case text == "*":
		r.unmatchedf(v, `"*" is compared literally: write {present: true} to match every value`)
	case strings.HasPrefix(expression, "^"):
		r.unmatchedf(v, "%s is compared literally: write {regex: '%s'}", quote(text), strings.ReplaceAll(expression, "'", "''"))
	}
}

func (r *reader) valueExpression(v value) (string, bool) {
	text, ok := r.text(v, `an expression such as "^2"`)
	return text, ok && r.expression(v, text)
}

// expression checks a regular expression and adds its size to that of all expressions in the document.
func (r *reader) expression(at located, text string) bool {
	size, err := checkExpression(text)
	if err != nil {
		r.errorf(at, "%s", err)
		return false
	}
	if r.expressions += size; r.expressions > largestExpressions && r.expressions-size <= largestExpressions {
		r.errorf(at, "the expressions up to here have more than %d steps together: write fewer or smaller ones", largestExpressions)
		return false
	}
	return true
}

// conditions returns the conditions of an entry.
func (e *entry) conditions() model.Conditions {
	return model.Conditions{Methods: e.methods.value, Headers: e.headers.value, Query: e.query.value, Priority: e.priority.value}
}
