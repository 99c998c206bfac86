package config

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/config/diff"
)

// simpleRoutes returns a config with n routes of one backend each.
func simpleRoutes(n int) []byte {
	var document strings.Builder
	document.WriteString("server:\n  reverse_proxy:\n")
	for i := range n {
		fmt.Fprintf(&document, "    - path: /service%d/v1\n      host: service%d.internal\n      port: 8000\n", i, i)
	}
	return []byte(document.String())
}

// wantOneProblem is for configs that are too large to print.
func wantOneProblem(t *testing.T, document []byte, files map[string][]byte, ending string) {
	t.Helper()
	_, problems := parse(document, memory(files), today)
	if len(problems) != 1 || !strings.HasSuffix(problems[0].String(), ending) {
		t.Errorf("got:\n%s\nwant one that ends in:\n%s", joined(problems), ending)
	}
}

func TestRouteLimit(t *testing.T) {
	testenv.Long(t, "parses 100,000 routes twice")
	var b strings.Builder
	b.WriteString("server:\n  reverse_proxy:\n")
	for i := range MaxRoutes {
		fmt.Fprintf(&b, "    - {path: /%d}\n", i)
	}
	r, problems := Parse([]byte(b.String()), nil)
	if r == nil || len(r.Routes) != MaxRoutes || len(r.Pools) != MaxRoutes {
		t.Fatalf("%d routes were refused:\n%s", MaxRoutes, joined(problems))
	}
	b.WriteString("    - {path: /more}\n    - {path: /and/more}\n")
	wantOneProblem(t, []byte(b.String()), nil, "100003: server.reverse_proxy[100000]: too many routes (limit 100000)")
}

func TestBackendLimit(t *testing.T) {
	testenv.Long(t, "parses 500,000 backends")
	var b strings.Builder
	b.WriteString("server:\n  reverse_proxy:\n    - path: /a\n      backends: &all\n")
	for i := range 1000 {
		fmt.Fprintf(&b, "        - {port: %d}\n", i+1000)
	}
	for i := range 500 {
		fmt.Fprintf(&b, "    - {path: /a%d, backends: *all}\n", i)
	}
	wantOneProblem(t, []byte(b.String()), nil, "1504: server.reverse_proxy[500]: too many backends (limit 500000)")
}

func TestNamesLimit(t *testing.T) {
	testenv.Long(t, "parses 32 MiB of names")
	var b strings.Builder
	b.WriteString("server:\n  reverse_proxy:\n    - port: 80\n      hosts: &all\n")
	for i := range maxHosts {
		fmt.Fprintf(&b, "        - %s.host%d.example.com\n", strings.Repeat("x", 60), i)
	}
	for i := range 3000 {
		fmt.Fprintf(&b, "    - {path: /a%d, port: 80, hosts: *all}\n", i)
	}
	wantOneProblem(t, []byte(b.String()), nil, ": paths and hosts exceed 32 MiB in total: use fewer YAML aliases")
}

func TestRegexLimit(t *testing.T) {
	var b strings.Builder
	b.WriteString("server:\n  reverse_proxy:\n")
	for i := range 200 {
		fmt.Fprintf(&b, "    - {match: regex, path: 'x{999}y{999}z{999}a{999}b{999}c{999}/%d'}\n", i)
	}
	const want = ": regexes compile to more than 1000000 instructions in total: use fewer or smaller regexes"
	wantOneProblem(t, []byte(b.String()), nil, want)
}

func TestResourceSizeLimit(t *testing.T) {
	files := sslFiles(t)
	for len(files["./ca.pem"]) < maxFileBytes/2 {
		files["./ca.pem"] = append(files["./ca.pem"], files["./ca.pem"]...)
	}
	var b strings.Builder
	b.WriteString("server:\n  reverse_proxy:\n")
	for i := range 300 {
		fmt.Fprintf(&b, "    - {path: /a%d, port: 443, ssl: true, tls: {ca_file: ./ca.pem}}\n", i)
	}
	const want = ": resources exceed 128 MiB in total: use fewer YAML aliases, or smaller files"
	wantOneProblem(t, []byte(b.String()), files, want)
}

func TestProblemsBeyondTheLimitAreCheap(t *testing.T) {
	const faults = 20_000
	var b strings.Builder
	b.WriteString("server:\n")
	for i := range faults {
		fmt.Fprintf(&b, "  no_such_key_%d: 1\n  no_such_key_%d: 1\n", i, i)
	}
	document := []byte(b.String())
	if allocations := testing.AllocsPerRun(1, func() { Parse(document, nil) }); allocations > 40*faults {
		t.Errorf("%.0f allocations for each of %d faults", allocations/faults, faults)
	}
}

func BenchmarkParse100000Routes(b *testing.B) {
	document := simpleRoutes(MaxRoutes)
	b.SetBytes(int64(len(document)))
	b.ReportAllocs()
	for b.Loop() {
		if r, problems := Parse(document, nil); r == nil {
			b.Fatal(joined(problems))
		}
	}
}

func BenchmarkDiff100000Routes(b *testing.B) {
	r, _ := Parse(simpleRoutes(MaxRoutes), nil)
	other, _ := Parse(append(simpleRoutes(MaxRoutes-1), "    - {path: /new}\n"...), nil)
	b.ReportAllocs()
	for b.Loop() {
		if changes := diff.Resources(r, other); len(changes) != 2 {
			b.Fatal(changesText(changes))
		}
	}
}
