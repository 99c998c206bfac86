package config

import (
	"cmp"
	"regexp/syntax"
	"slices"
	"strings"

	"gopkg.in/yaml.v3"

	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// replacementSettings are a replacement in a header field as written.
type replacementSettings struct{ regex, to option[string] }

var replacementSection = section[replacementSettings]{
	form: `a mapping such as {regex: "^https:", to: "http:"}`,
	keys: []key[replacementSettings]{
		{name: "regex", form: "RE2 expression", about: "",
			read: func(r *reader, v value, s *replacementSettings) {
				take(&s.regex, v, func(v value) (string, bool) { return r.text(v, `an expression such as "^https:"`) })
			}},
		{name: "to", form: "template", about: "",
			read: func(r *reader, v value, s *replacementSettings) {
				take(&s.to, v, func(v value) (string, bool) { return r.template(v, `a text such as "http:"`) })
			}},
	},
}

// replacements reads the replace section of request_headers or response_headers. They are sorted by name.
func (r *reader) replacements(v value, e *fieldEdits) []*resourcev1.FieldReplacement {
	if isNull(v.node) {
		return nil
	}
	if v.node.Kind != yaml.MappingNode {
		r.wrongValue(v, `write a mapping such as {Destination: {regex: "^https:", to: "http:"}}`)
		return nil
	}
	var out []*resourcev1.FieldReplacement
	for name, node := range pairs(v.node) {
		child := v.at(name.Value, node)
		at := placeOf(name, child.step)
		if !r.fieldName(at, name.Value, e, false) {
			continue
		}
		if e.request && strings.EqualFold(name.Value, "host") {
			r.errorf(at, "Host cannot be replaced in part: write it below set, or preserve_host: true")
			continue
		}
		same := func(f *resourcev1.FieldReplacement) bool { return strings.EqualFold(f.Name, name.Value) }
		if len(out) <= maxEdits && slices.ContainsFunc(out, same) { // more are refused anyway
			r.errorf(at, "is listed twice, in two spellings: keep one of them")
			continue
		}
		if one := r.replacement(child, e); one != nil {
			one.Name = name.Value
			out = append(out, one)
		}
	}
	if len(out) > maxEdits {
		r.errorf(v, "the list has %d fields: write at most %d", len(out), maxEdits)
	}
	slices.SortFunc(out, func(a, b *resourcev1.FieldReplacement) int {
		return cmp.Compare(strings.ToLower(a.Name), strings.ToLower(b.Name))
	})
	return out
}

func (r *reader) replacement(v value, e *fieldEdits) *resourcev1.FieldReplacement {
	var s replacementSettings
	before := r.errorCount()
	if !replacementSection.read(r, v, &s) || r.errorCount() > before {
		return nil
	}
	switch to := s.to.value; {
	case !s.regex.isSet() || !s.to.isSet():
		r.errorf(v, `regex or to is missing: write both, such as {regex: "^https:", to: "http:"}`)
		return nil
	case !r.expression(s.regex.at, s.regex.value):
		return nil
	case len(to) > longestFieldValue:
		r.errorf(s.to.at, "the value has %d bytes: write at most %d", len(to), longestFieldValue)
		return nil
	case strings.ContainsFunc(to, isControl):
		r.errorf(s.to.at, "%s has a control character, such as a line break: delete it", quote(to))
		return nil
	}
	one := &resourcev1.FieldReplacement{Regex: s.regex.value, To: s.to.value}
	own, err := syntax.Parse(one.Regex, syntax.Perl)
	if err != nil {
		return nil // r.expression has reported it
	}
	r.warnOfInvisible(value{node: v.node, step: s.to.at.step}, one.To)
	r.ownTemplate(e.entry, s.to.at, &one.To, own, nil)
	return one
}
