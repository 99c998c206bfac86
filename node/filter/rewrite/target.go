package rewrite

import (
	"bytes"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Target rewrites the forwarded path and query.
type Target struct {
	expression *regexp.Regexp // if nil, to replaces the whole path
	to, prefix Template
	set        []parameter
	removed    []string // parameter names
}

type parameter struct {
	name       string
	value      Template
	needsMatch bool // value refers to a group of the regex
}

// newTarget compiles a route's rewrite section, or returns nil if there is none.
func newTarget(m *resourcev1.Rewrite, c *compiler) (*Target, error) {
	if m == nil {
		return nil, nil
	}
	t := &Target{removed: slices.Clone(m.GetQuery().GetRemove())}
	compile := c.compile
	var err error
	if m.GetRegex() != "" {
		if t.expression, err = regexp.Compile(m.GetRegex()); err != nil {
			return nil, keyError("rewrite.regex", err)
		}
		compile = func(text string) (Template, error) { return compileNextTo(t.expression, text) }
	}
	if t.to, err = compile(m.GetTo()); err != nil {
		return nil, keyError("rewrite.to", err)
	}
	if t.prefix, err = compile(m.GetAddPrefix()); err != nil {
		return nil, keyError("rewrite.add_prefix", err)
	}
	for _, f := range m.GetQuery().GetSet() {
		value, err := compile(f.GetValue())
		if err != nil {
			return nil, keyError("rewrite.query."+f.GetName(), err)
		}
		p := parameter{name: f.GetName(), value: value}
		for i := range value {
			value[i].literal = model.EncodeParameter(value[i].literal)
			p.needsMatch = p.needsMatch || value[i].adjacent
		}
		t.set = append(t.set, p)
	}
	return t, nil
}

// ChangesPath reports whether AppendPath may change a path.
func (t *Target) ChangesPath() bool { return t.expression != nil || len(t.to)+len(t.prefix) > 0 }

// ChangesQuery reports whether AppendQuery may change a query.
func (t *Target) ChangesQuery() bool { return len(t.removed)+len(t.set) > 0 }

// match runs the regex on a path and stores the capture groups in v for the rewrite section's templates.
func (t *Target) match(path []byte, v *Variables) {
	if len(path) == 0 {
		path = rootPath
	}
	v.matched, v.matches = path, nil
	if t.expression != nil {
		v.matches = t.expression.FindSubmatchIndex(path)
	}
}

var rootPath = []byte("/")

// AppendPath appends the rewritten form of path to out. The input path may be empty, and the rewritten path may
// be empty or unnormalized.
func (t *Target) AppendPath(out, path []byte, v *Variables) []byte {
	t.match(path, v)
	out = t.prefix.Append(out, v)
	switch m := v.matches; {
	case m != nil:
		out = append(out, v.matched[:m[0]]...)
		out = t.to.Append(out, v)
		return append(out, v.matched[m[1]:]...)
	case t.expression == nil && len(t.to) > 0:
		return t.to.Append(out, v)
	}
	return append(out, path...)
}

// AppendQuery appends the rewritten form of query. Call it after AppendPath, whose capture groups it uses.
// Unedited parameters are preserved byte for byte.
func (t *Target) AppendQuery(out, query []byte, v *Variables) []byte {
	start := len(out)
	separate := func() {
		if len(out) > start {
			out = append(out, '&')
		}
	}
	for len(query) > 0 {
		var pair []byte
		pair, query, _ = bytes.Cut(query, []byte("&"))
		if name, _, _ := bytes.Cut(pair, []byte("=")); len(pair) == 0 || t.drops(name, v) {
			continue
		}
		separate()
		out = append(out, pair...)
	}
	for i := range t.set {
		p := &t.set[i]
		if !p.applies(v) {
			continue
		}
		separate()
		out = append(append(out, model.EncodeParameter(p.name)...), '=')
		out = p.value.appendParameter(out, v)
	}
	return out
}

// applies reports whether the query parameter should be set for this request, which may depend on whether the
// rewrite regex matched.
func (p *parameter) applies(v *Variables) bool { return !p.needsMatch || v.matches != nil }

// drops reports whether a parameter is removed or replaced. name is still percent-encoded.
func (t *Target) drops(name []byte, v *Variables) bool {
	text := string(name)
	if strings.ContainsAny(text, "%+") {
		if decoded, err := url.QueryUnescape(text); err == nil {
			text = decoded
		}
	}
	return slices.Contains(t.removed, text) ||
		slices.ContainsFunc(t.set, func(p parameter) bool { return p.name == text && p.applies(v) })
}

// appendParameter appends the template as a query parameter value. A path and its groups are already percent-encoded,
// so only their query separators are escaped.
func (t Template) appendParameter(out []byte, v *Variables) []byte {
	for i := range t {
		start := len(out)
		if out = t[i:i+1].Append(out, v); t[i].variable == model.NoVariable {
			continue
		}
		text := string(out[start:])
		if t[i].variable == model.VariablePath || t[i].variable == model.VariableGroup {
			out = append(out[:start], model.EncodeSeparators(text)...)
		} else {
			out = append(out[:start], model.EncodeParameter(text)...)
		}
	}
	return out
}
