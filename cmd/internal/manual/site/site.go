// Package site renders the manual as static HTML that works offline.
package site

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/yuin/goldmark"
	"github.com/yuin/goldmark/ast"
	"github.com/yuin/goldmark/extension"
	"github.com/yuin/goldmark/parser"
	"github.com/yuin/goldmark/text"
)

// contents is the table of contents. It becomes index.html and defines the navigation.
const contents = "docs/README.md"

// Write renders the manual of the repository at root into the directory out. It fails on broken links.
func Write(root, out string) error {
	s, err := read(root)
	if err != nil {
		return err
	}
	if err := s.resolveLinks(); err != nil {
		return err
	}
	return s.write(out)
}

// site holds the manual's pages and README.md, whose links are also checked.
type site struct {
	root     string
	markdown goldmark.Markdown
	pages    map[string]*page // keyed by slash-separated repository path
	unlisted []string         // pages missing from the contents; listed last in the navigation
}

type page struct {
	path, title string
	source      []byte
	document    ast.Node
	sections    []section
}

type section struct {
	anchor, title string
	level         int
}

// read parses README.md and all pages under docs.
func read(root string) (*site, error) {
	s := &site{
		root: root, pages: map[string]*page{},
		markdown: goldmark.New(goldmark.WithExtensions(extension.GFM), goldmark.WithParserOptions(parser.WithAutoHeadingID())),
	}
	err := filepath.WalkDir(filepath.Join(root, "docs"), func(file string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() || filepath.Ext(file) != ".md" {
			return err
		}
		name, err := filepath.Rel(root, file)
		if err != nil {
			return err
		}
		return s.readPage(filepath.ToSlash(name))
	})
	if err == nil {
		err = s.readPage("README.md")
	}
	if err == nil && s.pages[contents] == nil {
		err = fmt.Errorf("missing table of contents %s", contents)
	}
	return s, err
}

func (s *site) readPage(name string) error {
	source, err := os.ReadFile(filepath.Join(s.root, filepath.FromSlash(name)))
	if err != nil {
		return err
	}
	context := parser.NewContext(parser.WithIDs(anchors{}))
	p := &page{
		path: name, source: source, document: s.markdown.Parser().Parse(text.NewReader(source), parser.WithContext(context)),
	}
	for node := p.document.FirstChild(); node != nil; node = node.NextSibling() {
		heading, ok := node.(*ast.Heading)
		if !ok {
			continue
		}
		id, _ := heading.AttributeString("id")
		p.sections = append(p.sections, section{
			anchor: string(id.([]byte)), title: plainText(heading, source), level: heading.Level,
		})
	}
	if len(p.sections) == 0 || p.sections[0].level != 1 {
		return fmt.Errorf("%s does not begin with a title", name)
	}
	p.title = p.sections[0].title
	s.pages[name] = p
	return nil
}

func plainText(node ast.Node, source []byte) string {
	var out strings.Builder
	_ = ast.Walk(node, func(n ast.Node, entering bool) (ast.WalkStatus, error) { // the callback never fails
		if t, ok := n.(*ast.Text); ok && entering {
			out.Write(t.Segment.Value(source))
		}
		return ast.WalkContinue, nil
	})
	return out.String()
}

// resolveLinks rewrites links between pages to their HTML files, and other links to repository URLs. The
// error lists all broken links.
func (s *site) resolveLinks() error {
	var problems []error
	listed := map[string]bool{contents: true, "README.md": true}
	for _, name := range s.names() {
		p := s.pages[name]
		err := ast.Walk(p.document, func(n ast.Node, entering bool) (ast.WalkStatus, error) {
			link, ok := n.(*ast.Link)
			if !ok || !entering {
				return ast.WalkContinue, nil
			}
			target, resolved, err := s.resolve(p, string(link.Destination))
			if err != nil {
				problems = append(problems, fmt.Errorf("%s: %w", name, err))
			}
			if name == contents {
				listed[target] = true
			}
			link.Destination = []byte(resolved)
			return ast.WalkContinue, nil
		})
		problems = append(problems, err)
	}
	for _, name := range s.names() {
		if !listed[name] {
			s.unlisted = append(s.unlisted, name)
		}
	}
	return errors.Join(problems...)
}

func (s *site) names() []string {
	var names []string
	for name := range s.pages {
		names = append(names, name)
	}
	slices.Sort(names)
	return names
}

// repository is the base URL for files that are not rendered.
const repository = "https://github.com/pyserve/pyserve/blob/main/"

// resolve returns a link's target in the repository and its rewritten URL.
func (s *site) resolve(from *page, link string) (target, resolved string, err error) {
	if strings.Contains(link, "://") || strings.HasPrefix(link, "mailto:") {
		return "", link, nil
	}
	name, anchor, hasAnchor := strings.Cut(link, "#")
	target = from.path
	if name != "" {
		target = path.Join(path.Dir(from.path), name)
	}
	p := s.pages[target]
	if p == nil {
		if _, err := os.Stat(filepath.Join(s.root, filepath.FromSlash(target))); err != nil {
			return target, link, fmt.Errorf("broken link %s: no such file", link)
		}
		return target, repository + strings.TrimPrefix(path.Join(target), "/") + strings.TrimPrefix(link, name), nil
	}
	if hasAnchor && !slices.ContainsFunc(p.sections, func(s section) bool { return s.anchor == anchor }) {
		return target, link, fmt.Errorf("broken link %s: no such heading in %s", link, target)
	}
	if target == "README.md" {
		return target, repository + target + strings.TrimPrefix(link, name), nil
	}
	resolved = webPath(target)
	if relative, err := filepath.Rel(path.Dir(webPath(from.path)), resolved); err == nil {
		resolved = filepath.ToSlash(relative)
	}
	if hasAnchor {
		resolved += "#" + anchor
	}
	return target, resolved, nil
}

// webPath returns a page's HTML path: docs/monitoring/metrics.md becomes monitoring/metrics.html.
func webPath(name string) string {
	if name == contents {
		return "index.html"
	}
	return strings.TrimSuffix(strings.TrimPrefix(name, "docs/"), ".md") + ".html"
}
