package syntax

import (
	"iter"
	"slices"
	"strconv"
	"strings"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/visible"
)

// Value is a YAML node and its key path. The node is never an alias.
type Value struct {
	Node *yaml.Node
	Step *step
}

// step is an element of a key path: a list index, or a key if index is noIndex.
type step struct {
	Parent *step
	Key    string
	index  int
}

const noIndex = -1

func (s *step) String() string {
	var parts []string
	for ; s != nil; s = s.Parent {
		switch {
		case s.index != noIndex:
			parts = append(parts, "["+strconv.Itoa(s.index)+"]")
		case s.Parent == nil:
			parts = append(parts, plainKey(s.Key))
		default:
			parts = append(parts, "."+plainKey(s.Key))
		}
	}
	slices.Reverse(parts)
	return strings.Join(parts, "")
}

// plainKey formats a key for a path, quoting it if necessary.
func plainKey(key string) string {
	odd := func(c rune) bool {
		return c != '_' && c != '-' && (c < '0' || c > '9') && (c < 'a' || c > 'z') && (c < 'A' || c > 'Z')
	}
	if key == "" || len(key) > 64 || strings.ContainsFunc(key, odd) {
		return visible.Quote(key)
	}
	return key
}

// Child returns the value of a key in the mapping v.
func (v Value) Child(name string, node *yaml.Node) Value {
	return Value{Resolve(node), &step{v.Step, name, noIndex}}
}

// Has reports whether the mapping v has a key.
func (v Value) Has(name string) bool {
	for key := range Pairs(v.Node) {
		if key.Value == name {
			return true
		}
	}
	return false
}

// Entries yields the keys and values of the mapping v; see [Pairs].
func (v Value) Entries() iter.Seq2[*yaml.Node, Value] {
	return func(yield func(*yaml.Node, Value) bool) {
		for name, node := range Pairs(v.Node) {
			if !yield(name, v.Child(name.Value, node)) {
				return
			}
		}
	}
}

// Items yields the values of the list v.
func (v Value) Items() iter.Seq2[int, Value] {
	return func(yield func(int, Value) bool) {
		for i, node := range v.Node.Content {
			if !yield(i, Value{Resolve(node), &step{v.Step, "", i}}) {
				return
			}
		}
	}
}

// Resolve returns an alias's target, or any other node unchanged.
func Resolve(node *yaml.Node) *yaml.Node {
	if node.Kind == yaml.AliasNode {
		return node.Alias
	}
	return node
}

// Place is a position in the config. It holds no node, so that it does not retain the tree.
type Place struct {
	Line, Column int32
	Step         *step
}

// Located is a Value or a Place.
type Located interface{ Where() Place }

func (v Value) Where() Place { return PlaceOf(v.Node, v.Step) }

func (p Place) Where() Place { return p }

func PlaceOf(node *yaml.Node, path *step) Place {
	return Place{int32(node.Line), int32(node.Column), path}
}

func (p Place) IsSet() bool { return p.Line != 0 }

// Pairs yields a mapping's keys and values, including merged ones ("<<"). Explicit keys take precedence, then
// earlier merges (https://yaml.org/type/merge.html).
func Pairs(mapping *yaml.Node) iter.Seq2[*yaml.Node, *yaml.Node] {
	return func(yield func(*yaml.Node, *yaml.Node) bool) {
		var merges []*yaml.Node
		for i := 0; i+1 < len(mapping.Content); i += 2 {
			name, node := Resolve(mapping.Content[i]), mapping.Content[i+1]
			if name.Tag == mergeTag {
				merges = append(merges, Resolve(node))
			} else if name.Kind == yaml.ScalarNode && !yield(name, node) {
				return
			}
		}
		if merges != nil {
			yieldMerged(mapping, merges, yield)
		}
	}
}

func yieldMerged(mapping *yaml.Node, merges []*yaml.Node, yield func(*yaml.Node, *yaml.Node) bool) {
	seen := make(map[string]bool)
	for i := 0; i+1 < len(mapping.Content); i += 2 {
		seen[Resolve(mapping.Content[i]).Value] = true
	}
	for _, merge := range merges {
		sources := []*yaml.Node{merge}
		if merge.Kind == yaml.SequenceNode {
			sources = merge.Content
		}
		for _, source := range sources {
			for name, node := range Pairs(Resolve(source)) {
				if seen[name.Value] {
					continue
				}
				seen[name.Value] = true
				if !yield(name, node) {
					return
				}
			}
		}
	}
}

type spot struct{ line, column int32 }

func spotOf(l Located) spot {
	at := l.Where()
	return spot{at.Line, at.Column}
}
