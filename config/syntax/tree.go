package syntax

import (
	"cmp"
	"fmt"
	"regexp"
	"strings"
	"sync"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/visible"
)

const (
	// maxNodes limits the YAML nodes after alias expansion. The largest valid config has half as many.
	maxNodes = 6_000_000
	// maxDepth limits nesting. Valid configs need nine levels.
	maxDepth = 64
)

// extent is the size of a subtree with all aliases expanded.
type extent struct {
	nodes, depth int
}

// treeCheck validates a tree before it is decoded, so that following aliases terminates within maxNodes
// nodes.
type treeCheck struct {
	r *Reader
	// anchored holds the expanded size of each anchored node that has been fully checked. An alias to any other
	// node is recursive.
	anchored map[*yaml.Node]extent
	// path is the key path of the current node.
	path []step
	// externalAnchors is set if aliases may refer to already checked nodes outside the tree.
	externalAnchors bool
	// refused is set if following aliases might not terminate, or might visit too many nodes.
	refused bool
}

// CheckTree reports duplicate keys, unknown tags and non-string keys. It returns whether the tree is safe to
// decode.
func CheckTree(r *Reader, root *yaml.Node) bool {
	c := treeCheck{r: r, anchored: make(map[*yaml.Node]extent)}
	r.nodes += c.node(root, 1).nodes
	r.aliased = len(c.anchored) > 0
	return !c.refused
}

func (c *treeCheck) refuse(node *yaml.Node, message string) {
	if !c.refused {
		c.refused = true
		c.errorf(node, "%s", message)
	}
}

func (c *treeCheck) errorf(node *yaml.Node, format string, args ...any) {
	c.problemf(false, node, format, args...)
}

func (c *treeCheck) problemf(warning bool, node *yaml.Node, format string, args ...any) {
	c.r.add(warning, node.Line, node.Column, func() (string, string) {
		var last *step
		for _, s := range c.path {
			last = &step{last, s.Key, s.index}
		}
		return last.String(), fmt.Sprintf(format, args...)
	})
}

// stepTo returns the key path element that leads to a child of node. It returns false if the child is a mapping
// key.
func stepTo(node *yaml.Node, child int) (step, bool) {
	switch {
	case node.Kind == yaml.SequenceNode:
		return step{index: child}, true
	case child%2 == 1 && Resolve(node.Content[child-1]).Kind == yaml.ScalarNode:
		return step{Key: Resolve(node.Content[child-1]).Value, index: noIndex}, true
	}
	return step{}, false
}

// node recursively checks a YAML node at the given depth.
func (c *treeCheck) node(node *yaml.Node, depth int) extent {
	if node.Kind == yaml.AliasNode {
		return c.alias(node, depth)
	}
	if depth > maxDepth {
		c.refuse(node, "nested too deeply")
		return extent{1, 1}
	}
	c.tag(node)
	total := extent{nodes: 1}
	for i, child := range node.Content {
		path := c.path
		if s, ok := stepTo(node, i); ok {
			c.path = append(c.path, s)
		}
		inner := c.node(child, depth+1)
		c.path = path
		if total.nodes += inner.nodes; total.nodes > maxNodes {
			c.refuse(child, "more than 6,000,000 values after alias expansion: use fewer aliases")
			total.nodes = maxNodes // prevent overflow
		}
		total.depth = max(total.depth, inner.depth)
	}
	total.depth++
	if node.Kind == yaml.MappingNode {
		c.keys(node)
	}
	if node.Anchor != "" {
		c.anchored[node] = total
	}
	return total
}

func (c *treeCheck) alias(node *yaml.Node, depth int) extent {
	inner, finished := c.anchored[node.Alias]
	if !finished && c.externalAnchors {
		inner, finished = c.node(node.Alias, depth), true
	}
	switch {
	case !finished:
		c.refuse(node, "the alias *"+node.Value+" is recursive: replace it with a value")
		return extent{1, 1}
	case depth+inner.depth > maxDepth+1:
		c.refuse(node, "nested too deeply")
	}
	return inner
}

// tag rejects custom tags.
func (c *treeCheck) tag(node *yaml.Node) {
	if node.Style&yaml.TaggedStyle == 0 {
		return
	}
	switch node.Tag {
	case nullTag, BoolTag, StringTag, IntegerTag, floatTag, timestampTag, sequenceTag, mappingTag:
	default:
		if last := len(c.path) - 1; last >= 0 && IsFileKey(Place{Step: &c.path[last]}) {
			c.errorf(node, `the value begins with "!", which starts a YAML tag: expected a file path`)
			return
		}
		c.errorf(node, "unknown tag %s: remove it", visible.Quote(node.Tag))
	}
}

var keyVariable = sync.OnceValue(func() *regexp.Regexp {
	return regexp.MustCompile(`\$\{[A-Za-z_]\w{0,127}(?::?[-?=+][\w./-]{0,64})?\}`)
})

// keys rejects duplicate keys, non-string keys and invalid merges, and warns about variables in keys.
func (c *treeCheck) keys(mapping *yaml.Node) {
	const few = 16 // up to this many keys, pairwise comparison is faster than a map
	var seen map[string]*yaml.Node
	if len(mapping.Content) > 2*few {
		seen = make(map[string]*yaml.Node, len(mapping.Content)/2)
	}
	for i := 0; i+1 < len(mapping.Content); i += 2 {
		written := mapping.Content[i]
		name := Resolve(written)
		if name == nil || name.Kind != yaml.ScalarNode {
			c.errorf(written, "non-string key: use \"key: value\", and quote text that begins with { or [")
			continue
		}
		if name.Tag == mergeTag {
			c.merge(mapping.Content[i+1])
		}
		if strings.Contains(name.Value, "${") && keyVariable().MatchString(name.Value) {
			c.problemf(true, written, "%s is literal text in a key, because variables are substituted only in values: "+
				"write the key in full", keyVariable().FindString(name.Value))
		}
		var first *yaml.Node
		if seen != nil {
			if first = seen[name.Value]; first == nil {
				seen[name.Value] = written
			}
		} else {
			first = sameKey(mapping.Content[:i], name.Value)
		}
		switch {
		case first != nil && name.Tag == mergeTag:
			c.errorf(written, `duplicate "<<", first on line %d: use a single key with a list, such as <<: [*a, *b]`, first.Line)
		case first != nil && oddKey(name.Value) != "": // the odd character is reported instead
		case first != nil:
			c.errorf(written, "duplicate key %s, first on line %d: keep only one%s",
				visible.Quote(name.Value), first.Line%sourceLines, c.newItemHint())
		}
	}
}

// newItemHint returns a hint that a "- " may be missing. Omitting it merges two list items into one mapping with
// duplicate keys.
func (c *treeCheck) newItemHint() string {
	last := len(c.path) - 1
	if last < 0 || c.path[last].index == noIndex {
		return ""
	}
	item := "item"
	if last > 0 {
		item = cmp.Or(map[string]string{"reverse_proxy": "route", "backends": "backend",
			"extensions": "extension"}[c.path[last-1].Key], item)
	}
	return ", or begin a new " + item + ` with "- "`
}

// sameKey returns the key node with the given name in a mapping's content, or nil if there is none.
func sameKey(content []*yaml.Node, name string) *yaml.Node {
	for i := 0; i < len(content); i += 2 {
		if Resolve(content[i]).Value == name {
			return content[i]
		}
	}
	return nil
}

// merge rejects a "<<" whose value is not a mapping or a list of mappings.
func (c *treeCheck) merge(node *yaml.Node) {
	sources := []*yaml.Node{node}
	if Resolve(node).Kind == yaml.SequenceNode {
		sources = Resolve(node).Content
	}
	for _, source := range sources {
		if Resolve(source).Kind != yaml.MappingNode {
			c.refuse(source, `"<<" merges only mappings: expected an alias of a mapping, such as *defaults`)
		}
	}
}
