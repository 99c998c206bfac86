// Package pyserve_test checks rules that span packages, such as the direction of imports.
package pyserve_test

import (
	"bytes"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
)

const module = "github.com/pyserve/pyserve/"

// importRules lists, by folder, the folders that its packages must not import. Tests are exempt.
var importRules = []struct {
	folder, forbidden, reason string
}{
	{"proto", "config cluster node control cmd", "it holds only the protocols"},
	{"config", "cluster node control cmd", "a config is validated offline"},
	{"cluster", "node control cmd", "gossip only carries hints"},
	{"node", "control cluster/gossip cluster/state cmd", "a node serves without control nodes and gossip"},
	{"control", "node cluster/gossip cluster/state cmd", "a control node works without gossip"},
	{"node/wire", "node/downstream node/proxy node/filter node/source node/upstream node/agent", "formats have no policy"},
	{"node/telemetry", "node/downstream node/filter node/source node/upstream node/agent", "it only receives data"},
	{"node/upstream", "node/downstream node/proxy node/filter node/source node/agent", "pools do not know their callers"},
	{"node/filter", "node/downstream node/agent", "filters work for every front end"},
	{"node/source", "node/downstream node/upstream node/agent", "a source responds without a backend"},
	{"node/proxy", "node/agent", "a request never waits for a control node"},
}

// modelUsers are the data plane and the packages that it imports. Of config/, they may import only modelPackages, which
// do not depend on the YAML parser. Test support is exempt.
const (
	modelPackages = "config/model config/bundle config/credentials config/datafile config/endpointlist config/ipset " +
		"config/diff config/opens config/site config/visible"
	modelUsers = "node " + modelPackages
)

// libraryUsers confines a library to the folders that wrap it.
var libraryUsers = map[string]string{
	"github.com/hashicorp/memberlist": "cluster/gossip cluster/gossiptest",
	"github.com/hashicorp/raft":       "control/store",
	"gopkg.in/yaml.v3":                "config control/identity control/discovery/kubernetes control/gateway/translate cmd",
	"github.com/spf13/cobra":          "cmd control/gateway/cmd",
}

func TestImports(t *testing.T) {
	for pkg, imports := range importsOf(t) {
		for _, path := range imports {
			for library, users := range libraryUsers {
				if within(path, library) && !within(pkg, users) {
					t.Errorf("%s imports %s, want that only in %s", pkg, path, users)
				}
			}
			if within(pkg, modelUsers) && within(path, "gopkg.in/yaml.v3") {
				t.Errorf("%s must not import %s: the data plane does not parse YAML", pkg, path)
			}
			imported, ours := strings.CutPrefix(path, module)
			if !ours {
				continue
			}
			if isTestSupport(imported) && !isTestSupport(pkg) {
				t.Errorf("%s imports %s, which is only for tests", pkg, imported)
			}
			if within(pkg, modelUsers) && !isTestSupport(pkg) && within(imported, "config") && !within(imported, modelPackages) {
				t.Errorf("%s must not import %s: the data plane uses config/model, not the parser", pkg, imported)
			}
			for _, rule := range importRules {
				if within(pkg, rule.folder) && !within(pkg, "cluster/testenv") && within(imported, rule.forbidden) {
					t.Errorf("%s must not import %s: %s", pkg, imported, rule.reason)
				}
			}
		}
	}
}

// within reports whether pkg is in one of the space-separated folders.
func within(pkg, folders string) bool {
	return slices.ContainsFunc(strings.Fields(folders), func(folder string) bool {
		return pkg == folder || strings.HasPrefix(pkg, folder+"/")
	})
}

func isTestSupport(pkg string) bool {
	return within(pkg, "e2e cluster/testenv control/gateway/lab") || strings.HasSuffix(pkg, "test")
}

// importsOf returns the non-test imports of each package.
func importsOf(t *testing.T) map[string][]string {
	imports := map[string][]string{}
	eachGoFile(t, func(path string) {
		if strings.HasSuffix(path, "_test.go") {
			return
		}
		f, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.ImportsOnly)
		if err != nil {
			t.Fatal(err)
		}
		pkg := filepath.ToSlash(filepath.Dir(path))
		imports[pkg] = append(imports[pkg], []string{}...)
		for _, spec := range f.Imports {
			name, err := strconv.Unquote(spec.Path.Value)
			if err != nil {
				t.Fatal(err)
			}
			imports[pkg] = append(imports[pkg], name)
		}
	})
	return imports
}

// TestConnectionsIgnoreProxyVariables checks the parts' connections to each other. gRPC uses the proxy of HTTPS_PROXY by
// default, and a company's proxy does not reach a cluster's private addresses.
func TestConnectionsIgnoreProxyVariables(t *testing.T) {
	eachGoFile(t, func(path string) {
		if strings.HasSuffix(path, "_test.go") || strings.HasPrefix(path, "e2e/") {
			return
		}
		files := token.NewFileSet()
		f, err := parser.ParseFile(files, path, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		ast.Inspect(f, func(n ast.Node) bool {
			call, ok := n.(*ast.CallExpr)
			if ok && calls(call, "grpc", "NewClient") && !slices.ContainsFunc(call.Args,
				func(e ast.Expr) bool { return calls(e, "grpc", "WithNoProxy") }) {
				t.Errorf("%s: grpc.NewClient without grpc.WithNoProxy", files.Position(call.Pos()))
			}
			return true
		})
	})
}

// A direct call of synctest.Test can crash the race detector; see testenv.Bubble.
func TestBubblesGoThroughTestenv(t *testing.T) {
	eachGoFile(t, func(path string) {
		source, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		if bytes.Contains(source, []byte("synctest."+"Test(")) && path != "cluster/testenv/bubble.go" {
			t.Errorf("%s calls synctest.Test, want testenv.Bubble", path)
		}
	})
}

// calls reports whether an expression is a call of this function.
func calls(e ast.Expr, pkg, name string) bool {
	call, ok := e.(*ast.CallExpr)
	if !ok {
		return false
	}
	function, ok := call.Fun.(*ast.SelectorExpr)
	if !ok || function.Sel.Name != name {
		return false
	}
	from, ok := function.X.(*ast.Ident)
	return ok && from.Name == pkg
}

func TestEveryPackageHasOneComment(t *testing.T) {
	comments := map[string]int{}
	eachGoFile(t, func(path string) {
		if strings.HasSuffix(path, "_test.go") || strings.HasSuffix(path, ".pb.go") {
			return
		}
		f, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.ParseComments|parser.PackageClauseOnly)
		if err != nil {
			t.Fatal(err)
		}
		pkg := filepath.Dir(path)
		comments[pkg] += 0
		if f.Doc != nil {
			comments[pkg]++
		}
	})
	for pkg, n := range comments {
		if n != 1 {
			t.Errorf("package %s has %d package comments, want exactly one", pkg, n)
		}
	}
}

func eachGoFile(t *testing.T, do func(path string)) {
	err := fs.WalkDir(os.DirFS("."), ".", func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() && path != "." && (strings.HasPrefix(d.Name(), ".") || d.Name() == "testdata" || d.Name() == "bin" || d.Name() == "data") {
			return fs.SkipDir
		}
		if strings.HasSuffix(path, ".go") {
			do(path)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

func TestProductDoesNotImportE2E(t *testing.T) {
	eachGoFile(t, func(path string) {
		f, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.ImportsOnly)
		if err != nil {
			t.Fatal(err)
		}
		for _, spec := range f.Imports {
			if !within(filepath.ToSlash(path), "e2e") && strings.HasPrefix(spec.Path.Value, `"`+module+"e2e") {
				t.Errorf("%s imports %s, want test support from cluster/testenv", path, spec.Path.Value)
			}
		}
	})
}
