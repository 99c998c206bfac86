package rewrite

import (
	"bytes"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/wire/forwarded"
	"github.com/pyserve/pyserve/node/wire/http1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Edits applies replacements to header values, and then removes, sets and adds headers, in that order.
type Edits struct {
	replaced []replacement
	removed  []string // lower-case names, including the headers that are set
	lengths  uint64   // a bit for each name length; bit 63 covers all longer names
	fields   []editedField
}

type editedField struct {
	name      string
	value     Template
	omitEmpty bool // value copies a request header, which may be absent
}

// newEdits compiles header edits, or returns nil if there are none. The template for the Host header is returned
// separately, because the engine writes that header itself.
func newEdits(key string, m *resourcev1.FieldEdits, c *compiler) (edits *Edits, host Template, err error) {
	e := &Edits{}
	for _, name := range m.GetRemove() {
		e.remove(name)
	}
	for i, list := range [][]*resourcev1.Field{m.GetSet(), m.GetAdd()} {
		for _, f := range list {
			value, err := c.compile(f.GetValue())
			switch {
			case err != nil:
				return nil, nil, keyError(key+"."+f.GetName(), err)
			case http1.CheckName(f.GetName()) != nil:
				return nil, nil, keyError(key+"."+f.GetName(), http1.BadName)
			case strings.EqualFold(f.GetName(), "host"):
				host = value
				continue
			case i == 0, strings.EqualFold(f.GetName(), forwarded.PrefixField): // two prefixes would be read as one path
				e.remove(f.GetName())
			}
			copies := slices.ContainsFunc(value, func(p templatePart) bool {
				return p.variable == model.VariableHeader
			})
			e.fields = append(e.fields, editedField{f.GetName(), value, copies})
		}
	}
	if e.replaced, err = newReplacements(key, m.GetReplace()); err != nil {
		return nil, nil, err
	}
	if len(e.removed)+len(e.fields)+len(e.replaced) == 0 {
		return nil, host, nil
	}
	return e, host, nil
}

func (e *Edits) remove(name string) {
	e.removed = append(e.removed, strings.ToLower(name))
	e.lengths |= lengthBit(len(name))
}

func lengthBit(n int) uint64 { return 1 << min(n, 63) }

func (e *Edits) removes(name []byte) bool {
	if e.lengths&lengthBit(len(name)) == 0 {
		return false
	}
	for _, removed := range e.removed {
		if http1.EqualFold(name, removed) {
			return true
		}
	}
	return false
}

// Apply edits the header lines in out[start:]. It returns filter.ErrTooLong if the result is too large, and
// another error if a header value is invalid.
func (e *Edits) Apply(out []byte, start int, v *Variables) ([]byte, error) {
	if len(e.replaced) > 0 {
		var err error
		if out, err = e.replace(out, start, v); err != nil {
			return nil, err
		}
	}
	if len(e.removed) > 0 {
		h := filter.Header{Buf: out, Start: start}
		h.DelFunc(e.removes)
		out = h.Buf
	}
	for i := range e.fields {
		f, line := &e.fields[i], len(out)
		out = append(append(out, f.name...), ": "...)
		at := len(out)
		out = f.value.Append(out, v)
		if last := len(f.value) - 1; last > 0 && f.value[last].variable == model.VariableQuery {
			if _, present := v.Request.Query(); !present {
				out = out[:at+len(bytes.TrimSuffix(out[at:], questionMark))]
			}
		}
		// An empty variable may have left leading or trailing whitespace.
		out = out[:at+copy(out[at:], bytes.Trim(out[at:], " \t"))]
		if f.omitEmpty && len(out) == at {
			out = out[:line]
			continue
		}
		if err := http1.CheckValue(out[at:]); err != nil {
			return nil, err
		}
		if out = append(out, "\r\n"...); len(out)-start > 2*http1.MaxHead {
			return nil, filter.ErrTooLong
		}
	}
	return out, nil
}

func (e *Edits) edit(c *filter.Context, h *filter.Header) error {
	out, err := e.Apply(h.Buf, h.Start, VariablesOf(c))
	if err == nil {
		h.Buf = out
	}
	return err
}

// RequestEdits is the request_headers filter.
type RequestEdits Edits

// FilterForward implements [filter.ForwardFilter].
func (e *RequestEdits) FilterForward(c *filter.Context, h *filter.Header) error {
	return (*Edits)(e).edit(c, h)
}

// ResponseEdits is the response_headers filter.
type ResponseEdits Edits

// Changes reports whether the filter removes, sets or replaces the named header.
func (e *ResponseEdits) Changes(name []byte) bool {
	return (*Edits)(e).removes(name) || (*Edits)(e).replacementOf(name) != nil
}

// FilterResponse edits the responses of backends and sources. Other proxy-generated responses are exempt,
// because a Cache-Control header meant for content must not make caches store an error.
func (e *ResponseEdits) FilterResponse(c *filter.Context, r *filter.Response) error {
	if r.Kind != filter.Proxied && r.Kind != filter.Content {
		return nil
	}
	return (*Edits)(e).edit(c, &r.Header)
}
