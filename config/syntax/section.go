package syntax

import (
	"fmt"
	"slices"
	"strings"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/visible"
)

// Section declares the keys of a mapping, whose values a D reads into a T.
type Section[D Decoder, T any] struct {
	// Form is what to write if the value is not a mapping.
	Form string
	Keys []Key[D, T]
	// AnchorPrefix is the prefix of unknown keys that are ignored, because they only hold anchors. Empty: there are
	// none.
	AnchorPrefix string
	// Advise returns what to write instead of an unknown key that other programs have, or "".
	Advise func(name string, v Value) string
}

// Key declares one key of a section, with its parser and its documentation.
type Key[D Decoder, T any] struct {
	Name string
	Use  Use
	// Form is the type and unit, initial the default as written in a document, and about the meaning. The reference has
	// a column for each.
	Form, Default, Doc string
	// Note is the message for a key that is not supported.
	Note string
	// Read stores the value in a T, or reports a problem. Supported keys need it. For an unused key, it reports the
	// problem instead of note.
	Read func(d D, v Value, into *T)
}

// Use is what the parser does with a key.
type Use uint8

const (
	// Supported keys are read.
	Supported Use = iota
	// Unused keys of PyServe have no effect in the cluster. They yield a warning.
	Unused
	// Misplaced keys are errors. The note says where the key belongs, or what to write instead.
	Misplaced
)

// Read reads a mapping into a T. Null is an empty mapping, because it remains if all keys of a section are commented
// out. For any other value, read reports a problem and returns false.
func (s *Section[D, T]) Read(d D, v Value, into *T) bool {
	r := d.base()
	if r.RecordsShape(v, func() Shape { return s.Shape(d) }) {
		return false
	}
	if IsNull(v.Node) {
		return true
	}
	if v.Node.Kind != yaml.MappingNode {
		r.WrongValue(v, "write "+s.Form)
		return false
	}
	for name, node := range Pairs(v.Node) {
		i, written := s.index(v, name.Value), name.Value
		if i >= 0 {
			written = s.Keys[i].Name // "on" for true
		}
		child := v.Child(written, node)
		if i < 0 {
			if s.AnchorPrefix != "" && strings.HasPrefix(name.Value, s.AnchorPrefix) {
				continue
			}
			if odd := oddKey(name.Value); odd != "" {
				r.Errorf(PlaceOf(name, v.Step), "%s", odd)
				continue
			}
			r.add(false, name.Line, name.Column, func() (string, string) { return child.Step.String(), s.unknown(r, name.Value, child) })
			continue
		}
		switch k := &s.Keys[i]; {
		case k.Use == Supported, k.Use == Unused && k.Read != nil:
			if isText := strings.Contains(k.Form, "text"); !isText {
				r.CheckForeign(child, k.Name == "proxy_pass" || strings.Contains(k.Form, "template"))
			}
			k.Read(d, child, into)
		case k.Use == Unused:
			r.Warnf(PlaceOf(name, child.Step), "%s", k.Note)
		default:
			r.Errorf(PlaceOf(name, child.Step), "does not belong here: %s", k.Note)
		}
	}
	return true
}

// ReadValid is like Read, but also returns false if any key has an error.
func (s *Section[D, T]) ReadValid(d D, v Value, into *T) bool {
	before := d.base().ErrorCount()
	return s.Read(d, v, into) && d.base().ErrorCount() == before
}

// index returns the position of a key of the mapping v, or -1. The key on may also be written as true: that is how programs with YAML 1.1,
// such as Python's PyYAML, write it after reading it.
func (s *Section[D, T]) index(v Value, name string) int {
	i := slices.IndexFunc(s.Keys, func(k Key[D, T]) bool { return k.Name == name })
	if i < 0 && strings.EqualFold(name, "true") && !v.Has("on") {
		return slices.IndexFunc(s.Keys, func(k Key[D, T]) bool { return k.Name == "on" })
	}
	return i
}

// unknown returns the message for a key that the section does not have.
func (s *Section[D, T]) unknown(r *Reader, name string, v Value) string {
	if s.Advise != nil {
		if advice := s.Advise(name, v); advice != "" {
			return advice
		}
	}
	var near, here []string
	for _, k := range s.Keys {
		if k.Use != Misplaced {
			near = append(near, k.Name)
		}
		if k.Use == Supported {
			here = append(here, k.Name)
		}
	}
	if s.AnchorPrefix != "" && v.Node.Anchor != "" {
		return fmt.Sprintf("unknown key: write %s%s for a section that only holds an anchor", s.AnchorPrefix, strings.TrimLeft(strings.ToLower(name), ".x-_"))
	}
	if write := foreignKey(name, here); write != "" {
		return "unknown key: write " + write
	}
	if guess := visible.Nearest(name, near); guess != "" {
		return fmt.Sprintf("unknown key: did you mean %s?", guess)
	}
	if r.Advise != nil && r.Advise(name) != "" {
		return r.Advise(name)
	}
	return fmt.Sprintf("unknown key: write %s", visible.OneOf(here))
}

func (s *Section[D, T]) Knows(name string) bool {
	for i := range s.Keys {
		if s.Keys[i].Name == name {
			return true
		}
	}
	return false
}

// Resembles reports whether a mapping is empty or has a key of the section, or one that resembles it. It follows no
// aliases, because the tree is not checked yet.
func (s *Section[D, T]) Resembles(top *yaml.Node) bool {
	if top.Kind != yaml.MappingNode || len(top.Content) == 0 {
		return top.Kind == yaml.MappingNode
	}
	var known []string
	for _, k := range s.Keys {
		known = append(known, k.Name)
	}
	for i := 0; i < len(top.Content); i += 2 {
		if name := top.Content[i].Value; slices.Contains(known, name) || top.Content[i].Tag == mergeTag || visible.Nearest(name, known) != "" {
			return true
		}
	}
	return false
}
