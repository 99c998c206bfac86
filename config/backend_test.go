package config

import (
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/diff"
	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

func TestBackendKinds(t *testing.T) {
	for written, resource := range map[string]string{
		`10.0.0.1:8000`:                         `host: "10.0.0.1" port: 8000`,
		`"[2001:DB8::1]:8000"`:                  `host: "2001:db8::1" port: 8000`,
		`"https://API.internal:8443"`:           `host: "api.internal" port: 8443 tls: true`,
		`"https://api.internal/"`:               `host: "api.internal" port: 443 tls: true`,
		`"http://api.internal"`:                 `host: "api.internal" port: 80`,
		`API.internal.:3000`:                    `host: "api.internal." port: 3000 trailing_dot: true`,
		`"https://api.internal."`:               `host: "api.internal." port: 443 tls: true trailing_dot: true`,
		`{host: api., port: 1}`:                 `host: "api." port: 1 trailing_dot: true`,
		`{consul: api, warning: true}`:          `consul: {name: "api" warning: true}`,
		`"unix:/run/app.sock"`:                  `socket: "/run/app.sock"`,
		`{host: spare, port: 80, backup: true}`: `host: "spare" port: 80 backup: true`,
		`{srv: _API._tcp.example.com}`:          `srv: "_api._tcp.example.com"`,
		`{consul: api, tags: [v2, eu, v2]}`:     `consul: {name: "api" tags: ["eu", "v2"]}`,
		`{port: http, kubernetes: shop/api}`:    `kubernetes: {namespace: "shop" name: "api" port: "http"}`,
		`{kubernetes: shop/api, port: 8080}`:    `kubernetes: {namespace: "shop" name: "api" port: "8080"}`,
		`{kubernetes: shop/api}`:                `kubernetes: {namespace: "shop" name: "api"}`,
		`{service: api, ssl: true}`:             `service: "api" tls: true`,
	} {
		want := &resourcev1.Backend{}
		if err := prototext.Unmarshal([]byte(resource+" weight: 1"), want); err != nil {
			t.Fatal(err)
		}
		for _, pool := range mustParse(t, routeEntry("backends: ["+written+"]"), nil).Pools {
			if got := pool.GetBackends()[0]; !proto.Equal(got, want) {
				t.Errorf("%s: got %v, want %v", written, got, want)
			}
		}
	}
}

func TestInvalidBackends(t *testing.T) {
	for written, want := range map[string]string{
		`api`:                            "expected HOST:PORT",
		`":0"`:                           "a port from 1 to 65535",
		`":"`:                            "expected HOST:PORT",
		`api:0`:                          "a port from 1 to 65535",
		`"::1:80"`:                       "[::1]:8000",
		`"http://a:80/v1"`:               "has a path",
		`"ftp://a:21"`:                   "unsupported scheme",
		`"http://u:secret@a:80"`:         "cannot contain credentials",
		`300.0.0.1:80`:                   "not an IPv4 address",
		`{srv: "a b"}`:                   "not a DNS name",
		`{srv: a, port: 80}`:             "supplies the ports",
		`{service: a, consul: a}`:        "cannot be combined with consul",
		`{service: a, host: a}`:          "cannot be combined with service",
		`{service: "a/b"}`:               "invalid service name",
		`{service: "http://a:80"}`:       "is an address",
		`{host: a, port: 80, tags: [x]}`: "applies only to consul",
		`{service: a, warning: true}`:    "applies only to consul",
		`api..:80`:                       "expected HOST:PORT",
		`10.0.0.1.:80`:                   "not an IPv4 address",
		`{consul: a, warning: true}, {consul: a}`: "different backup, tags, warning or port",
		`{kubernetes: api}`:                       "NAMESPACE/SERVICE",
		`{kubernetes: a/b, port: Web}`:            "is not a port",
		`{consul: a, tags: [x]}, {consul: a}`:     "different backup, tags, warning or port",
		`a:80, {host: a, port: 80, backup: true}`: "different backup, tags, warning or port",
	} {
		_, problems := Parse([]byte(routeEntry("backends: ["+written+"]")), memory(nil))
		got := joined(problems)
		if !strings.Contains(got, want) || strings.Contains(got, "secret") {
			t.Errorf("%s: got %q, want %q", written, got, want)
		}
	}
}

func TestBackendsOnUnixSockets(t *testing.T) {
	want := &resourcev1.Backend{Socket: "/run/app.sock", Weight: 1}
	for _, written := range []string{
		"server: {reverse_proxy: [{path: /, host: 'unix:/run/app.sock'}]}",
		"server: {reverse_proxy: [{path: /, backends: [{host: 'unix:/run/app.sock'}]}]}",
		"extensions: [{type: routing, config: {regex_locations: {/: {proxy_pass: 'http://unix:/run/app.sock'}}}}]",
		"extensions: [{type: routing, config: {regex_locations: {/: {proxy_pass: 'http://unix:/run/app.sock:/'}}}}]",
	} {
		var got []*resourcev1.Backend
		for _, p := range mustParse(t, written, nil).Pools {
			got = append(got, p.GetBackends()...)
		}
		if len(got) != 1 || !proto.Equal(got[0], want) || model.BackendAddress(got[0]) != "unix:/run/app.sock" {
			t.Errorf("%s: %v", written, got)
		}
	}
}

func TestUnixSocketProblems(t *testing.T) {
	const at = "3: server.reverse_proxy[0]."
	for written, want := range map[string]string{
		"port: 80\nhost: 'unix:/run/a.sock'": "port: a Unix socket has no port: remove port",
		"host: 'unix:run/a.sock'":            `host: "unix:run/a.sock" is not an absolute path: expected a path such as unix:/run/app.sock`,
		"host: 'unix:///run/a.sock'":         `host: "unix:///run/a.sock" is not a canonical path: use "unix:/run/a.sock"`,
		"host: 'unix:/'":                     "host: the path is a directory: expected a socket path such as unix:/run/app.sock",
		"host: /run/a.sock":                  `host: "/run/a.sock" is not a host: use "unix:/run/a.sock" for the Unix socket`,
		"host: 'unix//run/a.sock'":           `host: "unix//run/a.sock" is not a host: use "unix:/run/a.sock" for the Unix socket`,
		"host: 'http://unix:/run/a.sock:/'": `host: "http://unix:/run/a.sock:/" is not a host: ` +
			`use "unix:/run/a.sock" for the Unix socket`,
		"mirror: {percent: 5}":               "mirror: missing host: set the mirror backend, such as {host: 10.0.0.9, port: 8000}",
		"mirror: {host: b, percent: 0}":      "mirror.percent: 0 is out of range: expected an integer from 1 to 100",
		"mirror: {host: 'unix:/run/a.sock'}": `mirror.host: a mirror cannot use a Unix socket: use a host name or an IP address`,
		"buffering: {max_bytes: 1GiB}":       `buffering.max_bytes: "1GiB" is out of range: expected a number of bytes from 0 to 67108864`,
		"buffering: true":                    `buffering: "true" is not valid here: expected a mapping such as {max_bytes: 1MiB}`,
	} {
		wantProblems(t, routeEntry(written), nil, at+want)
	}
}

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
		"split: [{wieght: 5}]":       "split[0].wieght: unknown key: did you mean weight?",
		"split: [{weight: 1000001}]": "split[0].weight: 1000001 is out of range: expected an integer from 0 to 1000000",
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

func TestShortFormsEqualLongForms(t *testing.T) {
	files := map[string][]byte{"./dist" + siteSuffix: []byte(strings.Repeat("0", 64))}
	for short, long := range map[string]string{
		"reverse_proxy: [{host: a, sticky: true}]":                  "reverse_proxy: [{host: a, sticky: {}}]",
		"defaults: {sticky: on}, reverse_proxy: [{host: a}]":        "reverse_proxy: [{host: a, sticky: {}}]",
		"reverse_proxy: [{files: ./dist}]":                          "reverse_proxy: [{files: {dir: ./dist}}]",
		"reverse_proxy: [{redirect: https://a.test/}]":              "reverse_proxy: [{redirect: {to: https://a.test/}}]",
		"reverse_proxy: [{redirect: 'https://a.test$request_uri'}]": "reverse_proxy: [{redirect: {to: 'https://a.test{path}'}}]",
	} {
		changes := diff.Resources(mustParse(t, "server: {"+long+"}", files), mustParse(t, "server: {"+short+"}", files))
		if len(changes) > 0 {
			t.Errorf("%s differs from %s: %v", short, long, changes)
		}
	}
}

func TestMistakesInRoutes(t *testing.T) {
	for route, want := range map[string]string{
		"files: true":         "expected a directory such as ./dist",
		"files: off":          "expected a directory such as ./dist",
		"files: ''":           "missing directory",
		"redirect: 301":       "expected a URL",
		"redirect: /a b":      "invalid URL character",
		"sticky: session_id":  "expected true, or a mapping",
		"files: ${SITE}/dist": "${SITE}",

		"host: shop.test\nbackends: ['a:1']":                       `use hosts: ["shop.test"]; otherwise set it in backends`,
		"host: shop.test\nfiles: {node_dir: /srv}":                 `use hosts: ["shop.test"]`,
		"host: shop.test\nsplit: [{weight: 1, backends: ['a:1']}]": `use hosts: ["shop.test"]`,
		"host: b\nport: 1\nbackends: ['a:1']":                      "host: cannot be combined with backends: set it in backends",

		"headers: {X-Frame-Options: DENY}":                    "warning: this is a response header",
		"headers: {access-control-allow-origin: a}":           "use response_headers: {set: {access-control-allow-origin: VALUE}}",
		"headers: {Cache-Control: 'public, max-age=60'}":      "warning: this is a response header",
		"headers: {Set-Cookie: a}\nip: {allow: [10.0.0.0/8]}": "warning: this is a response header",
		"query: {'${NAME}': a}":                               "query: warning: ${NAME} is literal text in a key",
		"request_headers: {set: {'X-${NAME}': a}}":            "set: warning: ${NAME} is literal text in a key",
	} {
		if _, problems := Parse([]byte(routeEntry(route)), nil); !strings.Contains(joined(problems), want) {
			t.Errorf("%s: got %q, want %q", route, problems, want)
		}
	}
	wantProblems(t, routeEntry("headers: {Cache-Control: no-cache, Content-Type: a/b, Server-Id: a, X-Age: a, "+
		"Access-Control-Request-Method: PUT}\nquery: {$filter: a, location: b}"), nil)
}

func TestShortFormsEqualTheLongForms(t *testing.T) {
	for short, long := range map[string]string{
		`backends: [":3000"]`:                   "backends: [localhost:3000]",
		"port: 3000\nhealth_check: {path: /up}": "port: 3000\nhealth_check: {type: http, path: /up}",
	} {
		got := mustParse(t, routeEntry(short), nil)
		want := mustParse(t, routeEntry(long), nil)
		if len(got.Pools) != 1 {
			t.Fatalf("%s: got %d pools, want 1", short, len(got.Pools))
		}
		for name, pool := range got.Pools {
			if !proto.Equal(pool, want.Pools[name]) {
				t.Errorf("%s: got %v, want %v", short, pool, want.Pools[name])
			}
		}
		if since := got.Guards.Syntax.Since; since != 5 {
			t.Errorf("%s: requires control nodes of %v, want 0.5.0", short, since)
		}
	}
}
