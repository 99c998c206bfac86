package config

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/config/diff"
	"github.com/pyserve/pyserve/config/model"
)

const aSplit = `
path: /a
load_balancing: {policy: round_robin}
split:
  - {weight: 95, backends: [{host: a, port: 1}, {host: a, port: 2, weight: 3}]}
  - {weight: 5, backends: [{host: b, port: 1, ssl: true}]}`

func TestSplitHasAPoolForEachPart(t *testing.T) {
	r := mustParse(t, routeEntry(aSplit), nil)
	route := r.Routes["/a"]
	if route.GetPool() != "" || len(route.GetSplit()) != 2 || route.Split[0].Weight != 95 ||
		route.Split[1].Weight != 5 || len(r.Pools) != 2 {
		t.Fatal(route, names(r.Pools))
	}
	var got []string
	for part, pool := range r.PoolsOf(route) {
		for _, b := range pool.GetBackends() {
			got = append(got, fmt.Sprintf("%d %s %d", part, model.BackendAddress(b), b.Weight))
		}
	}
	if strings.Join(got, ", ") != "1 a:1 1, 1 a:2 3, 2 b:1 1" || r.Pools[route.Split[1].Pool].Tls == nil ||
		r.Pools[route.Split[0].Pool].Tls != nil {
		t.Error(got)
	}
	if weight, part := r.BackendOf(route, "a:2"); weight != 3 || part != 1 {
		t.Error(weight, part)
	}
	if all := r.RouteSummaries()[0].Backends; strings.Join(all, " ") != "a:1 a:2 b:1" {
		t.Error(all)
	}
}

func TestRouteNameDiffersFromPartPools(t *testing.T) {
	r, _ := parse([]byte(`
server:
  reverse_proxy:
    - {path: ^/a, match: regex, split: [{backends: [{port: 1}]}]}
    - {path: "^/a [part 1]", match: regex, port: 2}
`), nil, today, AcceptedBefore)
	if len(r.Pools) != 2 || len(r.Routes) != 2 {
		t.Error(names(r.Pools), names(r.Routes))
	}
}

func TestSplitProblems(t *testing.T) {
	for entry, want := range map[string]string{
		"split: []": "split: empty list: add a mapping such as {weight: 95, backends: [{host: 10.0.0.1, port: 8000}]}",
		"split: [{weight: 5}]": "split[0]: this split part has no backends: " +
			"expected a mapping such as {weight: 95, backends: [{host: 10.0.0.1, port: 8000}]}",
		"split: [{wieght: 5}]":    "split[0].wieght: unknown key: did you mean weight?",
		"split: [{weight: 1001}]": "split[0].weight: 1001 is out of range: expected an integer from 0 to 1000",
		"split: [~]": "split[0]: missing value: " +
			"expected a mapping such as {weight: 95, backends: [{host: 10.0.0.1, port: 8000}]}",
		"{port: 1, split: [{backends: [{port: 2}]}]}": "port: cannot be combined with split: remove it",
		"{respond: {status: 200}, split: [{backends: [{port: 2}]}]}": "split: cannot be combined " +
			"with respond, which does not use a backend: remove one of them",
		"split: [{weight: 0, backends: [{port: 2}]}]": "split: warning: every part has weight 0: all requests will get 503",
		"split: [{backends: [{port: 2, weight: 0}]}]": "split[0].backends[0]: " +
			"warning: every backend of this split part has weight 0: its requests go to the other parts",
		"split: [{backends: [{port: 2}]}, {backends: [{port: 3}, {port: 2}]}]": "split[1].backends[1]: " +
			"localhost:2 is also in split part 1, on line 3: keep it in only one part",
		"split: [" + strings.Repeat("{backends: [{port: 2}]}, ", model.MaxParts) + "{}]": "split[32]: too many split parts (limit 32)",
	} {
		wantProblems(t, routeEntry(entry), nil, "3: server.reverse_proxy[0]."+want)
	}
	wantProblems(t, "server:\n  reverse_proxy:\n    - {path: /a, port: 1}\n    - {path: /a, split: [{backends: [{port: 2}]}]}\n", nil,
		"4: server.reverse_proxy[1]: "+
			"belongs to the same route as the entry on line 3, and only one entry can have a split: merge the two entries")
}

func TestDiffOfSplits(t *testing.T) {
	whole := mustParse(t, routeEntry("{path: /a, host: a, port: 1}"), nil)
	before := mustParse(t,
		routeEntry("{path: /a, split: [{weight: 95, backends: [{host: a, port: 1}]}, {weight: 5, backends: [{host: b, port: 1}]}]}"), nil)
	after := mustParse(t, routeEntry("{path: /a, split: [{weight: 90, backends: [{host: a, port: 1}]}, {weight: 10, "+
		"backends: [{host: b, port: 1, weight: 2}, {host: c, port: 1}]}, {backends: [{host: d, port: 1}]}]}"), nil)
	for _, c := range []struct {
		name     string
		old, new *model.Resources
		want     string
	}{
		{"the same", before, before, ""},
		{"split", whole, before, "backends: - a:1; split: part 1 weight: 95; split: part 1 backends: + a:1; split: " +
			"part 2 weight: 5; split: part 2 backends: + b:1"},
		{"put together", before, whole, "backends: + a:1; split: part 1 removed; split: part 2 removed"},
		{"shifted", before, after, "split: part 1 weight: 95 → 90; split: part 2 weight: 5 → 10; split: part 2 backends: + c:1; " +
			"split: part 2 backends: b:1 weight 1 → 2; split: part 3 weight: 1; split: part 3 backends: + d:1"},
	} {
		got := ""
		if changes := diff.Resources(c.old, c.new); len(changes) > 0 {
			got = strings.Join(changes[0].Details, "; ")
		}
		if got != c.want {
			t.Errorf("%s: %s, want %s", c.name, got, c.want)
		}
	}
}
