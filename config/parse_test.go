package config

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/diff"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
	"github.com/pyserve/pyserve/config/visible"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// outline describes each route and its backends on one line.
func outline(r *model.Resources) string {
	var lines []string
	for _, name := range names(r.Routes) {
		route := r.Routes[name]
		pool := r.Pools[route.Pool]
		var backends []string
		for _, b := range pool.Backends {
			text := model.BackendAddress(b)
			if b.Weight != 1 {
				text += fmt.Sprintf(" weight %d", b.Weight)
			}
			if b.Tls {
				text += " ssl"
			}
			backends = append(backends, text)
		}
		line := name + " -> " + strings.Join(backends, ", ")
		if !route.StripPath {
			line += " (path kept)"
		}
		if route.PreserveHost {
			line += " (host kept)"
		}
		lines = append(lines, line)
	}
	return strings.Join(lines, "\n")
}

func TestPyServeDocExamples(t *testing.T) {
	tests := map[string]struct {
		want     string
		problems []string
	}{
		"overview": {want: "/api -> localhost:3000\n/socket.io -> example.com:443 ssl\n/ws -> localhost:8080"},
		"http": {want: "/api -> api.internal:8000", problems: []string{
			"7: server.reverse_proxy[0].websocket: warning: has no effect, because nodes detect upgrades by their headers: remove it"}},
		"websocket": {want: "/ws -> ws.example.com:8080", problems: []string{
			"7: server.reverse_proxy[0].websocket: warning: has no effect, because nodes detect upgrades by their headers: remove it"}},
		"ssl":     {want: "/secure -> secure.example.com:443 ssl"},
		"gateway": {want: "/api/v1 -> api.internal:8000\n/api/v2 -> api.internal:8001\n/auth -> auth.internal:3000"},
		"chat": {want: "/ws/chat -> chat.internal:8080\n/ws/notifications -> notifications.internal:8081", problems: []string{
			"6: server.reverse_proxy[0].websocket: warning: has no effect, because nodes detect upgrades by their headers: remove it",
			"10: server.reverse_proxy[1].websocket: warning: has no effect, because nodes detect upgrades by their headers: remove it"}},
		"mixed": {want: "/api -> api.example.com:443 ssl\n/realtime -> ws.example.com:443 ssl", problems: []string{
			"10: server.reverse_proxy[1].websocket: warning: has no effect, because nodes detect upgrades by their headers: remove it"}},
	}
	files := sslFiles(t)
	found, err := filepath.Glob("testdata/pyserve/*.yaml")
	if err != nil || len(found) != len(tests) {
		t.Fatalf("%d examples on disk, %d in the table (%v)", len(found), len(tests), err)
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			document, err := os.ReadFile("testdata/pyserve/" + name + ".yaml")
			if err != nil {
				t.Fatal(err)
			}
			r := mustParse(t, string(document), files)
			if got := outline(r); got != test.want {
				t.Errorf("got:\n%s\nwant:\n%s", got, test.want)
			}
			wantProblems(t, string(document), files, test.problems...)
			if hasTLS := r.Listener.Certificate != ""; hasTLS != (name == "ssl") {
				t.Errorf("clients speak TLS: %v", hasTLS)
			}
		})
	}
}

func TestDefaults(t *testing.T) {
	r := mustParse(t, "server:\n  reverse_proxy:\n    - {}\n", nil)
	want := &model.Resources{
		Listener: &resourcev1.Listener{Port: 8000},
		Routes: map[string]*resourcev1.Route{"/": {
			Path: "/", Match: resourcev1.PathMatch_PATH_MATCH_PREFIX, StripPath: true, Pool: "/",
		}},
		Pools: map[string]*resourcev1.Pool{"/": {
			Backends:    []*resourcev1.Backend{{Host: "localhost", Port: 80, Weight: 1}},
			HealthCheck: model.DefaultHealthCheck(),
		}},
	}
	if !proto.Equal(r.Listener, want.Listener) || !proto.Equal(r.Routes["/"], want.Routes["/"]) ||
		!proto.Equal(r.Pools["/"], want.Pools["/"]) {
		t.Errorf("got %v %v %v", r.Listener, r.Routes, r.Pools)
	}
}

func TestListener(t *testing.T) {
	r := mustParse(t, `
server:
  host: "[::1]"
  port: 8443
  proxy_protocol: off
  trusted_proxies: [fd00::/8, 192.0.2.7, 10.0.0.0/8, "2001:db8::1", 10.0.0.0/8]
  reverse_proxy: [{}]
`, nil)
	want := &resourcev1.Listener{Host: "::1", Port: 8443,
		TrustedProxies: []string{"10.0.0.0/8", "192.0.2.7/32", "2001:db8::1/128", "fd00::/8"}}
	if !proto.Equal(r.Listener, want) {
		t.Errorf("got %v, want %v", r.Listener, want)
	}
}

func TestUnusedSections(t *testing.T) {
	document, err := os.ReadFile("testdata/unused.yaml")
	if err != nil {
		t.Fatal(err)
	}
	const section = "warning: this section is ignored"
	const setting = "warning: this Python server setting is ignored"
	wantProblems(t, string(document), nil,
		"1: version: warning: the version is ignored",
		"3: http: "+section+", except for static_dir with server.serve_static: true",
		"10: server.backlog: "+setting,
		"11: server.default_root: "+setting,
		`13: server.redirect_instructions[0]."/start": warning: redirects to /index.html, which no route matches: `+
			`add a route, or set server.serve_static: true to publish static_dir`,
		"23: logging: "+section+": use --log-format and --log-level on the nodes",
	)
}

func nearestServerKeys(name string) string {
	return "unknown key: the closest matches are " + strings.Join(visible.Closest(name, keysOf(&serverSection), 3), ", ")
}

func TestUnknownAndMisplacedKeys(t *testing.T) {
	for _, test := range []struct{ document, want string }{
		{"serevr: {}", "1: serevr: unknown key: did you mean server?"},
		{"Server: {}", "1: Server: unknown key: did you mean server?"},
		{"frobnicate: {}", "1: not a PyServe config: add a server section"},
		{"server: {}\nfrobnicate: {}", "2: frobnicate: unknown key: use cluster, team, include, variables, server, ssl or extensions"},
		{"loging: {}", "1: loging: unknown key: did you mean logging?"},
		{"reverse_proxy: []", "1: reverse_proxy: misplaced key: move it under server"},
		{"server: {ssl: {}}", "1: server.ssl: misplaced key: move it to the top level, next to server"},
		{"server: {prot: 1}", "1: server.prot: unknown key: did you mean port?"},
		{"server: {trusted-proxies: []}", "1: server.trusted-proxies: unknown key: did you mean trusted_proxies?"},
		{"server: {'a b': 1}", `1: server."a b": ` + nearestServerKeys("a b")},
		{"server: {'': 1}", `1: server."": ` + nearestServerKeys("")},
		{routeEntry("extra_response_header_list: 1"), "3: server.reverse_proxy[0].extra_response_header_list: " +
			"unknown key: the closest matches are response_headers, request_headers, security_headers"},
		{"ssl: {certfile: x}", "1: ssl.certfile: unknown key: did you mean cert_file?"},
		{routeEntry("helth_check: {}"), "3: server.reverse_proxy[0].helth_check: unknown key: did you mean health_check?"},
		{routeEntry("timeout: 5s"), "3: server.reverse_proxy[0].timeout: unknown key: did you mean timeouts?"},
		{routeEntry("weight: 5"), "3: server.reverse_proxy[0].weight: misplaced key: use backends, with a weight for each"},
		{routeEntry("backends: [{hots: a}]"), "3: server.reverse_proxy[0].backends[0].hots: unknown key: did you mean host?"},
		{routeEntry("health_check: {intervall: 5s}"),
			"3: server.reverse_proxy[0].health_check.intervall: unknown key: did you mean interval?"},
		{routeEntry("timeouts: {reponse_header: 5s}"),
			"3: server.reverse_proxy[0].timeouts.reponse_header: unknown key: did you mean response_header?"},
		{routeEntry("timeouts: {per_try: 5s}"), "3: server.reverse_proxy[0].timeouts.per_try: unknown key: " +
			"use connect, response_header, idle, request, websocket_idle or keep_alive"},
		{routeEntry("tls: {cafile: x}"), "3: server.reverse_proxy[0].tls.cafile: unknown key: did you mean ca_file?"},
		{routeEntry("load_balancing: {polcy: x}"), "3: server.reverse_proxy[0].load_balancing.polcy: unknown key: did you mean policy?"},
	} {
		wantProblems(t, test.document, nil, test.want)
	}
}

func TestUnknownWords(t *testing.T) {
	const entry = "3: server.reverse_proxy[0]."
	wantProblems(t, routeEntry("load_balancing: {policy: roundrobin}"), nil,
		entry+`load_balancing.policy: "roundrobin" is not valid here: did you mean round_robin?`)
	mustParse(t, routeEntry("max_body_bytes: 0\nload_balancing: {policy: round_robin}"), nil)
}

func TestWrongTypes(t *testing.T) {
	for _, test := range []struct{ document, want string }{
		{"just text", "1: not a PyServe config: add a server section"},
		{"[1, 2]", "1: not a PyServe config: add a server section"},
		{"server: 5", `1: server: "5" is not valid here: expected a mapping with host, port and reverse_proxy`},
		{"server: {port: '080'}", `1: server.port: "080" is not valid here: expected an integer from 1 to 65535`},
		{"server: {port: eighty}", `1: server.port: "eighty" is not valid here: expected an integer from 1 to 65535`},
		{"server: {port: 70000}", "1: server.port: 70000 is out of range: expected an integer from 1 to 65535"},
		{"server: {port: 0}", "1: server.port: 0 is out of range: expected an integer from 1 to 65535"},
		{"server: {port: -1}", "1: server.port: -1 is out of range: expected an integer from 1 to 65535"},
		{"server: {port: 99999999999999999999999999}",
			"1: server.port: 999999999999999999999999… is out of range: expected an integer from 1 to 65535"},
		{"server: {port: 010}", "1: server.port: 010 is not a plain decimal integer: expected an integer from 1 to 65535"},
		{"server: {port: 0x50}", "1: server.port: 0x50 is not a plain decimal integer: use 80"},
		{"server: {port: 80.5}", "1: server.port: 80.5 is not a plain decimal integer: expected an integer from 1 to 65535"},
		{"server: {port: }", "1: server.port: missing value: expected an integer from 1 to 65535"},
		{"server: {port: [80]}", "1: server.port: a list is not valid here: expected an integer from 1 to 65535"},
		{"server: {host: true}", `1: server.host: "true" is not valid here: expected a host name or an IP address`},
		{"server: {host: }", "1: server.host: missing value: expected a host name or an IP address; set it or remove the key"},
		{"server: {host: {}}", "1: server.host: a mapping is not valid here: expected a host name or an IP address"},
		{"server: {proxy_protocol: 'false'}", `1: server.proxy_protocol: "false" is a string: use false without quotes`},
		{"server: {proxy_protocol: 1}", `1: server.proxy_protocol: "1" is not valid here: expected true or false`},
		{"server: {trusted_proxies: 10.0.0.0/8}",
			`1: server.trusted_proxies: "10.0.0.0/8" is not valid here: expected a list such as [10.0.0.0/8]`},
		{"server: {reverse_proxy: {path: /}}",
			`1: server.reverse_proxy: a mapping is not valid here: expected a list in which each route begins with "- "`},
		{"server: {reverse_proxy: [/api]}",
			`1: server.reverse_proxy[0]: "/api" is not valid here: expected a mapping such as {path: /api, host: localhost, port: 3000}`},
		{"server: {reverse_proxy: [~]}",
			`1: server.reverse_proxy[0]: missing value: expected a mapping such as {path: /api, host: localhost, port: 3000}`},
		{routeEntry("backends: [80]"), `3: server.reverse_proxy[0].backends[0]: "80" is not valid here: ` +
			`expected HOST:PORT, or a mapping such as {host: 10.0.0.1, port: 8000}`},
		{routeEntry("backends: []"), `3: server.reverse_proxy[0].backends: empty list: add a backend such as {host: 10.0.0.1, port: 8000}`},
		{routeEntry("hosts: []"), `3: server.reverse_proxy[0].hosts: empty list: add a host, or remove the key to match every host`},
		{routeEntry("timeouts: 5s"),
			`3: server.reverse_proxy[0].timeouts: "5s" is not valid here: expected a mapping such as {connect: 5s, response_header: 60s}`},
		{routeEntry("hosts: {a: b}"),
			`3: server.reverse_proxy[0].hosts: a mapping is not valid here: expected a list such as [api.example.com]`},
	} {
		wantProblems(t, test.document, nil, test.want)
	}
}

func TestYAML11Booleans(t *testing.T) {
	for written, want := range map[string]bool{
		"true": true, "yes": true, "On": true, "TRUE": true, "false": false, "no": false, "OFF": false,
	} {
		r := mustParse(t, routeEntry("preserve_host: "+written), nil)
		if got := r.Routes["/"].PreserveHost; got != want {
			t.Errorf("preserve_host: %s was read as %v", written, got)
		}
	}
}

// Such a config would take down the whole site.
func TestConfigWithoutRoutes(t *testing.T) {
	const traefik = "http:\n  routers:\n    api: {rule: \"PathPrefix(`/api`)\", service: api}\n"
	const none = "the config has no routes, so every request would get 404: "
	const empty, files = none + "add a route", none + "set server.serve_static: true to publish its files"
	const foreign = "not a PyServe config: add a server section"
	for document, message := range map[string]string{
		"server:\n": empty, "server: {}\n": empty, "server:\n  reverse_proxy:\n": empty,
		"server:\n  reverse_proxy: []\n": empty, "server: {}\nssl:\n": empty,
		"{}": foreign, "version: 2\n": foreign,
		traefik: "not a PyServe config: looks like a Traefik configuration: " + foreignAdvice(traefikConfig),
		"server: {port: 8000}\nhttp: {static_dir: ./static}\n": files, "server: {static_dir: ./static}\n": files,
		"server: {redirect_instructions: [{/home: /index.html}]}\nhttp: {static_dir: ./static}\n": files,
		routing(`"__default__": {spa_fallback: true, root: ./dist}`):                              files,
	} {
		_, problems := Parse([]byte(document), nil)
		if !problems.HasErrors() || !strings.Contains(joined(problems), message+", or use --allow-empty") {
			t.Errorf("%s: %s", document, joined(problems))
		}
		for _, tolerance := range []Tolerance{AllowEmpty, AcceptedBefore} {
			if r, problems := Parse([]byte(document), nil, tolerance); r == nil ||
				!strings.Contains(joined(problems), "warning: "+message) {
				t.Errorf("%s, tolerated: %s", document, joined(problems))
			}
		}
	}
}

func TestAllProblemsAreReported(t *testing.T) {
	wantProblems(t, `server:
  port: 99999
  reverse_proxy:
    - path: api
      host: http://x:3000
      port: "http"
    - path: /b
      hosts: ["https://b.example.com/x"]
      health_check: {type: http, interval: 5}
ssl:
  enabled: true
`, nil,
		"2: server.port: 99999 is out of range: expected an integer from 1 to 65535",
		`4: server.reverse_proxy[0].path: "api" does not begin with "/": use "/api"`,
		`5: server.reverse_proxy[0].host: "http://x:3000" must contain only a host: use host: x and port: 3000`,
		`6: server.reverse_proxy[0].port: "http" is not valid here: expected an integer from 1 to 65535`,
		`8: server.reverse_proxy[1].hosts[0]: "https://b.example.com/x" must contain only a host: use b.example.com, and put the rest in path`,
		`9: server.reverse_proxy[1].health_check.interval: 5 has no unit: use "5s" for seconds (valid units are ms, s, m and h)`,
		"11: ssl.enabled: TLS requires a certificate: "+
			"set cert_file to the path of a PEM file, or use acme to obtain a certificate automatically",
		"11: ssl.enabled: TLS requires a private key: set key_file to the path of a PEM file",
	)
}

func TestManyProblemsAreCounted(t *testing.T) {
	var document strings.Builder
	document.WriteString("server:\n  reverse_proxy:\n")
	for range 150 {
		document.WriteString("    - {path: x, websocket: true}\n")
	}
	_, problems := Parse([]byte(document.String()), nil)
	if len(problems) != syntax.MaxProblems+1 {
		t.Fatalf("%d problems", len(problems))
	}
	if got, want := problems[syntax.MaxProblems].String(), "102: and 50 more errors and 150 more warnings not shown here"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if !slices.IsSortedFunc(problems, func(a, b Problem) int { return a.Line - b.Line }) {
		t.Error("problems are not sorted by line")
	}
}

func TestErrorsTakePrecedenceOverWarnings(t *testing.T) {
	document := "server:\n  reverse_proxy:\n" + strings.Repeat("    - {path: /a, host: a, weight: 1, websocket: true}\n", 1) +
		strings.Repeat("    - {websocket: true}\n", 300) + "    - {port: 0}\n"
	_, problems := Parse([]byte(document), nil)
	errorLines := []int{}
	for _, p := range problems {
		if !p.Warning {
			errorLines = append(errorLines, p.Line)
		}
	}
	if !slices.Equal(errorLines, []int{3, 304}) {
		t.Errorf("errors on lines %v", errorLines)
	}
}

func TestParseIsDeterministic(t *testing.T) {
	var document strings.Builder
	document.WriteString("server:\n  reverse_proxy:\n")
	for i := range 200 {
		fmt.Fprintf(&document, "    - {path: /r%d, hosts: [b.example.com, a.example.com], port: %d}\n", i%50, 1000+i)
	}
	first := mustParse(t, document.String(), nil)
	for range 5 {
		again := mustParse(t, document.String(), nil)
		if changes := diff.Resources(first, again); changes != nil {
			t.Fatalf("differs from itself: %v", changes)
		}
	}
}

func TestNamedFiles(t *testing.T) {
	got := namedFiles([]byte(`
server:
  port: nonsense
  reverse_proxy:
    - {path: /a, ssl: true, tls: {ca_file: ca.pem, cert_file: c.pem, key_file: k.pem}}
    - {path: /b, ssl: true, tls: {ca_file: ca.pem, cert_file: "", key_file: only-key.pem}}
    - {path: no-slash, ssl: true, tls: {ca_file: other.pem}}
ssl: {enabled: true, cert_file: ./ssl/cert.pem, key_file: ./ssl/key.pem}
`))
	want := []string{"ca.pem", "c.pem", "k.pem", "only-key.pem", "other.pem", "./ssl/cert.pem", "./ssl/key.pem"}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	if got := namedFiles([]byte("ssl: {enabled: false, cert_file: a, key_file: b}")); got != nil {
		t.Errorf("files of an ssl section that is off: %q", got)
	}
	if got := namedFiles([]byte("a: [")); got != nil {
		t.Errorf("files of no YAML: %q", got)
	}
}

func TestEmptyConfigs(t *testing.T) {
	for name, test := range map[string]struct{ document, want string }{
		"empty":          {"", "1: empty config: add a server section"},
		"blank":          {"\n\n  \n", "1: empty config: add a server section"},
		"comments alone": {"# nothing\n", "1: empty config: add a server section"},
		"null":           {"~\n", "1: empty config: add a server section"},
		"marker alone":   {"---\n", "2: empty config: add a server section"},
	} {
		t.Run(name, func(t *testing.T) { wantProblems(t, test.document, nil, test.want) })
	}
}

func TestDuplicateKeysNameBothLines(t *testing.T) {
	wantProblems(t, "server:\n  port: 80\n  host: a\n  port: 81\n", nil,
		`4: server: duplicate key "port", first on line 2: keep only one`)
	wantProblems(t, routeEntry("path: /a\nport: 1\npath: /b"), nil,
		`5: server.reverse_proxy[0]: duplicate key "path", first on line 3: keep only one, or begin a new route with "- "`)
	var many strings.Builder
	for i := range 40 {
		fmt.Fprintf(&many, "k%d: 1\n", i)
	}
	_, problems := Parse([]byte("http:\n  "+strings.ReplaceAll(many.String(), "\n", "\n  ")+"k3: 2\n"), nil)
	if got, want := problems[1].String(), `42: http: duplicate key "k3", first on line 5: keep only one`; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestAliasesAndMergeKeys(t *testing.T) {
	r := mustParse(t, `
server:
  reverse_proxy:
    - &base
      path: /a
      host: a.internal
      preserve_host: true
      health_check: &check {type: http}
    - <<: *base
      path: /b
    - <<: [{port: 81, host: c.internal}, *base]
      path: /c
    - path: /d
      health_check: *check
`, nil)
	want := "/a -> a.internal:80 (host kept)\n/b -> a.internal:80 (host kept)\n/c -> c.internal:81 (host kept)\n/d -> localhost:80"
	if got := outline(r); got != want {
		t.Errorf("got:\n%s\nwant:\n%s", got, want)
	}
	if r.Pools["/d"].HealthCheck.Path != "/" {
		t.Error("the alias of a health check was lost")
	}
}

func TestUnreadableTrees(t *testing.T) {
	bomb := "a: &a [x,x,x,x,x,x,x,x,x,x]\n"
	for i := 'b'; i <= 'k'; i++ {
		bomb += fmt.Sprintf("%c: &%c [%s]\n", i, i, strings.TrimSuffix(strings.Repeat(fmt.Sprintf("*%c,", i-1), 10), ","))
	}
	for name, test := range map[string]struct{ document, want string }{
		"alias bomb":      {"server: {}\n" + bomb, "8: g: more than 6,000,000 values after alias expansion: use fewer aliases"},
		"alias of itself": {"server: &s\n  a: *s\n", "2: server.a: the alias *s is recursive: replace it with a value"},
		"merge of itself": {"server: &s\n  <<: *s\n", `2: server."<<": the alias *s is recursive: replace it with a value`},
		"merge of text":   {"server:\n  <<: x\n", `2: server: "<<" merges only mappings: expected an alias of a mapping, such as *defaults`},
		"flow depth": {"ssl: " + strings.Repeat("[", 100) + strings.Repeat("]", 100),
			"1: ssl" + strings.Repeat("[0]", 63) + ": nested too deeply"},
		"library depth": {strings.Repeat("[", 20000), "1: nested too deeply"},
		"list as a key": {"server: {}\n[a]: b\n", `2: non-string key: use "key: value", and quote text that begins with { or [`},
		"own tag":       {"server: !!python/object {}\n", `1: server: unknown tag "!!python/object": remove it`},
		"binary tag":    {"server: {host: !!binary aGVsbG8=}\n", `1: server.host: unknown tag "!!binary": remove it`},
	} {
		t.Run(name, func(t *testing.T) {
			_, problems := Parse([]byte(test.document), nil)
			if !strings.Contains(joined(problems), test.want) || !problems.HasErrors() {
				t.Errorf("got:\n%s\nwant among them:\n%s", joined(problems), test.want)
			}
		})
	}
}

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
	err := filepath.WalkDir("..", func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if name := entry.Name(); entry.IsDir() && (name == "bin" || name == "node_modules" || name == ".git") {
			return fs.SkipDir // other programs change these while the test runs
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
