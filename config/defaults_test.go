package config

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/diff"
)

// The configs in each pair are equivalent: one uses defaults, the other sets every option in its route.
func TestDefaultsEqualExplicitOptions(t *testing.T) {
	for name, c := range map[string]struct{ defaults, routes, written string }{
		"an option":     {"preserve_host: true", "{path: /a}", "{path: /a, preserve_host: true}"},
		"a route's own": {"preserve_host: true", "{path: /a, preserve_host: false}", "{path: /a}"},
		"a section as a whole": {"timeouts: {idle: 1s, request: 2s}", "{path: /a, timeouts: {idle: 5s}}",
			"{path: /a, timeouts: {idle: 5s}}"},
		"a section of defaults": {"retries: {attempts: 5}", "{path: /a}", "{path: /a, retries: {attempts: 5}}"},
		"off": {"rate_limit: {requests: 5}, sticky: {}, slow_start: 5s, max_body_bytes: 9",
			"{path: /a, rate_limit: off, sticky: false, slow_start: off, max_body_bytes: off}", "{path: /a}"},
		"no headers": {"request_headers: {remove: [Cookie]}, response_headers: {remove: [Server]}",
			"{path: /a, request_headers: {}, response_headers: off}", "{path: /a}"},
		"off without defaults": {"", "{path: /a, retries: off, health_check: off, timeouts: off}",
			"{path: /a, retries: {attempts: 0}, health_check: {type: none}, timeouts: {response_header: 0s, idle: 0s, " +
				"websocket_idle: 0s}}"},
		"off for all": {"retries: off", "{path: /a}, {path: /b, retries: {attempts: 1}}",
			"{path: /a, retries: {attempts: 0}}, {path: /b, retries: {attempts: 1}}"},
		"entries of one route": {"preserve_host: true",
			"{path: /a, host: x}, {path: /a, host: y, preserve_host: false}", "{path: /a, host: x}, {path: /a, host: y}"},
		"a redirect": {"preserve_host: true, timeouts: {idle: 1s}, response_headers: {set: {A: b}}",
			"{path: /a, redirect: {to: /b}}", "{path: /a, redirect: {to: /b}, response_headers: {set: {A: b}}}"},
		"an expression": {"strip_path: true, response_headers: {set: {A: '{path}'}}",
			"{path: ^/a, match: regex}", "{path: ^/a, match: regex, response_headers: {set: {A: '{path}'}}}"},
		"a Host of the route": {"preserve_host: true", "{path: /a, request_headers: {set: {Host: b}}}",
			"{path: /a, request_headers: {set: {Host: b}}}"},
		"without TLS": {"tls: {insecure_skip_verify: true}", "{path: /a}", "{path: /a}"},
		"TLS": {"tls: {insecure_skip_verify: true}", "{path: /a, ssl: true, port: 443}",
			"{path: /a, ssl: true, port: 443, tls: {insecure_skip_verify: true}}"},
		"a slow start of no use": {"slow_start: 5s", "{path: /a, load_balancing: {policy: maglev}}, {path: /b}",
			"{path: /a, load_balancing: {policy: maglev}}, {path: /b, slow_start: 5s}"},
		"rewrite_redirects": {"rewrite_redirects: off", "{path: /a}, {path: /b, rewrite_redirects: true}",
			"{path: /a, rewrite_redirects: false}, {path: /b}"},
	} {
		document := func(defaults, routes string) string {
			return "server: {reverse_proxy: [" + routes + "], defaults: {" + defaults + "}}"
		}
		got, want := mustParse(t, document(c.defaults, c.routes), nil), mustParse(t, document("", c.written), nil)
		if changes := diff.Resources(want, got); changes != nil {
			t.Errorf("%s: %s", name, changesText(changes))
		}
		for route := range want.Routes {
			if !proto.Equal(got.Routes[route], want.Routes[route]) || !proto.Equal(got.Pools[route], want.Pools[route]) {
				t.Errorf("%s: the resources differ:\n%v %v\n%v %v", name, got.Routes[route], got.Pools[route],
					want.Routes[route], want.Pools[route])
			}
		}
	}
}

func TestDefaultsApplyToLocations(t *testing.T) {
	r := mustParse(t, `{server: {defaults: {preserve_host: true}}, extensions: [{type: routing, `+
		`config: {regex_locations: {/a: {proxy_pass: "http://b:1"}}}}]}`, nil)
	if len(r.Routes) != 1 || !r.Routes["~ ^/a"].GetPreserveHost() {
		t.Errorf("%v", r.Routes)
	}
}

func TestProblemsInDefaultsAreReportedOnce(t *testing.T) {
	document := func(defaults string, routes ...string) string {
		return "server:\n  defaults: {" + defaults + "}\n  reverse_proxy:\n    - " + strings.Join(routes, "\n    - ") + "\n"
	}
	for _, c := range []struct{ document, problem string }{
		{document("timeouts: {idle: 5}", "{path: /a}", "{path: /b}"),
			`2: server.defaults.timeouts.idle: 5 has no unit: use "5s" for seconds (valid units are ms, s, m and h)`},
		{document("preserve_hosts: true", "{path: /a}", "{path: /b}"),
			"2: server.defaults.preserve_hosts: unknown key: did you mean preserve_host?"},
		{document("host: a", "{path: /a}", "{path: /b}"),
			"2: server.defaults.host: misplaced key: set it in each route that needs it"},
		{document("redirect: {to: /}", "{path: /a}"),
			"2: server.defaults.redirect: misplaced key: set it in each route that needs it"},
		{document("request_headers: {set: {A: '{user}'}}", "{path: /a}", "{path: /b}"),
			`2: server.defaults.request_headers.set.A: "{user}": {user} is not a known variable: ` +
				`use {path}, {host}, {query}, {client_ip}, or "{{" for a literal brace`},
		{document("preserve_host: true, request_headers: {set: {Host: a}}", "{path: /a}", "{path: /b}"),
			"2: server.defaults.preserve_host: cannot be combined with Host in request_headers: remove one of them"},
		{document("request_headers: {set: {Host: a}}", "{path: /a}", "{path: /b, preserve_host: true}"),
			"5: server.reverse_proxy[1].preserve_host: cannot be combined with Host in server.defaults.request_headers: " +
				"also set request_headers in this route, or remove this key"},
		{document("request_headers: {set: {A: '{host}'}}", "{path: /a}", "{path: '^/(?P<host>.)', match: regex}"),
			`5: server.reverse_proxy[1].path: "{host}", which server.defaults uses on line 2: ` +
				`{host} is both a variable and a capture group: rename the group`},
		{document("sticky: {}", "{path: /a, host: a}", "{path: /b, host: b}", "{path: /c, host: c}"),
			"2: server.defaults.sticky: warning: the routes on line 4 and line 5 share a cookie but have different backends, " +
				"so clients that use both would lose affinity: set sticky with a different cookie in one of them"},
	} {
		wantProblems(t, c.document, nil, c.problem)
	}
}
