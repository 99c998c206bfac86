package docstest

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv"
)

var (
	codeSpan    = regexp.MustCompile("`[^`\n]*`")
	link        = regexp.MustCompile(`\]\(([^):\s]+)\)`) // relative links only
	heading     = regexp.MustCompile(`(?m)^#+ (.*)$`)
	punctuation = regexp.MustCompile(`[^\pL\pN_ -]`)
)

func (p Page) links() (targets []string) {
	prose := codeSpan.ReplaceAllString(fence.ReplaceAllString(p.Text, ""), "")
	for _, m := range link.FindAllStringSubmatch(prose, -1) {
		targets = append(targets, m[1])
	}
	return targets
}

// anchors returns the page's heading anchors as GitHub generates them.
func (p Page) anchors() (anchors []string) {
	seen := map[string]int{}
	for _, m := range heading.FindAllStringSubmatch(fence.ReplaceAllString(p.Text, ""), -1) {
		anchor := strings.ReplaceAll(punctuation.ReplaceAllString(strings.ToLower(m[1]), ""), " ", "-")
		if seen[anchor]++; seen[anchor] > 1 {
			anchor = fmt.Sprintf("%s-%d", anchor, seen[anchor]-1)
		}
		anchors = append(anchors, anchor)
	}
	return anchors
}

// TestLinks checks the relative links in all Markdown files of the repository.
func TestLinks(t *testing.T) {
	for _, page := range pagesIn(t, testenv.ModuleRoot(t)) {
		for _, target := range page.links() {
			name, anchor, _ := strings.Cut(target, "#")
			path := page.Path
			if name != "" {
				path = filepath.Join(filepath.Dir(page.Path), name)
			}
			if _, err := os.Stat(path); err != nil {
				t.Errorf("%s: broken link %s: no such file", page.Path, target)
			} else if anchor != "" && !slices.Contains(Read(t, path).anchors(), anchor) {
				t.Errorf("%s: broken link %s: no such heading", page.Path, target)
			} else if filepath.Ext(path) == ".md" && Read(t, path).moved() {
				t.Errorf("%s: link %s: the page has moved", page.Path, target)
			}
		}
	}
}

func TestEveryPageIsInTheContents(t *testing.T) {
	docs := filepath.Join(testenv.ModuleRoot(t), "docs")
	listed := append(Read(t, filepath.Join(docs, "README.md")).links(), "README.md")
	for _, page := range pagesIn(t, docs) {
		name := filepath.ToSlash(strings.TrimPrefix(page.Path, docs+string(filepath.Separator)))
		if !slices.Contains(listed, name) && !page.moved() {
			t.Errorf("docs/README.md does not list %s", name)
		}
	}
}

func TestBlocks(t *testing.T) {
	page := Page{Text: "```sh\nls\n```\n\n1. Step\n\n   ```yaml\n   a:\n     b: 1\n   ```\n"}
	want := []Block{{"sh", "ls\n"}, {"yaml", "a:\n  b: 1\n"}}
	if got := page.Blocks(); !slices.Equal(got, want) {
		t.Errorf("Blocks() = %q, want %q", got, want)
	}
}
