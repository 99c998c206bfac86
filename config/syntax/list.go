package syntax

import (
	"slices"
	"strings"

	"gopkg.in/yaml.v3"
)

// EachPair calls read for each key of a mapping with user-defined keys.
func (r *Reader) EachPair(v Value, form string, read func(name string, child Value)) {
	if IsNull(v.Node) {
		return
	}
	if v.Node.Kind != yaml.MappingNode {
		if !r.Recording() {
			r.WrongValue(v, "expected "+form)
		}
		return
	}
	for name, node := range Pairs(v.Node) {
		read(name.Value, v.Child(name.Value, node))
	}
}

// Wildcard is the list item that matches everything.
const Wildcard = "*"

// Set reads an unordered list and returns it sorted and deduplicated. A [Wildcard] replaces all other items.
func (r *Reader) Set(v Value, form string, most int, one func(Value) (string, bool)) ([]string, bool) {
	before := r.ErrorCount()
	var out []string
	r.List(r.Words(v), form, func(item Value) {
		if text, ok := one(item); ok {
			if out = append(out, text); len(out) == most+1 {
				r.Errorf(item, "too many items (limit %d)", most)
			}
		}
	})
	if slices.Contains(out, Wildcard) {
		out = []string{Wildcard}
	}
	slices.Sort(out)
	return slices.Compact(out), r.ErrorCount() == before
}

// IsWildcard reports whether item is a scalar that equals one of words, ignoring case. The words must be
// uppercase.
func IsWildcard(item Value, words ...string) bool {
	return item.Node.Kind == yaml.ScalarNode && slices.Contains(words, strings.ToUpper(item.Node.Value))
}

// Words returns v as a list, splitting strings such as "GET|POST" or "GET, POST".
func (r *Reader) Words(v Value) Value {
	items := []*yaml.Node{v.Node}
	if v.Node.Kind == yaml.SequenceNode {
		items = v.Node.Content
	} else if v.Node.Kind != yaml.ScalarNode || v.Node.Tag != StringTag {
		return v
	}
	separators := ", |"
	if r.Tolerates(AcceptedBefore) {
		separators = ", " // 0.1.0 read "GET|POST" as one method
	}
	out := *v.Node
	out.Kind, out.Tag, out.Content = yaml.SequenceNode, sequenceTag, nil
	for _, item := range items {
		parts := strings.FieldsFunc(Resolve(item).Value, func(c rune) bool { return strings.ContainsRune(separators, c) })
		if Resolve(item).Tag != StringTag || len(parts) < 2 {
			out.Content = append(out.Content, item)
			continue
		}
		for _, part := range parts {
			one := *Resolve(item)
			one.Value = part
			out.Content = append(out.Content, &one)
		}
	}
	return Value{&out, v.Step}
}

// List calls item for each element of a list. Null is an empty list. For any other value it reports a problem
// that suggests form, and returns false.
func (r *Reader) List(v Value, form string, item func(Value)) bool {
	if IsNull(v.Node) {
		return true
	}
	if v.Node.Kind != yaml.SequenceNode {
		r.WrongValue(v, "expected "+form)
		return false
	}
	for _, child := range v.Items() {
		r.CheckForeign(child, true)
		item(child)
	}
	return true
}
