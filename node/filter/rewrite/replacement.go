package rewrite

import (
	"bytes"
	"regexp"
	"strings"

	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/wire/http1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// replacement replaces the first match of a regex in a header value.
type replacement struct {
	name       string // in lower case
	expression *regexp.Regexp
	to         Template
}

func newReplacements(key string, list []*resourcev1.FieldReplacement) (made []replacement, err error) {
	for _, m := range list {
		r := replacement{name: strings.ToLower(m.GetName())}
		if http1.CheckName(r.name) != nil {
			return nil, keyError(key+"."+r.name, http1.BadName)
		}
		if r.expression, err = regexp.Compile(m.GetRegex()); err != nil {
			return nil, keyError(key+"."+r.name, err)
		}
		if r.to, err = compileNextTo(r.expression, m.GetTo()); err != nil {
			return nil, keyError(key+"."+r.name, err)
		}
		made = append(made, r)
	}
	return made, nil
}

// replace applies the replacements to the values of the header lines in out[start:]. It copies the lines once,
// to avoid quadratic time.
func (e *Edits) replace(out []byte, start int, v *Variables) ([]byte, error) {
	lines := bytes.Clone(out[start:])
	out = out[:start]
	for len(lines) > 0 {
		line := lines[:bytes.IndexByte(lines, '\n')+1]
		lines = lines[len(line):]
		name, value, _ := bytes.Cut(line, []byte(":"))
		value = bytes.Trim(value, " \t\r\n")
		r := e.replacementOf(name)
		if r == nil {
			out = append(out, line...)
			continue
		}
		v.matched, v.matches = value, r.expression.FindSubmatchIndex(value)
		if v.matches == nil {
			out = append(out, line...)
			continue
		}
		out = append(append(out, name...), ": "...)
		at, m := len(out), v.matches
		out = append(out, value[:m[0]]...)
		out = r.to.Append(out, v)
		out = append(out, value[m[1]:]...)
		out = out[:at+copy(out[at:], bytes.Trim(out[at:], " \t"))]
		if err := http1.CheckValue(out[at:]); err != nil {
			return nil, err
		}
		if out = append(out, "\r\n"...); len(out)-start > 2*http1.MaxHead {
			return nil, filter.ErrTooLong
		}
	}
	return out, nil
}

// replacementOf returns the replacement for a header, or nil.
func (e *Edits) replacementOf(name []byte) *replacement {
	for i := range e.replaced {
		if http1.EqualFold(name, e.replaced[i].name) {
			return &e.replaced[i]
		}
	}
	return nil
}
