package source

import (
	"path/filepath"
	"regexp"
	"strings"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/syntax"
)

const tooLarge = "the config exceeds %d MiB after expanding variables and aliases"

// joiner merges the trees of all files.
type joiner struct {
	*loader
	size int // the approximate size of the document so far
	// substituted holds the scalars of the current file that had variables or escapes.
	substituted map[*yaml.Node]bool
	routes      map[string]int        // the line of each route's first entry, by match key
	keys        map[string]*yaml.Node // the values of the joined mappings, by path
	indexes     map[string][]int      // see origins
}

// join merges the loaded files into a single YAML document, unless there are errors.
func (l *loader) join() {
	l.resolveAll()
	j := &joiner{loader: l, routes: map[string]int{}, keys: map[string]*yaml.Node{}, indexes: map[string][]int{}}
	root := &yaml.Node{Kind: yaml.MappingNode, Line: 1}
	for _, f := range l.files {
		if f.tree == nil || l.full {
			continue
		}
		j.substituted = map[*yaml.Node]bool{}
		before := l.errors
		tree := j.expand(syntax.Value{Node: f.tree})
		if f.tree = nil; l.errors == before {
			j.adapt(f, tree)
			j.merge(root, tree, "")
		}
	}
	if l.errors > 0 {
		return
	}
	data, lines := write(root)
	if len(data) > MaxBytes {
		l.exceeded(1, tooLarge, MaxBytes>>20)
		return
	}
	l.config.Data, l.config.origins = data, &origins{files: l.files, lines: lines, indexes: j.indexes}
}

func keyPath(parent, key string) string {
	if parent == "" {
		return key
	}
	return parent + "." + key
}

// expand returns a copy of node without aliases, merge keys and variables. Anchors are local to their file.
func (j *joiner) expand(v syntax.Value) *yaml.Node {
	node := v.Node
	out := &yaml.Node{Kind: node.Kind, Style: node.Style, Tag: node.Tag, Value: node.Value, Line: node.Line}
	switch {
	case j.full:
	case node.Kind == yaml.MappingNode:
		for name, value := range v.Entries() {
			if v.Step == nil && (name.Value == "include" || name.Value == "variables" || strings.HasPrefix(name.Value, "x-")) {
				continue
			}
			j.size += len(name.Value)
			out.Content = append(out.Content, name, j.expand(value))
		}
	case node.Kind == yaml.SequenceNode:
		for _, item := range v.Items() {
			out.Content = append(out.Content, j.expand(item))
		}
	default:
		if text, ok := j.substitute(v); ok && text != node.Value {
			setValue(out, text)
			j.substituted[out] = true
		}
	}
	if j.size += len(out.Value) + len(", "); j.size > MaxBytes {
		j.exceeded(node.Line, tooLarge, MaxBytes>>20)
	}
	return out
}

var typedValue = regexp.MustCompile(`^(?i:true|false|yes|no|on|off|-?[0-9]+(?:\.[0-9]+)?)$`)

// setValue sets a scalar to the result of a substitution. Numbers and booleans are typed as if unquoted;
// anything else is a string.
func setValue(node *yaml.Node, text string) {
	node.Value, node.Tag, node.Style = text, syntax.StringTag, yaml.SingleQuotedStyle
	if typedValue.MatchString(text) {
		node.Tag, node.Style = "", 0
		node.Tag = node.ShortTag()
	}
}

// literalReference matches the start of a ${NAME} that remains after substitution.
var literalReference = regexp.MustCompile(`\$\{([A-Z])`)

// adapt prepares one file's YAML tree for merging: it rebases relative paths, escapes literal ${NAME} references
// in templates, quotes substituted booleans where text is expected, and rejects routes that another file also
// defines.
func (j *joiner) adapt(f *file, tree *yaml.Node) {
	dir := j.relativeDir(f)
	if len(j.files) == 1 && len(j.substituted) == 0 {
		return
	}
	paths, templates := map[*yaml.Node]bool{}, map[*yaml.Node]bool{} // the parser may read a value twice
	config.Inspect(tree, func(v syntax.Value, as syntax.Reading) {
		switch {
		case as == syntax.AsPath:
			paths[v.Node] = true
		case as == syntax.AsTemplate && j.substituted[v.Node]:
			templates[v.Node] = true
		case as == syntax.AsText && j.substituted[v.Node] && v.Node.Tag == syntax.BoolTag:
			v.Node.Tag, v.Node.Style = syntax.StringTag, yaml.SingleQuotedStyle
		}
	}, func(v syntax.Value, key string) {
		first, known := j.routes[key]
		if !known {
			j.routes[key] = v.Node.Line
		} else if other, _ := j.files.find(first); other != f {
			j.errorf(v.Node.Line, v.Step.String(), "the route %s is also defined at %s: keep it in one file", key,
				j.files.position(first))
		}
	})
	for node := range templates {
		node.Value = literalReference.ReplaceAllString(node.Value, "$${{$1")
	}
	for node := range paths {
		if dir != "." && node.Value != "" && !filepath.IsAbs(node.Value) {
			node.Value = filepath.ToSlash(filepath.Join(dir, node.Value))
			node.Tag, node.Style = syntax.StringTag, yaml.SingleQuotedStyle
		}
	}
}

// relativeDir returns a file's directory relative to the config's base directory. A relative name is the same in
// every checkout, which lets control nodes find their stored copy of a file.
func (j *joiner) relativeDir(f *file) string {
	base, errBase := filepath.Abs(j.config.dir)
	dir, errDir := filepath.Abs(f.dir)
	if errBase != nil || errDir != nil {
		j.errorf(f.offset+1, "", "cannot determine the working directory")
		return "."
	}
	if relative, err := filepath.Rel(base, dir); err == nil {
		return relative
	}
	return dir // on another volume
}

// merge adds the keys of the mapping from to into. Mappings are merged and lists are concatenated.
func (j *joiner) merge(into, from *yaml.Node, parent string) {
	for name, node := range syntax.Pairs(from) {
		path := keyPath(parent, name.Value)
		if j.size += len(parent); j.size > MaxBytes {
			j.exceeded(name.Line, tooLarge, MaxBytes>>20)
			return
		}
		have := j.keys[path]
		if have == nil {
			have = &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!null", Line: name.Line}
			j.keys[path] = have
			into.Content = append(into.Content, name, have)
		}
		switch isNew := syntax.IsNull(have); {
		case syntax.IsNull(node):
		case path == "team" && !isNew && node.Kind == yaml.ScalarNode && node.Value == have.Value: // each file may name its owner
		case !isNew && (have.Kind != node.Kind || node.Kind == yaml.ScalarNode):
			j.errorf(name.Line, path, "is also set at %s: keep only one", j.files.position(have.Line))
		case node.Kind == yaml.ScalarNode:
			*have = *node
			have.Line = name.Line
		default:
			if isNew {
				*have = yaml.Node{Kind: node.Kind, Style: node.Style, Line: name.Line}
			}
			if node.Kind == yaml.MappingNode {
				j.merge(have, node, path)
				continue
			}
			have.Content = append(have.Content, node.Content...)
			for i := range node.Content {
				j.indexes[path] = append(j.indexes[path], i)
			}
		}
	}
}
