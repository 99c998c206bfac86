package config

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"strconv"
	"strings"
	"testing"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/diff"
	"github.com/pyserve/pyserve/config/syntax"
)

// TestPiecewiseParseMatches parses the repository's configs both whole and with each route as a separate piece.
func TestPiecewiseParseMatches(t *testing.T) {
	inPieces := 0
	for _, document := range repositoryDocuments(t) {
		if new(syntax.Reader).ParseWithoutRoutes([]byte(document), 1) == nil {
			continue // it is parsed as a whole anyway
		}
		inPieces++
		files := memory(map[string][]byte{"users": []byte("ann:x\n")})
		for _, tolerate := range [][]Tolerance{nil, {AcceptedBefore}} {
			want, wantProblems := parseInPieces(0, []byte(document), files, today, tolerate...)
			got, problems := parseInPieces(1, []byte(document), files, today, tolerate...)
			if joined(problems) != joined(wantProblems) {
				t.Errorf("problems of\n%s\nin pieces:\n%s\nas a whole:\n%s", document, joined(problems), joined(wantProblems))
			}
			if changes := diff.Resources(want, got); (got == nil) != (want == nil) || changes != nil {
				t.Errorf("resources of\n%s\ndiffer:\n%s", document, changesText(changes))
			}
		}
	}
	if !reflect.ValueOf(noPolicies).IsZero() || !reflect.ValueOf(noConditions).IsZero() || !reflect.ValueOf(noExtras).IsZero() {
		t.Error("a document has changed the options, conditions or extras that all routes without any share")
	}
	if inPieces < 100 {
		t.Errorf("only %d documents were parsed in pieces", inPieces)
	}
}

// repositoryDocuments returns the strings in files and tests that may be configs. Configs with flow-style
// lists are also returned in block style.
func repositoryDocuments(t *testing.T) (all []string) {
	add := func(text string) {
		if !strings.Contains(text, "reverse_proxy") {
			return
		}
		all = append(all, text)
		var tree yaml.Node
		if yaml.Unmarshal([]byte(text), &tree) == nil {
			inLines(&tree)
			if written, err := yaml.Marshal(&tree); err == nil {
				all = append(all, string(written))
			}
		}
	}
	err := filepath.WalkDir("..", func(path string, _ fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		switch filepath.Ext(path) {
		case ".yaml", ".yml":
			text, err := os.ReadFile(path)
			add(string(text))
			return err
		case ".md":
			text, err := os.ReadFile(path)
			for i, part := range strings.Split(string(text), "```") {
				if _, code, _ := strings.Cut(part, "\n"); i%2 == 1 {
					add(code)
				}
			}
			return err
		}
		if !strings.HasSuffix(path, "_test.go") || filepath.Dir(path) != "." && !strings.HasPrefix(path, "../config/") {
			return nil
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		ast.Inspect(file, func(n ast.Node) bool {
			if text, ok := n.(*ast.BasicLit); ok && text.Kind == token.STRING {
				if value, err := strconv.Unquote(text.Value); err == nil {
					add(value)
				}
			}
			return true
		})
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}

// inLines converts mappings and lists to block style.
func inLines(node *yaml.Node) {
	node.Style &^= yaml.FlowStyle
	for _, child := range node.Content {
		inLines(child)
	}
}

func TestAliasProblemInPieceReportsAnchorLine(t *testing.T) {
	const document = "x-all: &all {host: a, port: eighty}\nserver:\n  reverse_proxy:\n    - {path: /a}\n    - {<<: *all, path: /b}\n"
	if new(syntax.Reader).ParseWithoutRoutes([]byte(document), 1) == nil {
		t.Fatal("the document was parsed as a whole")
	}
	_, want := parseInPieces(0, []byte(document), nil, today)
	if _, got := parseInPieces(1, []byte(document), nil, today); len(got) != 1 || got[0].Line != 1 || joined(got) != joined(want) {
		t.Errorf("got:\n%s\nwant:\n%s", joined(got), joined(want))
	}
}

func TestSyntaxErrorInPiecePrecedesRecursiveAlias(t *testing.T) {
	const document = "server:\n  reverse_proxy:\n    - &a {<<: *a}\n    - {path: *b}\n"
	_, want := parseInPieces(0, []byte(document), nil, today)
	if _, got := parseInPieces(1, []byte(document), nil, today); len(got) != 1 || joined(got) != joined(want) {
		t.Errorf("got:\n%s\nwant:\n%s", joined(got), joined(want))
	}
}
