package config

import (
	"errors"
	"fmt"
	"regexp"
	resyntax "regexp/syntax"
	"slices"
	"strings"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// rewriteSettings is the rewrite section as written.
type rewriteSettings struct {
	regex, to, prefix option[string]
	query             queryEdits
}

// queryEdits is the query section as written. templates holds the position of each non-secret value in Set.
type queryEdits struct {
	resourcev1.QueryEdits
	templates map[*resourcev1.Field]place
}

type rewriteDecoder struct{ *fileReader }

var rewriteSection = section[rewriteDecoder, rewriteSettings]{
	Form: `a mapping such as {regex: "^/v1/(.*)", to: "/{1}"}`,
	Keys: []key[rewriteDecoder, rewriteSettings]{
		{Name: "regex", Form: "RE2 regex",
			Doc: "the regex whose first match in the path is replaced by `to`; " +
				"without `regex`, `to` replaces the whole path",
			Read: func(r rewriteDecoder, v value, s *rewriteSettings) {
				s.regex.Take(v, r.AsText(`a regex such as "^/v1/(.*)"`))
			}},
		{Name: "to", Form: "path template",
			Doc: "the replacement; may reference the groups of `regex` by number or name: `{1}`, `{id}`",
			Read: func(r rewriteDecoder, v value, s *rewriteSettings) {
				s.to.Take(v, r.AsTemplate(`a path such as "/{1}"`))
			}},
		{Name: "add_prefix", Form: "path template", Doc: "a prefix added to the path after the replacement",
			Read: func(r rewriteDecoder, v value, s *rewriteSettings) {
				s.prefix.Take(v, r.AsTemplate("a path such as /app"))
			}},
		{Name: "query", Form: "section", Doc: "changes to the query parameters",
			Read: func(r rewriteDecoder, v value, s *rewriteSettings) { queryEditsSection.Read(r, v, &s.query) }},
	},
}

var queryEditsSection = section[rewriteDecoder, queryEdits]{
	Form: "a mapping such as {set: {lang: en}, remove: [debug]}",
	Keys: []key[rewriteDecoder, queryEdits]{
		{Name: "set", Form: "mapping of names to templates or `{file: NAME}`",
			Doc:  "sets a parameter, replacing any existing values; the node percent-encodes the value",
			Read: func(r rewriteDecoder, v value, q *queryEdits) { r.parameters(v, q) }},
		{Name: "remove", Form: "list of names", Doc: "removes the named parameters",
			Read: func(r rewriteDecoder, v value, q *queryEdits) {
				r.List(r.Words(v), "a list of names such as [debug]", func(item value) {
					if name, ok := r.Text(item, "a parameter name such as debug"); ok {
						q.Remove = append(q.Remove, name)
					}
				})
				slices.Sort(q.Remove)
				q.Remove = slices.Compact(q.Remove)
				if len(q.Remove) > syntax.MaxEdits {
					r.Errorf(v, "too many parameters: %d (limit %d)", len(q.Remove), syntax.MaxEdits)
				}
			}},
	},
}

// parameters reads the parameters to set, sorted by name.
func (r rewriteDecoder) parameters(v value, q *queryEdits) {
	if syntax.IsNull(v.Node) {
		return
	}
	if v.Node.Kind != yaml.MappingNode {
		r.WrongValue(v, "expected a mapping such as {lang: en}")
		return
	}
	q.templates = make(map[*resourcev1.Field]place)
	for name, node := range syntax.Pairs(v.Node) {
		item, field := v.Child(name.Value, node), &resourcev1.Field{Name: name.Value}
		ok := false
		if isSecret(item) {
			field.Value, ok = r.secretField(item, name.Value)
		} else if field.Value, ok = r.Template(item, "a value such as en"); len(field.Value) > maxHeaderValueBytes {
			r.Errorf(item, "value too long: %d bytes (limit %d)", len(field.Value), maxHeaderValueBytes)
		}
		if q.Set = append(q.Set, field); ok && !isSecret(item) {
			q.templates[field] = item.Where()
		}
	}
	slices.SortFunc(q.Set, func(a, b *resourcev1.Field) int { return strings.Compare(a.Name, b.Name) })
	if len(q.Set) > syntax.MaxEdits {
		r.Errorf(v, "too many parameters: %d (limit %d)", len(q.Set), syntax.MaxEdits)
	}
}

// decode reads a rewrite section. It returns nil if nothing is rewritten.
func (r rewriteDecoder) decode(v value, e *entry) (*resourcev1.Rewrite, bool) {
	before := r.ErrorCount()
	var s rewriteSettings
	if !rewriteSection.ReadValid(r, v, &s) {
		return nil, false
	}
	out := &resourcev1.Rewrite{Regex: s.regex.Value, To: s.to.Value, AddPrefix: strings.TrimRight(s.prefix.Value, "/")}
	var own *resyntax.Regexp
	if s.regex.IsSet() {
		if !r.CheckRegex(s.regex.At, out.Regex) {
			return nil, false
		}
		if !s.to.IsSet() {
			r.Errorf(s.regex.At, `missing replacement: add one, such as to: "/{1}"`)
		}
		if why := syntax.Unmatchable(out.Regex); why != "" {
			r.Warnf(s.regex.At, "no path matches %s: %s", quote(out.Regex), why)
		}
		own, _ = resyntax.Parse(out.Regex, resyntax.Perl)
	}
	if own != nil || out.To != "" {
		r.ownTemplate(e, s.to.At, &out.To, own, func(t model.Template) error { return checkReplacement(t, own) })
	}
	if out.AddPrefix != "" {
		r.ownTemplate(e, s.prefix.At, &out.AddPrefix, own, func(t model.Template) error { return checkReplacement(t, nil) })
	}
	for _, field := range s.query.Set {
		if at, ok := s.query.templates[field]; ok {
			r.ownTemplate(e, at, &field.Value, own, nil)
		}
	}
	if len(s.query.Set)+len(s.query.Remove) > 0 {
		out.Query = &resourcev1.QueryEdits{Set: s.query.Set, Remove: s.query.Remove}
	}
	if r.ErrorCount() > before {
		return nil, false
	}
	if out.Regex == "" && out.To == "" && out.AddPrefix == "" && out.Query == nil {
		return nil, true
	}
	return out, true
}

// checkReplacement verifies that a template yields a normalized path. own is the regex whose match the
// template replaces. If own is nil, the template is the start of the path.
func checkReplacement(t model.Template, own *resyntax.Regexp) error {
	var sample strings.Builder
	for _, part := range t {
		switch part.Variable {
		case model.NoVariable:
			if i := strings.IndexAny(part.Literal, "?#"); i >= 0 {
				return fmt.Errorf(`a path cannot contain %s: `+
					`set parameters under query, such as query: {set: {id: "{1}"}}`,
					quote(part.Literal[i:i+1]))
			}
			sample.WriteString(part.Literal)
		case model.VariablePath:
			sample.WriteString("/x")
		case model.VariableHeader:
			return syntax.CheckNoHeader(t)
		case model.VariableQuery:
			return errors.New("{query} is not allowed in a path: remove it, as the query is always forwarded")
		default:
			sample.WriteByte('x')
		}
	}
	text := sample.String()
	if c := strings.IndexFunc(text, syntax.NotInPath); c >= 0 {
		encoded, err := syntax.NormalizePath("/" + strings.TrimPrefix(text, "/"))
		if err != nil {
			return err
		}
		return fmt.Errorf("contains an invalid path character: percent-encode it, as in %s", quote(encoded))
	}
	if own == nil {
		if !strings.HasPrefix(text, "/") {
			return errors.New(`does not begin with "/": add a leading "/"`)
		}
		if normal, err := syntax.NormalizePath(text); err != nil || normal != text {
			return errors.New("is not a normalized path: remove . and .. " +
				"segments and use uppercase percent-encodings")
		}
		return nil
	}
	return checkSample(t, own)
}

// checkSample applies the replacement to sample paths and rejects it if a result lacks the leading slash.
func checkSample(t model.Template, own *resyntax.Regexp) error {
	expression, err := regexp.Compile(own.String())
	if err != nil {
		return nil // the node compiles the original text
	}
	start := syntax.ShortestMatch(own)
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
			return fmt.Errorf(`yields %s for the path %s, and the result does not begin with "/": add a leading "/"`,
				quote(out), quote(sample))
		}
	}
	return nil
}

// warnStripped warns about a rewrite regex that expects the prefix already removed by strip_path.
func (r *reader) warnStripped(e *entry, rewrite option[*resourcev1.Rewrite]) {
	path := e.path.Or("/")
	if rewrite.Value.GetRegex() == "" || e.match.Value == "regex" || !e.stripPath.Or(true) || path == "/" {
		return
	}
	if literal := syntax.RegexPrefixOf(rewrite.Value.Regex).Literal; literal == path || strings.HasPrefix(literal, path+"/") {
		r.Warnf(rewrite.At, "strip_path has already removed %s: set strip_path: false, or omit it from the regex",
			path)
	}
}
