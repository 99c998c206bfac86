package site

import (
	"bytes"
	_ "embed"
	"html/template"
	"os"
	"path"
	"path/filepath"
	"strings"

	"github.com/yuin/goldmark/ast"
)

//go:embed page.html
var pageHTML string

//go:embed style.css
var style []byte

//go:embed search.js
var search []byte

var pageTemplate = template.Must(template.New("page").Parse(pageHTML))

// navigation is a group of links under one heading of the contents.
type navigation struct {
	Title string
	Links []navigationLink
}

type navigationLink struct {
	Title, Address string
	Current        bool
	Sections       []navigationLink // set only for the current page
}

func (s *site) write(out string) error {
	if err := os.MkdirAll(out, 0o755); err != nil {
		return err
	}
	index, err := s.searchIndex()
	if err != nil {
		return err
	}
	for name, content := range map[string][]byte{"style.css": style, "search.js": append(index, search...)} {
		if err := os.WriteFile(filepath.Join(out, name), content, 0o644); err != nil {
			return err
		}
	}
	for _, p := range s.pages {
		if p.path == "README.md" {
			continue
		}
		if err := s.writePage(p, filepath.Join(out, filepath.FromSlash(webPath(p.path)))); err != nil {
			return err
		}
	}
	return nil
}

func (s *site) writePage(p *page, file string) error {
	var body, out bytes.Buffer
	if err := s.markdown.Renderer().Render(&body, p.source, p.document); err != nil {
		return err
	}
	top := strings.Repeat("../", strings.Count(webPath(p.path), "/"))
	err := pageTemplate.Execute(&out, map[string]any{
		"Title": p.title, "Top": top, "Navigation": s.navigation(p, top), "Body": template.HTML(body.String()), // trusted input
	})
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
		return err
	}
	return os.WriteFile(file, out.Bytes(), 0o644)
}

// navigation returns the navigation for the current page. top is the relative path to the site root.
func (s *site) navigation(current *page, top string) (groups []navigation) {
	index := s.pages[contents]
	for node := index.document.FirstChild(); node != nil; node = node.NextSibling() {
		if heading, ok := node.(*ast.Heading); ok {
			if heading.Level == 2 {
				groups = append(groups, navigation{Title: plainText(heading, index.source)})
			}
			continue
		}
		if len(groups) == 0 {
			continue
		}
		group := &groups[len(groups)-1]
		_ = ast.Walk(node, func(n ast.Node, entering bool) (ast.WalkStatus, error) { // the callback never fails
			link, ok := n.(*ast.Link)
			if ok && entering && !strings.Contains(string(link.Destination), "://") {
				group.Links = append(group.Links, s.navigationLink(string(link.Destination),
					plainText(link, index.source), current, top))
			}
			return ast.WalkContinue, nil
		})
	}
	if len(s.unlisted) > 0 {
		more := navigation{Title: "More"}
		for _, name := range s.unlisted {
			more.Links = append(more.Links, s.navigationLink(webPath(name), s.pages[name].title, current, top))
		}
		groups = append(groups, more)
	}
	return groups
}

func (s *site) navigationLink(address, title string, current *page, top string) navigationLink {
	link := navigationLink{Title: title, Address: top + address, Current: address == webPath(current.path)}
	for _, section := range current.sections {
		if link.Current && section.level == 2 {
			link.Sections = append(link.Sections, navigationLink{
				Title: section.title, Address: path.Base(address) + "#" + section.anchor,
			})
		}
	}
	return link
}
