package source

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/syntax"
	"github.com/pyserve/pyserve/config/syntax/yamltext"
)

// Config limits. MaxBytes applies both to the total size of the files and to the joined config.
const (
	MaxFiles = 1000
	MaxBytes = yamltext.MaxBytes
)

// file is one file of a config.
type file struct {
	name string // as shown in messages
	dir  string
	data []byte
	// offset is added to the line numbers in tree, which makes them unique among all files.
	offset int
	tree   *yaml.Node // nil if the file is empty or invalid
}

// loader holds the state of one [Load] call.
type loader struct {
	config    *Config
	options   Options
	variables variables
	files     fileList        // in merge order
	loaded    map[string]bool // keyed by identity
	including []string        // include stack, as identities
	bytes     int
	errors    int
	full      bool // a limit was exceeded
}

func newLoader(c *Config, o Options) *loader {
	return &loader{config: c, options: o, loaded: map[string]bool{}, variables: newVariables(c.getenv, o.Trust)}
}

// identity returns a key that is the same for all paths to a file.
func identity(path string) string {
	if real, err := realPath(path); err == nil {
		return real
	}
	return path // for example a pipe
}

func (l *loader) load(paths []string) error {
	roots, err := l.roots(paths)
	if err != nil {
		return err
	}
	for _, path := range roots {
		if l.loaded[identity(path)] || l.full {
			continue
		}
		f, err := l.read(path)
		if err != nil {
			return err
		}
		if len(roots) == 1 && isSelfContained(f.data) {
			l.config.Data, l.config.origins = append([]byte{}, f.data...), &origins{single: f.name}
			l.warnUndeclared()
			return nil
		}
		l.add(f, identity(path))
	}
	l.warnUndeclared()
	if l.errors == 0 {
		l.join()
	}
	return nil
}

// roots expands directories to their files, and sets the base directory for relative paths.
func (l *loader) roots(paths []string) (roots []string, err error) {
	for i, path := range paths {
		dir, found := filepath.Dir(path), []string{path}
		if isDir(path) && !l.isStdin(path) {
			dir = path
			if found, err = l.config.disk.configsIn(path); err != nil {
				return nil, err
			}
			if found = slices.DeleteFunc(found, l.isVarFile); len(found) == 0 {
				return nil, fmt.Errorf("%s contains no *.yaml or *.yml files", path)
			}
		}
		if i == 0 {
			l.config.dir = dir
		}
		for _, path := range found {
			if len(roots) > MaxFiles || !slices.Contains(roots, path) {
				roots = append(roots, path)
			}
		}
	}
	return roots, nil
}

func (l *loader) isStdin(path string) bool { return path == Stdin && l.options.Stdin != nil }

func (l *loader) isVarFile(path string) bool {
	return slices.ContainsFunc(l.options.VarFiles, func(other string) bool { return identity(other) == identity(path) })
}

// read returns a file's content, up to one byte past the size limit so that an oversized file is detected.
func (l *loader) read(path string) (f *file, err error) {
	f = &file{name: path, dir: filepath.Dir(path)}
	if l.isStdin(path) {
		f.name = "standard input"
		f.data, err = io.ReadAll(io.LimitReader(l.options.Stdin, MaxBytes+1))
		l.config.Sites.AddConfig(f.data)
	} else {
		f.data, err = l.config.disk.read(path, MaxBytes+1)
	}
	f.data = config.Text(f.data)
	return f, err
}

// mayUseLoader matches every config that has an include or variables key. It is a pre-check that avoids parsing
// other configs twice.
var mayUseLoader = regexp.MustCompile(`(?:include|variables)["']?\s*:`)

// isSelfContained reports whether a file can be passed to the parser unchanged. It returns true for invalid
// YAML, because the parser reports the syntax error.
func isSelfContained(data []byte) bool {
	if !mayUseLoader.Match(data) {
		return true
	}
	tree, _ := config.Tree(data)
	return tree == nil || !syntax.Value{Node: tree}.Has("include") && !syntax.Value{Node: tree}.Has("variables")
}

// blank matches a file that contains only comments.
var blank = regexp.MustCompile(`\A\x{FEFF}?(?:\s|#[^\r\n]*[\r\n]|---|\.\.\.)*(?:#[^\r\n]*)?\z`)

// add parses a file and loads the files that it includes.
func (l *loader) add(f *file, id string) {
	l.loaded[id] = true
	f.offset = l.bytes + len(l.files) // a file has at most one line more than it has bytes
	l.files = append(l.files, f)
	switch l.bytes += len(f.data); {
	case len(l.files) > MaxFiles:
		l.exceeded(f.offset+1, "too many config files (limit %d)", MaxFiles)
	case l.bytes > MaxBytes:
		l.exceeded(f.offset+1, "config files exceed %d MiB in total", MaxBytes>>20)
	}
	if l.full {
		return
	}
	var tree *yaml.Node
	var problems config.Problems
	if !blank.Match(f.data) {
		tree, problems = config.Tree(f.data)
	}
	if len(problems) == 0 && (tree == nil || hasNoValues(tree)) {
		l.warnf(f.offset+1, "", "the file is empty, so any routes that it had are removed: restore its content, or delete it")
	}
	for _, p := range problems {
		l.report(Problem{f.name, p})
	}
	if tree == nil {
		return
	}
	addOffset(tree, f.offset)
	f.tree, f.data = tree, nil
	if v, ok := child(tree, "variables"); ok {
		l.declare(v)
	}
	if v, ok := child(tree, "include"); ok {
		l.including = append(l.including, id)
		l.includeAll(f, v)
		l.including = l.including[:len(l.including)-1]
	}
}

// hasNoValues reports whether a tree has only keys, like a file that was truncated after "reverse_proxy:". An empty
// list is a value.
func hasNoValues(node *yaml.Node) bool {
	if node.Kind != yaml.MappingNode {
		return syntax.IsNull(node)
	}
	for name, inner := range syntax.Pairs(node) {
		if name.Value == "variables" || !hasNoValues(inner) { // a null variable is a required one
			return false
		}
	}
	return true
}

func addOffset(node *yaml.Node, offset int) {
	node.Line += offset
	for _, inner := range node.Content {
		addOffset(inner, offset)
	}
}

func child(mapping *yaml.Node, key string) (*yaml.Node, bool) {
	for name, node := range syntax.Pairs(mapping) {
		if name.Value == key {
			return syntax.Resolve(node), true
		}
	}
	return nil, false
}

// includeAll loads the files of an include key, which is a list or a single path.
func (l *loader) includeAll(from *file, list *yaml.Node) {
	items := list.Content
	if list.Kind != yaml.SequenceNode {
		items = []*yaml.Node{list}
	}
	for _, item := range items {
		switch item = syntax.Resolve(item); {
		case l.full, syntax.IsNull(item):
		case item.Kind != yaml.ScalarNode || item.Value == "":
			l.errorf(item.Line, "include", "must be a list of paths, such as [routes/*.yaml]")
		default:
			if pattern, ok := l.substitute(syntax.Value{}.Child("include", item)); ok {
				l.include(from, pattern, item.Line)
			}
		}
	}
}

// include loads the files matched by one include item.
func (l *loader) include(from *file, pattern string, line int) {
	paths, isListing, err := l.match(from.dir, pattern)
	switch {
	case err != nil:
		l.errorf(line, "include", "cannot read %q: %v", pattern, reason(err))
	case len(paths) == 0:
		l.warnf(line, "include", "no file matches %q", pattern)
	}
	for _, path := range paths {
		id := identity(path)
		switch at := slices.Index(l.including, id); {
		case l.full:
			return
		case isListing && (at == len(l.including)-1 || l.isVarFile(path)): // *.yaml matches the including file too
		case at >= 0:
			l.errorf(line, "include", "include cycle: %s includes %s, which is already being included", from.name, path)
		case !l.loaded[id]:
			if f, err := l.readIncluded(path); err != nil {
				l.errorf(line, "include", "cannot read %s: %v", path, reason(err))
			} else {
				l.add(f, id)
			}
		}
	}
}

// match returns the files matched by an include item, and whether the item is a directory or has a wildcard.
func (l *loader) match(dir, pattern string) (paths []string, isListing bool, err error) {
	if hasWildcard(pattern) {
		paths, err = l.config.disk.glob(dir, pattern)
		return paths, true, err
	}
	path := pattern
	if !filepath.IsAbs(path) {
		path = filepath.Join(dir, path)
	}
	if isDir(path) {
		paths, err = l.config.disk.configsIn(path)
		return paths, true, err
	}
	if path == Stdin {
		path = "." + string(filepath.Separator) + path
	}
	return []string{path}, false, nil
}

// readIncluded is like read, but rejects devices and pipes, which could block forever.
func (l *loader) readIncluded(path string) (*file, error) {
	if err := l.config.disk.check(path); err != nil {
		return nil, err
	}
	if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() {
		return nil, errors.New("not a regular file")
	}
	return l.read(path)
}
