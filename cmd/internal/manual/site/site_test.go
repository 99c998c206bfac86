package site

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// writeManual writes files to a new repository and returns its directory.
func writeManual(t *testing.T, files map[string]string) string {
	t.Helper()
	root := t.TempDir()
	for name, text := range files {
		file := filepath.Join(root, name)
		if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return root
}

func TestLinks(t *testing.T) {
	root, out := writeManual(t, map[string]string{
		"README.md":      "# Tool\n\n[a](docs/a.md#what-is-it)",
		"LICENSE":        "",
		"docs/README.md": "# Manual\n\n## Start\n\n- [A](a.md)",
		"docs/a.md": "# A\n\n## What is `it`?\n\n## What is it\n\n[1](#what-is-it-1) [2](sub/b.md#b) " +
			"[3](../LICENSE) [4](README.md)",
		"docs/sub/b.md":    "# B\n\n[1](../a.md#what-is-it)",
		"docs/sub/b2.json": "{}",
	}), t.TempDir()
	if err := Write(root, out); err != nil {
		t.Fatal(err)
	}
	for name, links := range map[string][]string{
		"index.html": {`"a.html"`, `<h2>More</h2>`, `"sub/b.html"`}, // not listed in the contents
		"a.html": {
			`"a.html#what-is-it-1"`, `"sub/b.html#b"`, `"` + repository + `LICENSE"`, `"index.html"`, `aria-current="page">A<`,
		},
		"sub/b.html": {`"../a.html#what-is-it"`, `"../style.css"`, `"../sub/b.html"`},
	} {
		page, err := os.ReadFile(filepath.Join(out, name))
		if err != nil {
			t.Fatal(err)
		}
		for _, link := range links {
			if !strings.Contains(string(page), link) {
				t.Errorf("%s has no %s:\n%s", name, link, page)
			}
		}
	}
}

func TestBrokenLinks(t *testing.T) {
	root := writeManual(t, map[string]string{
		"README.md":      "# Tool\n\n[a](docs/none.md)",
		"docs/README.md": "# Manual\n\n## Start\n\n[A](a.md)",
		"docs/a.md":      "# A\n\n[1](#nothing) [2](b.md#c)",
		"docs/b.md":      "# B",
	})
	err := Write(root, t.TempDir())
	if err == nil {
		t.Fatal("a manual with broken links was accepted")
	}
	want := `README.md: broken link docs/none.md: no such file
docs/a.md: broken link #nothing: no such heading in docs/a.md
docs/a.md: broken link b.md#c: no such heading in docs/b.md`
	if err.Error() != want {
		t.Errorf("got\n%v\nwant\n%s", err, want)
	}
}
