//go:build ignore

// This program writes an overlay for "go test -overlay" that calls jitter.Point wherever goroutines interact. The
// calls are inserted within lines, so failures keep their line numbers. See "make stress".

package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"hash/crc32"
	"io/fs"
	"log"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

var roots = []string{"cluster", "cmd/internal/ctl", "cmd/internal/daemon", "cmd/pyserve", "cmd/pyservectl", "control", "node"}

// interactions lists the functions through which one goroutine affects or observes another.
var interactions = strings.Fields(`Add Broadcast Close CloseWrite CompareAndSwap Done Err Flush Info Load Lock Read RLock
	Signal Stop Store Swap Warn Write cancel close`)

func main() {
	out := flag.String("out", "bin/jitter", "directory for overlay.json and the changed files")
	flag.Parse()
	if err := writeOverlay(*out); err != nil {
		log.Fatal(err)
	}
}

func writeOverlay(out string) error {
	out, err := filepath.Abs(out)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(out, 0o755); err != nil {
		return err
	}
	replace := map[string]string{}
	for _, root := range roots {
		err := filepath.WalkDir(root, func(path string, _ fs.DirEntry, err error) error {
			if err != nil || filepath.Ext(path) != ".go" {
				return err
			}
			source, err := instrument(path)
			if err != nil || source == nil {
				return err
			}
			abs, err := filepath.Abs(path)
			if err != nil {
				return err
			}
			replace[abs] = filepath.Join(out, strings.ReplaceAll(path, "/", "-")+".txt") // not .go, or ./... would match
			return os.WriteFile(replace[abs], source, 0o644)
		})
		if err != nil {
			return err
		}
	}
	overlay, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(out, "overlay.json"), overlay, 0o644)
}

// instrument returns the file's source with jitter calls inserted, or nil if the file needs no instrumentation.
func instrument(path string) ([]byte, error) {
	source, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	files := token.NewFileSet()
	file, err := parser.ParseFile(files, path, source, parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}
	inserts := map[token.Pos]string{}
	point := func(pos token.Pos) string {
		return fmt.Sprintf("_jitter.Point(%d)", uint16(crc32.ChecksumIEEE(fmt.Append(nil, path, pos))))
	}
	visit := func(list []ast.Stmt) {
		for _, s := range list {
			switch s.(type) {
			case *ast.CaseClause, *ast.CommClause:
			case *ast.GoStmt:
				inserts[s.End()] += "; " + point(s.Pos())
			case *ast.DeferStmt:
				if interacts(s) {
					inserts[s.End()] += "; defer " + point(s.Pos())
				}
			default:
				if interacts(s) {
					inserts[s.Pos()] += point(s.Pos()) + "; "
				}
			}
		}
	}
	ast.Inspect(file, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.FuncDecl:
			if strings.HasSuffix(path, "_test.go") && strings.HasPrefix(n.Name.Name, "Test") {
				inserts[n.Body.Lbrace+1] += "_jitter.Reset(); "
			}
		case *ast.BlockStmt:
			visit(n.List)
		case *ast.CaseClause:
			visit(n.Body)
		case *ast.CommClause:
			visit(n.Body)
		}
		return true
	})
	if len(inserts) == 0 {
		return nil, nil
	}
	inserts[file.Name.End()] = `; import _jitter "github.com/pyserve/pyserve/e2e/jitter"`
	for _, pos := range slices.Backward(slices.Sorted(maps.Keys(inserts))) {
		source = slices.Insert(source, files.Position(pos).Offset, []byte(inserts[pos])...)
	}
	return source, nil
}

// interacts reports whether s, excluding nested blocks, uses a channel or calls a function in interactions.
func interacts(s ast.Stmt) (found bool) {
	ast.Inspect(s, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.BlockStmt:
			return false
		case *ast.SendStmt, *ast.SelectStmt:
			found = true
		case *ast.UnaryExpr:
			found = found || n.Op == token.ARROW
		case *ast.CallExpr:
			name, _ := n.Fun.(*ast.Ident)
			if selector, ok := n.Fun.(*ast.SelectorExpr); ok {
				name = selector.Sel
			}
			found = found || name != nil && slices.Contains(interactions, name.Name)
		}
		return !found
	})
	return found
}
