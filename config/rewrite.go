package config

import (
	"errors"
	"fmt"
	"regexp"
	"regexp/syntax"
	"slices"
	"strings"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// rewriteSettings are a rewrite section as written.
type rewriteSettings struct {
	regex, to, prefix option[string]
	query             queryEdits
}

// queryEdits are the query section as written. templates has the place of each value of Set that is a template, and not a secret.
type queryEdits struct {
	resourcev1.QueryEdits
	templates map[*resourcev1.Field]place
}

var rewriteSection = section[rewriteSettings]{
	form: `a mapping such as {regex: "^/v1/(.*)", to: "/{1}"}`,
	keys: []key[rewriteSettings]{
		{name: "regex", form: "RE2 expression", about: "the first match in the path is replaced by `to`; without it, `to` replaces the whole path",
			read: func(r *reader, v value, s *rewriteSettings) {
				take(&s.regex, v, func(v value) (string, bool) { return r.text(v, `an expression such as "^/v1/(.*)"`) })
			}},
		{name: "to", form: "path, a template", about: "can have the groups of `regex` by number or name: `{1}`, `{id}`",
			read: func(r *reader, v value, s *rewriteSettings) {
				take(&s.to, v, func(v value) (string, bool) { return r.template(v, `a path such as "/{1}"`) })
			}},
		{name: "add_prefix", form: "path, a template", about: "written before the path, after the replacement",
			read: func(r *reader, v value, s *rewriteSettings) {
				take(&s.prefix, v, func(v value) (string, bool) { return r.template(v, "a path such as /app") })
			}},
		{name: "query", form: "section", about: "changes to the query parameters",
			read: func(r *reader, v value, s *rewriteSettings) { queryEditsSection.read(r, v, &s.query) }},
	},
}

var queryEditsSection = section[queryEdits]{
	form: "a mapping such as {set: {lang: en}, remove: [debug]}",
	keys: []key[queryEdits]{
		{name: "set", form: "mapping of names to templates or `{file: NAME}`", about: "replaces all parameters with that name; the values are plain text, which the node encodes",
			read: func(r *reader, v value, q *queryEdits) { r.parameters(v, q) }},
		{name: "remove", form: "list of names", about: "deletes the parameters with these names",
			read: func(r *reader, v value, q *queryEdits) {
				r.list(r.words(v), "a list of names such as [debug]", func(item value) {
					if name, ok := r.text(item, "a parameter's name such as debug"); ok {
						q.Remove = append(q.Remove, name)
					}
				})
				slices.Sort(q.Remove)
				q.Remove = slices.Compact(q.Remove)
				if len(q.Remove) > maxEdits {
					r.errorf(v, "the list has %d parameters: write at most %d", len(q.Remove), maxEdits)
				}
			}},
	},
}

// parameters reads the parameters to set, sorted by name.
func (r *reader) parameters(v value, q *queryEdits) {
	if isNull(v.node) {
		return
	}
	if v.node.Kind != yaml.MappingNode {
		r.wrongValue(v, "write a mapping such as {lang: en}")
		return
	}
	q.templates = make(map[*resourcev1.Field]place)
	for name, node := range pairs(v.node) {
		item, field := v.at(name.Value, node), &resourcev1.Field{Name: name.Value}
		ok := false
		if isSecret(item) {
			field.Value, ok = r.secretField(item, name.Value)
		} else if field.Value, ok = r.template(item, "a value such as en"); len(field.Value) > longestFieldValue {
			r.errorf(item, "the value has %d bytes: write at most %d", len(field.Value), longestFieldValue)
		}
		if q.Set = append(q.Set, field); ok && !isSecret(item) {
			q.templates[field] = item.where()
		}
	}
	slices.SortFunc(q.Set, func(a, b *resourcev1.Field) int { return strings.Compare(a.Name, b.Name) })
	if len(q.Set) > maxEdits {
		r.errorf(v, "the list has %d parameters: write at most %d", len(q.Set), maxEdits)
	}
}

// rewrite reads a rewrite section. It returns nil if nothing is rewritten.
func (r *reader) rewrite(v value, e *entry) (*resourcev1.Rewrite, bool) {
	before := r.errorCount()
	var s rewriteSettings
	if !rewriteSection.read(r, v, &s) || r.errorCount() > before {
		return nil, false
	}
	out := &resourcev1.Rewrite{Regex: s.regex.value, To: s.to.value, AddPrefix: strings.TrimRight(s.prefix.value, "/")}
	var own *syntax.Regexp
	if s.regex.isSet() {
		if !r.expression(s.regex.at, out.Regex) {
			return nil, false
		}
		if !s.to.isSet() {
			r.errorf(s.regex.at, `needs to, which replaces its match: write it, such as to: "/{1}"`)
		}
		if why := unmatchable(out.Regex); why != "" {
			r.warnf(s.regex.at, "no path matches %s: %s", quote(out.Regex), why)
		}
		own, _ = syntax.Parse(out.Regex, syntax.Perl)
	}
	if own != nil || out.To != "" {
		r.ownTemplate(e, s.to.at, &out.To, own, func(t model.Template) error { return checkReplacement(t, own) })
	}
	if out.AddPrefix != "" {
		r.ownTemplate(e, s.prefix.at, &out.AddPrefix, own, func(t model.Template) error { return checkReplacement(t, nil) })
	}
	for _, field := range s.query.Set {
		if at, ok := s.query.templates[field]; ok {
			r.ownTemplate(e, at, &field.Value, own, nil)
		}
	}
	if len(s.query.Set)+len(s.query.Remove) > 0 {
		out.Query = &resourcev1.QueryEdits{Set: s.query.Set, Remove: s.query.Remove}
	}
	if r.errorCount() > before {
		return nil, false
	}
	if out.Regex == "" && out.To == "" && out.AddPrefix == "" && out.Query == nil {
		return nil, true
	}
	return out, true
}

// checkReplacement accepts templates that yield a normalized path. own is the expression whose match they replace; nil: they are the
// beginning of the path.
func checkReplacement(t model.Template, own *syntax.Regexp) error {
	var sample strings.Builder
	for _, part := range t {
		switch part.Variable {
		case model.NoVariable:
			if i := strings.IndexAny(part.Literal, "?#"); i >= 0 {
				return fmt.Errorf(`a path ends before %s: write parameters below query, such as query: {set: {id: "{1}"}}`, quote(part.Literal[i:i+1]))
			}
			sample.WriteString(part.Literal)
		case model.VariablePath:
			sample.WriteString("/x")
		case model.VariableQuery:
			return errors.New("a path has no query, and the request's query is forwarded anyway: delete {query}")
		default:
			sample.WriteByte('x')
		}
	}
	text := sample.String()
	if c := strings.IndexFunc(text, notInPath); c >= 0 {
		encoded, err := normalPath("/" + strings.TrimPrefix(text, "/"))
		if err != nil {
			return err
		}
		return fmt.Errorf("has a character that is not valid in a path: write it percent-encoded, as in %s", quote(encoded))
	}
	if own == nil {
		if !strings.HasPrefix(text, "/") {
			return errors.New(`does not begin with "/": write "/" first`)
		}
		if normal, err := normalPath(text); err != nil || normal != text {
			return errors.New("is not a normalized path: write it without . and .. segments, and with percent-encodings in upper case")
		}
		return nil
	}
	return checkSample(t, own)
}

// checkSample replaces the match in a sample path. The result of a real path would not begin with a slash either.
func checkSample(t model.Template, own *syntax.Regexp) error {
	expression, err := regexp.Compile(own.String())
	if err != nil {
		return nil // the node compiles the original text
	}
	start := shortest(own)
	for _, sample := range []string{start, strings.TrimSuffix(start, "/") + "/x"} {
		m := expression.FindStringSubmatchIndex(sample)
		if m == nil || !strings.HasPrefix(sample, "/") {
			continue
		}
		out := sample[:m[0]]
		for _, part := range t {
			switch part.Variable {
			case model.NoVariable:
				out += part.Literal
			case model.VariablePath:
				out += sample
			case model.VariableGroup:
				if i := model.GroupIndex(expression, part.Group); m[2*i] >= 0 {
					out += sample[m[2*i]:m[2*i+1]]
				}
			default:
				out += "x"
			}
		}
		if out += sample[m[1]:]; out != "" && out[0] != '/' {
			return fmt.Errorf(`makes %s of the path %s, which does not begin with "/": write "/" first`, quote(out), quote(sample))
		}
	}
	return nil
}

// warnStripped warns of an expression that begins with the prefix that strip_path has already removed.
func (r *reader) warnStripped(e *entry) {
	path := e.path.or("/")
	if e.rewrite.value.GetRegex() == "" || e.match.value == "regex" || !e.stripPath.or(true) || path == "/" {
		return
	}
	if literal := beginningOf(e.rewrite.value.Regex).literal; literal == path || strings.HasPrefix(literal, path+"/") {
		r.warnf(e.rewrite.at, "strip_path has removed %s before: write strip_path: false, or an expression without it", path)
	}
}
