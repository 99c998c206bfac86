// Package pyserve_test holds the rules of the house that no single package can test: who may import whom, and that
// every package says what it owns.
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

// floors are the packages by floor; a package imports lower floors only, or, within a floor, nothing but what
// "beside" allows. An unlisted package fails the test.
var floors = map[string]int{
	"proto/pyserve/resource/v1": 0, "proto/pyserve/fleet/v1": 0, "proto/pyserve/operator/v1": 0, "proto/pyserve/store/v1": 0, "proto/pyserve/replica/v1": 0, "proto/pyserve/peer/v1": 0,
	"config": 0, "config/bundle": 0, "config/pemfile": 0, "config/yamltext": 0, "config/visible": 0, "cluster/trust/voucher": 0, "cluster/trust/preshared": 0, "config/datafile": 0, "cluster/trust/skew": 0, "cluster/dialer": 0,

	"config/docfile": 0, "config/convert": 0, "config/ipset": 0, "config/credentials": 0,
	"node/proxy/retry": 1, "control/certs/dnsrecords": 1, "node/downstream/requesthead": 1,
	"control/certs/acme": 2,

	"node/wire/http1": 1, "node/wire/http2": 1, "node/wire/grpcweb": 1, "node/upstream": 1, "node/upstream/balance": 1, "node/proxy/route": 1, "node/wire/splice": 1, "node/wire/socket": 1, "node/upstream/vote": 1, "node/upstream/outlier": 1, "node/filter/ratelimit": 1, "node/wire/proxyproto": 1, "node/telemetry/recentrequests": 1, "node/telemetry/pathshape": 0,
	"node/budget":         0,
	"node/wire/forwarded": 1, "node/filter/publicurl": 1, "node/agent/handover": 1, "node/downstream/certificates": 1, "node/downstream/challenge": 0,
	// Where requests leave their facts. accesslog and tracing own goroutines, as the engines of floor 2 do, but stand below them: they
	// import nothing of the house, and the engines write to them.
	"node/telemetry/meter": 1, "node/telemetry/accesslog": 1, "node/telemetry/failurelog": 1, "node/telemetry/tracing": 1,
	"cluster/state": 1, "control/deploy/rollout": 1, "control/deploy/evidence": 1, "control/access/keyring": 1, "control/access/audit": 1, "control/journal": 1, "control/replication/bootstrap": 1,

	"node/agent/peer": 2, "node/upstream/health": 2, "node/proxy/tunnel": 2, "node/downstream/listener": 2, "node/upstream/selection": 2, "node/filter/rewrite": 2, "node/proxy/deadline": 2, "node/proxy": 2,
	"node/filter/auth": 2, "node/downstream/http1conn": 2, "node/downstream/http2conn": 2, "node/downstream/http3conn": 2, "node/downstream/connserver": 2,
	"node/filter/mirror": 2,
	// What a route does to responses.
	"node/filter/cors": 2, "node/filter/compression": 2, "node/source/errorpage": 1,
	"cluster/gossip": 2,
	"control/store":  2, "control/nodes/fleet": 2, "control/access/identity": 2,

	"node": 3, "cluster": 3, "control": 3, "control/replication/raftnet": 3,
	"node/agent": 4, "node/agent/inspect": 4, "control/api": 4, "control/web": 4,
	"cmd/internal/release": 0, "cmd/internal/manual": 0, "cmd/internal/arguments": 0, "cmd/internal/variables": 1, "cmd/internal/packaging/image": 0, "cmd/internal/manual/site": 0, "cmd/pyserve": 5, "cmd/pyservectl": 5,
	"e2e/proc": 5, "e2e/bench/results": 5, "e2e/pebble": 5, "e2e": 6, "e2e/bench/peers": 6, "e2e/bench/scale": 6, "e2e/bench/rollouts": 6,

	// Fakes, imported by tests alone.
	"e2e/testenv": -1, "e2e/jitter": -1, "cmd/internal/manual/manualtest": 0, "cmd/internal/arguments/argumentstest": 1, "node/nodetest": 3, "node/nodetest/proxytest": 4, "node/nodetest/certtest": 0, "node/nodetest/porttest": 0, "control/certs/dnsrecords/bindtest": 0, "cluster/gossiptest": 3, "control/nodes/fleettest": 1,
}

// beside allows imports within a floor, each with its reason.
var beside = map[[2]string]string{
	{"node/wire/http2", "node/wire/http1"}:                      "a stream is written and read as in HTTP/1.1",
	{"node/wire/grpcweb", "node/wire/http1"}:                    "calls are translated as messages of HTTP/1.1",
	{"node/upstream", "node/wire/http2"}:                        "requests to a backend share HTTP/2 connections",
	{"config", "proto/pyserve/resource/v1"}:                     "resources are these messages",
	{"config", "proto/pyserve/operator/v1"}:                     "routes are shown to operators as these messages",
	{"config", "config/yamltext"}:                               "a document is YAML text",
	{"config", "config/visible"}:                                "headers and messages have only characters that people can see",
	{"config/credentials", "config/visible"}:                    "the names of users have only characters that people can see",
	{"config", "config/ipset"}:                                  "a document names lists of addresses",
	{"config", "config/credentials"}:                            "a document names files with users and keys",
	{"node/proxy", "node/filter/auth"}:                          "a route may serve only clients that it knows",
	{"config", "config/pemfile"}:                                "a document names PEM files",
	{"config/bundle", "config/datafile"}:                        "a file of a later version is named as such",
	{"config/docfile", "config"}:                                "it reads files for the parser",
	{"config/bundle", "config"}:                                 "a bundle is made of resources",
	{"config/bundle", "proto/pyserve/resource/v1"}:              "bodies are these messages",
	{"config/bundle", "proto/pyserve/fleet/v1"}:                 "a release travels as this message",
	{"proto/pyserve/store/v1", "proto/pyserve/resource/v1"}:     "a rollout is stored with its settings",
	{"proto/pyserve/store/v1", "proto/pyserve/fleet/v1"}:        "a stored revision holds its release",
	{"proto/pyserve/replica/v1", "proto/pyserve/fleet/v1"}:      "a follower's nodes are offered what a leader's are",
	{"proto/pyserve/operator/v1", "proto/pyserve/fleet/v1"}:     "what a node has counted is passed on as it is",
	{"proto/pyserve/peer/v1", "proto/pyserve/fleet/v1"}:         "a peer tells which release it serves",
	{"cluster/trust/preshared", "proto/pyserve/fleet/v1"}:       "the proofs travel as these messages",
	{"node/upstream", "node/telemetry/meter"}:                   "a backend has the counters of its attempts",
	{"node/upstream", "node/upstream/balance"}:                  "a pool picks by a schedule",
	{"node/upstream", "node/upstream/outlier"}:                  "a pool passes over what its detector ejects",
	{"node/wire/splice", "node/wire/socket"}:                    "it moves bodies between its connections",
	{"node/upstream", "node/wire/socket"}:                       "its connections are read and written by it",
	{"node/telemetry/recentrequests", "node/proxy/route"}:       "the keys of requests are compared by routing tables",
	{"node/wire/forwarded", "node/wire/http1"}:                  "it reads the fields of a parsed head",
	{"node/filter/publicurl", "node/wire/http1"}:                "it compares host names as the parser does",
	{"node/filter/publicurl", "node/proxy/route"}:               "a prefix is compared with the path in its normal form",
	{"e2e/pebble", "e2e/proc"}:                                  "the test authority is a process",
	{"node/proxy", "node/proxy/deadline"}:                       "each phase of a request has a deadline",
	{"node/downstream/http1conn", "node/proxy"}:                 "it handles the requests that come over HTTP/1.1",
	{"node/downstream/http1conn", "node/proxy/deadline"}:        "each phase of a connection has a deadline",
	{"node/downstream/http2conn", "node/proxy"}:                 "it handles the requests that come over HTTP/2",
	{"node/downstream/http2conn", "node/proxy/deadline"}:        "writes to a client have a deadline",
	{"node/downstream/http2conn", "node/proxy/tunnel"}:          "the stream of a WebSocket ends with its tunnel",
	{"node/downstream/requesthead", "node/wire/http1"}:          "it writes heads of HTTP/1.1",
	{"node/downstream/http3conn", "node/proxy"}:                 "it handles the requests that come over HTTP/3",
	{"node/downstream/http3conn", "node/proxy/deadline"}:        "each phase of a stream has a deadline",
	{"node/downstream/connserver", "node/downstream/http3conn"}: "it serves the connections that speak HTTP/3",
	{"node/downstream/connserver", "node/proxy"}:                "the connections of all listeners share its Proxy",
	{"node/downstream/connserver", "node/downstream/http1conn"}: "it serves the connections that speak HTTP/1.1",
	{"node/downstream/connserver", "node/downstream/http2conn"}: "it serves the connections that speak HTTP/2",
	{"node/downstream/connserver", "node/proxy/deadline"}:       "one sweeper watches the connections of a listener",
	{"node/proxy", "node/upstream/selection"}:                   "each attempt of a request goes to the backend that it selects",
	{"node/proxy", "node/filter/rewrite"}:                       "heads are written with what a route changes in them",
	{"node/proxy", "node/filter/mirror"}:                        "it copies requests for it",
	{"node/proxy", "node/proxy/tunnel"}:                         "an upgraded request ends in a tunnel",
	{"node/proxy", "node/filter/cors"}:                          "it responds to preflights, and adds the fields of a policy",
	{"node/proxy", "node/filter/compression"}:                   "bodies are compressed on their way to the client",
}

// lanes do not import each other: a node must work without control, control without gossip.
var lanes = []string{"node", "control", "cluster"}

// onlyImporter says which third-party packages have one room of their own, and which.
var onlyImporter = map[string][]string{
	"github.com/hashicorp/memberlist": {"cluster/gossip", "cluster/gossiptest"},
	"github.com/hashicorp/raft":       {"control/store"},
	"gopkg.in/yaml.v3":                {"config", "config/yamltext", "config/convert", "control/access/identity", "cmd/pyservectl"},
	"github.com/spf13/cobra":          {"cmd/pyserve", "cmd/pyservectl", "cmd/internal/arguments", "cmd/internal/arguments/argumentstest", "cmd/internal/manual", "cmd/internal/manual/manualtest"},
}

func TestFloors(t *testing.T) {
	for pkg, imports := range importsOf(t) {
		floor, known := floors[pkg]
		if !known {
			t.Errorf("package %s stands on no floor: say in floors_test.go where it belongs", pkg)
			continue
		}
		for _, path := range imports {
			checkThirdParty(t, pkg, path)
			imported, ours := strings.CutPrefix(path, module)
			if !ours || imported == pkg { // a run.go, which starts the package as a tool
				continue
			}
			if a, b := laneOf(pkg), laneOf(imported); a != "" && b != "" && a != b {
				t.Errorf("%s imports %s: the lanes %s and %s do not know each other; cmd joins them", pkg, imported, a, b)
			}
			below, known := floors[imported]
			if known && (below > floor || below == floor && beside[[2]string{pkg, imported}] == "") {
				t.Errorf("%s (floor %d) imports %s (floor %d): imports go to lower floors only", pkg, floor, imported, below)
			}
		}
	}
}

func checkThirdParty(t *testing.T, pkg, path string) {
	for library, rooms := range onlyImporter {
		if path != library && !strings.HasPrefix(path, library+"/") {
			continue
		}
		for _, room := range rooms {
			if pkg == room {
				return
			}
		}
		t.Errorf("%s imports %s, which only %s may", pkg, path, strings.Join(rooms, ", "))
	}
}

func laneOf(pkg string) string {
	first, _, _ := strings.Cut(pkg, "/")
	for _, lane := range lanes {
		if first == lane {
			return lane
		}
	}
	return ""
}

// importsOf gives the imports of every package of the module, those of tests left out.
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
			if ok && calls(call, "grpc", "NewClient") && !slices.ContainsFunc(call.Args, func(e ast.Expr) bool { return calls(e, "grpc", "WithNoProxy") }) {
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
		if bytes.Contains(source, []byte("synctest."+"Test(")) && path != "e2e/testenv/bubble.go" {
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

func TestEveryPackageSaysWhatItOwns(t *testing.T) {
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
