package config

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"time"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/visible"
	"github.com/pyserve/pyserve/config/yamltext"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// section declares the keys of a mapping, whose values are read into a T.
type section[T any] struct {
	// form is what to write if the value is not a mapping.
	form string
	keys []key[T]
	// anchorPrefix is the prefix of unknown keys that are ignored, because they only hold anchors. Empty: there are
	// none.
	anchorPrefix string
	// advise returns what to write instead of an unknown key that other programs have, or "".
	advise func(name string, v value) string
}

// key declares one key of a section, with its parser and its documentation.
type key[T any] struct {
	name string
	use  use
	// form is the type and unit, initial the default as written in a document, and about the meaning. The reference has
	// a column for each.
	form, initial, about string
	// note is the message for a key that is not supported.
	note string
	// read stores the value in a T, or reports a problem. Supported keys need it. For an unused key, it reports the
	// problem instead of note.
	read func(r *reader, v value, into *T)
}

// use is what the parser does with a key.
type use uint8

const (
	// supported keys are read.
	supported use = iota
	// unused keys of PyServe have no effect in the cluster. They yield a warning.
	unused
	// misplaced keys are errors. The note says where the key belongs, or what to write instead.
	misplaced
)

// reader holds the state of one Parse.
type reader struct {
	report
	files *fileCache
	// sources are the files that extensions have named so far.
	sources []sourceFile
	now     time.Time
	// aliased is set if nodes of the tree may be read more than once.
	aliased bool
	// pieces has the routes that are not in the tree. Nil: there are none.
	pieces *yamltext.Pieces
	// nodes counts the YAML nodes that were checked, with all aliases expanded.
	nodes int
	// needsWhole is set if a piece turns out to need the rest of the document. What was read is useless then.
	needsWhole bool
	// expressions counts the instructions of all regular expressions.
	expressions int
	// schema is set while [Schema] runs. Functions that read values then record the accepted shapes instead.
	schema   *schemaRecorder
	tolerate []Tolerance
	// scheme is the URL scheme that clients use, http or https.
	scheme string
	// suspicions are reported as warnings at the end, unless they explain an error. suspected has them by position.
	suspicions []*suspicion
	suspected  map[spot]*suspicion
	// guarded is set while a route with auth or ip is read.
	guarded bool
	// defaultGuards are the restrictions that routes inherit from server.defaults.
	defaultGuards guards
	// literals has the positions of values that are written as {literal: TEXT}.
	literals map[spot]bool
	// secrets are the texts that were read from files.
	secrets model.Secrets
	// controlSecrets become [Resources.ControlSecrets].
	controlSecrets map[[sha256.Size]byte][]byte
	// texts are those that routes share, by their names in the resources.
	texts map[string]*resourcev1.Text
	// advised are the routes that problems advise to write with an expression.
	advised []*entry
	// trustedHeaders are the entries of forward.request_headers that only trusted proxies can supply.
	trustedHeaders []place
}

// spot is a line and a column.
type spot struct{ line, column int32 }

func spotOf(l located) spot {
	at := l.where()
	return spot{at.line, at.column}
}

func (r *reader) tolerates(t Tolerance) bool { return slices.Contains(r.tolerate, t) }

// refusef reports an error that is only a warning with [AcceptedBefore]. It is for settings that would remove routes or
// leave a backend open. Any other suspected mistake in something that a release accepted is a warning.
func (r *reader) refusef(l located, format string, args ...any) {
	r.problemf(r.tolerates(AcceptedBefore), l, format, args...)
}

func (r *reader) errorf(l located, format string, args ...any) { r.problemf(false, l, format, args...) }

func (r *reader) warnf(l located, format string, args ...any) { r.problemf(true, l, format, args...) }

// problemf reports a warning or an error, or lets a suspicion about the same value stand for it.
func (r *reader) problemf(warning bool, l located, format string, args ...any) {
	at := l.where()
	if s := r.suspected[spotOf(at)]; s != nil {
		if !warning && !s.isError {
			s.isError = true
			s.report(r)
		}
		return
	}
	r.add(warning, int(at.line), int(at.column), func() (string, string) {
		return at.step.String(), fmt.Sprintf(format, args...)
	})
}

// read reads a mapping into a T. Null is an empty mapping, because it remains if all keys of a section are commented
// out. For any other value, read reports a problem and returns false.
func (s *section[T]) read(r *reader, v value, into *T) bool {
	if r.recordsShape(v, func() shape { return s.shape(r) }) {
		return false
	}
	if isNull(v.node) {
		return true
	}
	if v.node.Kind != yaml.MappingNode {
		r.wrongValue(v, "write "+s.form)
		return false
	}
	for name, node := range pairs(v.node) {
		i, written := s.index(v, name.Value), name.Value
		if i >= 0 {
			written = s.keys[i].name // "on" for true
		}
		child := v.at(written, node)
		if i < 0 {
			if s.anchorPrefix != "" && strings.HasPrefix(name.Value, s.anchorPrefix) {
				continue
			}
			if odd := oddKey(name.Value); odd != "" {
				r.errorf(placeOf(name, v.step), "%s", odd)
				continue
			}
			r.add(false, name.Line, name.Column, func() (string, string) { return child.step.String(), s.unknown(name.Value, child) })
			continue
		}
		switch k := &s.keys[i]; {
		case k.use == supported, k.use == unused && k.read != nil:
			if isText := strings.Contains(k.form, "text"); !isText {
				r.checkForeign(child, k.name == "proxy_pass" || strings.Contains(k.form, "template"))
			}
			k.read(r, child, into)
		case k.use == unused:
			r.warnf(placeOf(name, child.step), "%s", k.note)
		default:
			r.errorf(placeOf(name, child.step), "does not belong here: %s", k.note)
		}
	}
	return true
}

// index returns the position of a key of the mapping v, or -1. The key on may also be written as true: that is how programs with YAML 1.1,
// such as Python's PyYAML, write it after reading it.
func (s *section[T]) index(v value, name string) int {
	i := slices.IndexFunc(s.keys, func(k key[T]) bool { return k.name == name })
	if i < 0 && strings.EqualFold(name, "true") && !v.has("on") {
		return slices.IndexFunc(s.keys, func(k key[T]) bool { return k.name == "on" })
	}
	return i
}

// unknown returns the message for a key that the section does not have.
func (s *section[T]) unknown(name string, v value) string {
	if s.advise != nil {
		if advice := s.advise(name, v); advice != "" {
			return advice
		}
	}
	var near, here []string
	for _, k := range s.keys {
		if k.use != misplaced {
			near = append(near, k.name)
		}
		if k.use == supported {
			here = append(here, k.name)
		}
	}
	if s.anchorPrefix != "" && v.node.Anchor != "" {
		return fmt.Sprintf("unknown key: write %s%s for a section that only holds an anchor", s.anchorPrefix, strings.TrimLeft(strings.ToLower(name), ".x-_"))
	}
	if write := foreignKey(name, here); write != "" {
		return "unknown key: write " + write
	}
	if guess := visible.Nearest(name, near); guess != "" {
		return fmt.Sprintf("unknown key: did you mean %s?", guess)
	}
	if rule := accessRule(name); rule != "" {
		return rule
	}
	return fmt.Sprintf("unknown key: write %s", visible.OneOf(here))
}

// list calls item for each value of a list. Null is an empty list. For any other value, list reports a problem with
// form, which is what to write instead, and returns false.
func (r *reader) list(v value, form string, item func(value)) bool {
	if isNull(v.node) {
		return true
	}
	if v.node.Kind != yaml.SequenceNode {
		r.wrongValue(v, "write "+form)
		return false
	}
	for _, child := range v.items() {
		r.checkForeign(child, true)
		item(child)
	}
	return true
}

// option is an optional value with its place in the document. The zero value is unset.
type option[V any] struct {
	value V
	at    place
}

func (o *option[V]) isSet() bool { return o.at.isSet() }

// or returns the value, or initial if the option is unset.
func (o *option[V]) or(initial V) V {
	if o.isSet() {
		return o.value
	}
	return initial
}

// take sets an option to the result of parse, unless parse returns false.
func take[V any](o *option[V], v value, parse func(value) (V, bool)) {
	if x, ok := parse(v); ok {
		*o = option[V]{x, v.where()}
	}
}

// takeUnlessOff is take for an option that a document can switch off with false, off or no. The option is then set to
// off.
func takeUnlessOff[V any](r *reader, o *option[V], v value, off V, parse func(value) (V, bool)) {
	if r.isOff(v) {
		*o = option[V]{off, v.where()}
		return
	}
	take(o, v, parse)
}

func (r *reader) isOff(v value) bool {
	if r.recordsShape(v, func() shape { return shape{"enum": []any{false, "off", "Off", "OFF", "no", "No", "NO"}} }) {
		return false
	}
	if v.node.Kind != yaml.ScalarNode || v.node.Tag != boolTag && v.node.Tag != stringTag || !isPlain(v.node) {
		return false
	}
	switch strings.ToLower(v.node.Value) {
	case "off", "false", "no":
		return true
	}
	return false
}
