package yamltext

import (
	"errors"
	"io"
	"strings"
	"testing"

	"gopkg.in/yaml.v3"
)

const routes = `# a document
server:
  port: 80
  reverse_proxy: # the list
    # its first item
    - {path: /a}

    - path: /b
# a comment
      host: |+
        - text

    -
      path: "c
        - still c"
ssl:
  enabled: true
`

// TestPiecesEqualTheWhole compares the trees from parsing a document whole and with each item as a piece.
func TestPiecesEqualTheWhole(t *testing.T) {
	comparePieces(t, routes)
	anchors := strings.NewReplacer("server:", "x-all: &all {host: a,\n  port: 1}\nserver:",
		"{path: /a}", "{<<: *all, path: &a /a}", "path: /b", "path: *a\n      <<: *all", "true", "&late true\nlate: *late")
	comparePieces(t, anchors.Replace(routes))
	comparePieces(t, strings.Replace(routes, "port: 80", "port: &p 80", 1))
	comparePieces(t, strings.NewReplacer("{path: /a}", "&first {path: /a}", "path: /b\n", "*first\n",
		"      host: |+\n        - text\n", "").Replace(routes))
}

func comparePieces(t *testing.T, routes string) {
	t.Helper()
	whole, problems := Parse([]byte(routes))
	pieces := ParseInPieces([]byte(routes), 1, "server", "reverse_proxy")
	if problems != nil || pieces == nil {
		t.Fatalf("not parsed: %v, %v", problems, pieces)
	}
	for count := 1; ; count++ {
		items, err := pieces.Next()
		if errors.Is(err, io.EOF) && count == 3 {
			break
		}
		if err != nil || len(items) != 1 {
			t.Fatalf("piece %d has %d items, %v", count, len(items), err)
		}
		pieces.List.Content = append(pieces.List.Content, items...)
	}
	compare(t, whole, pieces.Root)
}

func compare(t *testing.T, want, got *yaml.Node) {
	if want.Kind != got.Kind || want.Value != got.Value || want.Tag != got.Tag || want.Line != got.Line ||
		want.Column != got.Column || len(want.Content) != len(got.Content) {
		t.Fatalf("got %+v, want %+v", got, want)
	}
	if want.Kind == yaml.AliasNode {
		compare(t, want.Alias, got.Alias)
	}
	for i := range want.Content {
		compare(t, want.Content[i], got.Content[i])
	}
}

func TestNoSplitIfPiecesAreInterdependent(t *testing.T) {
	for name, document := range map[string]string{
		"many anchors before the list": strings.Replace(routes, "port: 80", "port: &p 80"+strings.Repeat(" ", maxHead), 1),
		"an unknown alias after it":    strings.Replace(routes, "true", "*p", 1),
		"a tag":                        strings.Replace(routes, "port: 80", "port: !!str 80", 1),
		"a quote around the list":      "server:\n  a: 'b\n  reverse_proxy:\n    - a: 1\n    - b: 2\n'\n",
		"a text with the list":         "server:\n  a: |\n    reverse_proxy:\n    - a: 1\n    - b: 2\n",
		"a quote from its first item":  strings.Replace(routes, "{path: /a}", `"a`, 1) + "a: \"\n",
		"a list of another section":    strings.Replace(routes, "server:", "http:", 1),
		"an item that is no item":      strings.Replace(routes, "    -\n", "    \n    a: 1\n", 1),
		"a key without a colon":        strings.Replace(routes, "{path: /a}", "? path", 1),
		"a placeholder":                strings.Replace(routes, "/b", "{{ b }}", 1),
		"an anchor in a later item":    strings.Replace(routes, "path: /b", "path: &b /b", 1),
		"a second anchor of this name": strings.NewReplacer("port: 80", "port: &p 80", "path: /b", "path: &p /b",
			"true", "*p").Replace(routes),
		"one item": "server:\n  reverse_proxy:\n    - path: /a\n",
	} {
		if ParseInPieces([]byte(document), 1, "server", "reverse_proxy") != nil {
			t.Errorf("%s: parsed in pieces", name)
		}
	}
	for name, item := range map[string]string{"an unknown alias": "*a", "an error": "{", "a quote": "'"} {
		pieces := ParseInPieces([]byte(strings.Replace(routes, "path: /b", "path: "+item, 1)), 1, "server", "reverse_proxy")
		if _, err := pieces.Next(); !errors.Is(err, ErrWhole) {
			t.Errorf("%s in an item: %v", name, err)
		}
	}
}
