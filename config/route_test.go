package config

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/config/syntax"
)

func TestRouteNames(t *testing.T) {
	for entry, want := range map[string]string{
		"path: /api":                  "/api",
		"path: /api/":                 "/api",
		"{path: /api, name: ''}":      "/api",
		"{}":                          "/",
		"path: /":                     "/",
		"{path: /api, match: exact}":  "= /api",
		"{path: /api/, match: exact}": "= /api/",
		"{path: ^/x$, match: regex}":  "~ ^/x$",
		"{path: /api, hosts: [b.example.com, A.example.com]}":     "a.example.com,b.example.com /api",
		"{path: /api, match: exact, hosts: ['*.x.com', '[::1]']}": "*.x.com,::1 = /api",
		"path: /to/http://x":    "/to/http://x",
		"path: /a//b":           "/a//b",
		"path: /a%2Fb":          "/a%2Fb",
		"path: /:@!$&'()*+,;=~": "/:@!$&'()*+,;=~",
	} {
		r := mustParse(t, routeEntry(entry), nil)
		if got := strings.Join(names(r.Routes), "|"); got != want {
			t.Errorf("%s: got %q, want %q", entry, got, want)
		}
		if route := r.Routes[want]; route != nil && (route.Pool != want || r.Pools[want] == nil) {
			t.Errorf("%s: the pool is %q of %q", entry, route.Pool, names(r.Pools))
		}
	}
}

func TestPathProblems(t *testing.T) {
	const refused = " is not a normalized path: use "
	for path, want := range map[string]string{
		"":            `missing value: expected a path that begins with "/"`,
		"api":         `"api" does not begin with "/": use "/api"`,
		"~ ^/x":       `"~ ^/x" does not begin with "/": for a regex, set match: regex and put the regex in path`,
		"http://x/a":  `"http://x/a" is a URL: use hosts: [x] and path: /a`,
		"/a?b=c":      `"/a?b=c" has a query: use path: /a and query: {b: "c"}`,
		"/a#b":        `"/a#b" must contain only a path: use "/a"`,
		"/a/../b":     `"/a/../b"` + refused + `"/b"`,
		"/a/./b":      `"/a/./b"` + refused + `"/a/b"`,
		"/a/%2e%2E/b": `"/a/%2e%2E/b"` + refused + `"/b"`,
		"/a/..":       `"/a/.."` + refused + `"/"`,
		"/a/b/..":     `"/a/b/.."` + refused + `"/a"`,
		"/..":         `"/.." escapes the root "/": remove ".."`,
		"/%41":        `"/%41"` + refused + `"/A"`,
		"/%2f":        `"/%2f"` + refused + `"/%2F"`,
		"/a b":        `"/a b"` + refused + `"/a%20b"`,
		"/café":       `"/café"` + refused + `"/caf%C3%A9"`,
		`/a\b`:        `"/a\\b"` + refused + `"/a%5Cb"`,
		"/100%":       `"/100%" has an invalid percent-encoding: use %25 for a percent sign`,
		"/%zz":        `"/%zz" has an invalid percent-encoding: use %25 for a percent sign`,
		"/a//":        `"/a/"` + refused + `"/a"`,
		"/a\tb":       `"/a\tb" contains a control character: remove it`,
		"/" + strings.Repeat("a", syntax.MaxPathBytes): fmt.Sprintf("path too long: %d bytes (limit %d)",
			syntax.MaxPathBytes+1, syntax.MaxPathBytes),
	} {
		if got, err := syntax.CheckPath(path, true); err == nil || err.Error() != want {
			t.Errorf("%q gave %q, %v\nwant %s", path, got, err, want)
		}
	}
}

func TestNormalizedPathIsStable(t *testing.T) {
	for _, path := range []string{"/a/../b", "/a//../b", "/%41%2f%7e", "/a/./", "/a/b/../..", "//", "/..a", "/a b|c"} {
		normal, err := syntax.NormalizePath(path)
		if err != nil {
			t.Fatal(err)
		}
		if again, err := syntax.NormalizePath(normal); err != nil || again != normal {
			t.Errorf("%q became %q and then %q (%v)", path, normal, again, err)
		}
	}
}

func TestRegularExpressions(t *testing.T) {
	const path = "3: server.reverse_proxy[0].path: "
	for _, test := range []struct{ entry, want string }{
		{"{match: regex, path: '('}", path + `"(" is not a valid RE2 regex: missing closing ) in "("`},
		{"{match: regex, path: '(?=a)'}",
			path + `"(?=a)" has a lookaround, which RE2 does not support: match the excluded paths in an earlier route`},
		{"{match: regex, path: ''}", path + `missing value: expected a regex such as "^/v[0-9]+/"`},
		{"{match: regex}", `3: server.reverse_proxy[0].match: match: regex requires a pattern: set path, such as path: "^/v[0-9]+/"`},
		{"{match: regex, path: '" + strings.Repeat("x{999}", 11) + "'}",
			path + `"x{999}x{999}x{999}x{999}x{999}x{999}x{999}x{999}x{999}x{999}x{999}" compiles to more than 10000 ` +
				`instructions: use smaller repeat counts`},
		{`{match: regex, path: "a\nb"}`, path + `in double quotes \n is a control character: use single quotes`},
		{"{match: regex, path: '" + strings.Repeat("a", 1025) + "'}", path + "regex too long: 1025 bytes (limit 1024)"},
		{"{match: regex, path: ^/x, strip_path: true}",
			"3: server.reverse_proxy[0].strip_path: a regex cannot be stripped from a path: set strip_path: false, or remove the key"},
		{"{match: regexp, path: ^/x}", `3: server.reverse_proxy[0].match: "regexp" is not valid here: did you mean regex?`},
	} {
		_, problems := Parse([]byte(routeEntry(test.entry)), nil)
		if !strings.Contains(joined(problems), test.want) {
			t.Errorf("%s gave\n%s\nwant\n%s", test.entry, joined(problems), test.want)
		}
	}
}

func TestRegexOrder(t *testing.T) {
	r := mustParse(t, `
server:
  reverse_proxy:
    - {match: regex, path: z, port: 1}
    - {path: /a}
    - {match: regex, path: a}
    - {match: regex, path: z, port: 2}
    - {match: regex, path: m, strip_path: false}
`, nil)
	for name, want := range map[string]uint32{"~ z": 1, "~ a": 2, "~ m": 3, "/a": 0} {
		if got := r.Routes[name]; got.Order != want || got.StripPath != (want == 0) {
			t.Errorf("%s: order %d, strip_path %v", name, got.Order, got.StripPath)
		}
	}
}

func TestHosts(t *testing.T) {
	const host = "3: server.reverse_proxy[0].host: "
	for written, want := range map[string]string{
		"http://x:3000":         `"http://x:3000" must contain only a host: use host: x and port: 3000`,
		"https://x":             `"https://x" must contain only a host: use host: x and port: 443 and ssl: true`,
		"https://X.com/api":     `"https://X.com/api" must contain only a host: use host: x.com and port: 443 and ssl: true`,
		"wss://x:9":             `"wss://x:9" must contain only a host: use host: x and port: 9 and ssl: true`,
		"x:3000":                `"x:3000" must contain only a host: use host: x and port: 3000`,
		"x/api":                 `"x/api" must contain only a host: use host: x`,
		"'[::1]:80'":            `"[::1]:80" must contain only a host: use host: ::1 and port: 80`,
		"x:99999":               `"x:99999" is not a host: expected a host name or an IP address, without scheme, port or path`,
		"'::zz'":                `"::zz" is not a host: expected a host name or an IP address, without scheme, port or path`,
		"10.0.0.256":            `"10.0.0.256" is not an IPv4 address: expected four numbers from 0 to 255`,
		"10.0":                  `"10.0" is not an IPv4 address: expected four numbers from 0 to 255`,
		"fe80::1%eth0":          `"fe80::1%eth0" has a machine-specific IPv6 zone: remove %eth0`,
		"a..b":                  `"a..b" is not a host name: labels must not be empty`,
		"-a":                    `"-a" is not a host name: labels must not start or end with "-"`,
		"a b":                   `"a b" is not a host name: use only letters, digits, hyphens and dots`,
		"10.0.0.1.":             `"10.0.0.1." is not an IPv4 address: expected four numbers from 0 to 255`,
		"bücher.de":             `"bücher.de" is not a host name: internationalized names must use Punycode (xn--)`,
		"''":                    `missing value: expected a host name or an IP address`,
		strings.Repeat("a", 64): fmt.Sprintf("%q is not a host name: labels must be at most 63 characters long", strings.Repeat("a", 64)),
	} {
		wantProblems(t, routeEntry("host: "+written), nil, host+want)
	}
	for written, want := range map[string]string{
		"'[2001:DB8::1]'": "2001:db8::1", "'2001:db8:0::1'": "2001:db8::1", "10.0.0.1": "10.0.0.1",
		"API.Internal": "api.internal", "my_service": "my_service", "Example.com.": "example.com.", "localhost": "localhost",
	} {
		r := mustParse(t, routeEntry("host: "+written), nil)
		if got := r.Pools["/"].Backends[0].Host; got != want {
			t.Errorf("%s became %q, want %q", written, got, want)
		}
	}
	wantProblems(t, "server: {host: '*', reverse_proxy: [{}]}", nil,
		`1: server.host: "*" is not an address: omit host to listen on all addresses, or use 0.0.0.0 for all IPv4 addresses`)
	wantProblems(t, "server: {host: '0.0.0.0:80', reverse_proxy: [{}]}", nil,
		`1: server.host: "0.0.0.0:80" must contain only a host: use host: 0.0.0.0 and port: 80`)
}

func TestHostPatterns(t *testing.T) {
	for written, want := range map[string]string{
		".example.com":   `".example.com" begins with a dot: use "example.com", "*.example.com" or both`,
		"'*.a.com:443'":  `"*.a.com:443" has a port: use "*.a.com", which matches every port`,
		"':8080'":        `":8080" is a port, not a host: remove hosts to match every host`,
		"'{x}.a.com'":    `"{x}.a.com" is not a host name: use "*.a.com" to match any subdomain`,
		"'**.a.com'":     `"**.a.com" is not a host name: use "*.a.com" to match any subdomain`,
		"http://*.a.com": `"http://*.a.com" must contain only a host: use "*.a.com"`,
		"a.com/b":        `"a.com/b" must contain only a host: use a.com, and put the rest in path`,
		"$host":          `"$host" is literal text here: use a host name, or remove hosts to match every host`,
		"Host(`a.com`)":  "\"Host(`a.com`)\" is a Traefik rule: use \"a.com\"",
		"~^www": `"~^www" is a regular expression, not a host name: ` +
			`list each host, or "*.example.com" for any subdomain of example.com`,
		"'a.*.com'":      `"a.*.com" has a misplaced wildcard: use "*.example.com" or an exact host name`,
		"'*example.com'": `"*example.com" has a misplaced wildcard: use "*.example.com" or an exact host name`,
		"'*.*.com'":      `"*.*.com" is not a host pattern: use only letters, digits, hyphens and dots`,
		"'*.'":           `"*." is not a host pattern: labels must not be empty`,
		"a.com:80":       `"a.com:80" must contain only a host: use a.com`,
		"https://a.com/": `"https://a.com/" must contain only a host: use a.com`,
		"true":           `"true" is not valid here: expected a host such as api.example.com or "*.example.com"`,
	} {
		wantProblems(t, routeEntry("hosts: ["+written+"]"), nil, "3: server.reverse_proxy[0].hosts[0]: "+want)
	}
	wantProblems(t, routeEntry("{hosts: [a.com, A.com], port: 80}"), nil,
		`3: server.reverse_proxy[0].hosts[1]: warning: "a.com" is listed twice`)
	wantProblems(t, routeEntry("hosts: ["+strings.Repeat("a.com,", maxHosts)+"b.com]\nport: 80"), nil, manyTwice(maxHosts)...)
}

// manyTwice returns the warnings for a host that is listed n times.
func manyTwice(n int) []string {
	var want []string
	for i := 1; i < n; i++ {
		if i <= syntax.MaxProblems {
			want = append(want, fmt.Sprintf(`3: server.reverse_proxy[0].hosts[%d]: warning: "a.com" is listed twice`, i))
		}
	}
	return append(want, fmt.Sprintf("3: warning: and %d more warnings not shown here", n-1-syntax.MaxProblems))
}

func TestTrustedProxies(t *testing.T) {
	for written, want := range map[string]string{
		"10.0.0.1/8":  `"10.0.0.1/8" has host bits set: use 10.0.0.0/8, or omit the prefix length`,
		"10.0.0.0/33": `"10.0.0.0/33" is not a network: expected a CIDR prefix such as 10.0.0.0/8 or fd00::/8, or an address`,
		"example.com": `"example.com" is not a network: expected a CIDR prefix such as 10.0.0.0/8 or fd00::/8, or an address`,
		"''":          `"" is not a network: expected a CIDR prefix such as 10.0.0.0/8 or fd00::/8, or an address`,
	} {
		wantProblems(t, "server: {trusted_proxies: ["+written+"], reverse_proxy: [{}]}", nil, "1: server.trusted_proxies[0]: "+want)
	}
}

func TestEntriesOfOneRouteAreCombined(t *testing.T) {
	r := mustParse(t, `
server:
  reverse_proxy:
    - {path: /api, host: a, health_check: {type: http, path: /up}}
    - {path: /other, host: x}
    - {path: /api/, host: b, strip_path: false}
    - path: /api
      backends:
        - {host: c, weight: 3}
        - {host: d, weight: 0, ssl: true, port: 443}
    - {path: /api, match: exact, host: e}
    - {path: /api, hosts: [v.com, w.com], host: f}
    - {path: /api, hosts: [w.com, v.com], host: g}
`, nil)
	want := `/api -> a:80, b:80, c:80 weight 3, d:443 weight 0 ssl (path kept)
/other -> x:80
= /api -> e:80
v.com,w.com /api -> f:80, g:80`
	if got := outline(r); got != want {
		t.Errorf("got:\n%s\nwant:\n%s", got, want)
	}
	if r.Pools["/api"].HealthCheck.Path != "/up" {
		t.Error("the health check of one entry is not that of the route")
	}
	if r.Pools["/api"].Tls == nil || r.Pools["/other"].Tls != nil {
		t.Error("tls is there where a backend speaks it, and only there")
	}
}

func TestEntriesOfOneRouteMustAgree(t *testing.T) {
	files := sslFiles(t)
	for key, values := range map[string][2]string{
		"strip_path":    {"true", "false"},
		"preserve_host": {"true", "false"},
		"health_check":  {"{interval: 1s}", "{interval: 2s}"},
		"timeouts":      {"{connect: 1s}", "{connect: 5s}"},
		"tls":           {"{ca_file: ./ca.pem}", "{server_name: x}"},
	} {
		document := fmt.Sprintf("server:\n  reverse_proxy:\n    - {path: /a, host: a, port: 1, ssl: true, %s: %s}\n"+
			"    - {path: /a, host: b, port: 1, ssl: true, %s: %s}\n", key, values[0], key, values[1])
		wantProblems(t, document, files,
			fmt.Sprintf("4: server.reverse_proxy[1].%s: differs from the value on line 3, in another entry of the same route: "+
				"use the same value in both, or remove one", key))
	}
	mustParse(t, "server:\n  reverse_proxy:\n    - {path: /a, host: a, health_check: {interval: 1s}}\n"+
		"    - {path: /a, host: b, health_check: {interval: 1000ms, type: tcp}}\n", nil)
}

func TestOverlappingHosts(t *testing.T) {
	wantProblems(t, `server:
  reverse_proxy:
    - {path: /a, port: 80, hosts: [x.com, y.com]}
    - {path: /a, port: 80, hosts: [z.com, y.com]}
    - {path: /a, port: 80, hosts: ["*.com"]}
    - {path: /a}
`, nil, `4: server.reverse_proxy[1].hosts: "y.com" already has a route for /a on line 3: use the same hosts in both routes, or remove the overlap`)
}

func TestDuplicateBackends(t *testing.T) {
	document := "server:\n  reverse_proxy:\n    - {path: /a, host: A}\n    - {path: /a, host: a}\n"
	wantProblems(t, document, nil,
		"4: server.reverse_proxy[1]: warning: a:80 is already listed on line 3 of this route: the entries are merged into one backend with weight 2")
	if got := outline(mustParse(t, document, nil)); got != "/a -> a:80 weight 2" {
		t.Errorf("got %s", got)
	}
	wantProblems(t, routeEntry("backends:\n- {host: a, port: 443, ssl: true}\n- {host: a, port: 443, ssl: false}"), nil,
		"5: server.reverse_proxy[0].backends[1]: a:443 is already listed on line 4 of this route, with a different ssl setting: keep only one")
	wantProblems(t, routeEntry("backends:\n- {host: a, weight: 600}\n- {host: a, weight: 600}"), nil,
		"5: server.reverse_proxy[0].backends[1]: "+
			"a:80 is already listed on line 4 of this route, and the combined weight exceeds 1000: keep only one")
}

func TestWeights(t *testing.T) {
	wantProblems(t, routeEntry("backends: [{weight: 1001}]"), nil,
		"3: server.reverse_proxy[0].backends[0].weight: 1001 is out of range: expected an integer from 0 to 1000")
	wantProblems(t, routeEntry("backends: [{host: a, weight: 0}, {host: b, weight: 0}]"), nil,
		"3: server.reverse_proxy[0]: warning: every backend has weight 0: all requests will get 503")
}

func TestBackendsReplaceHost(t *testing.T) {
	const message = ": cannot be combined with backends: set it in backends, or remove backends"
	wantProblems(t, routeEntry("host: a\nport: 1\nssl: false\nbackends: [{host: b}]"), nil,
		"3: server.reverse_proxy[0].host"+message, "4: server.reverse_proxy[0].port"+message, "5: server.reverse_proxy[0].ssl"+message)
}

func TestTLSOnPort80Warning(t *testing.T) {
	const message = ": warning: the port defaults to 80 even with TLS: set port: 443, or port: 80 if that is intended"
	wantProblems(t, routeEntry("ssl: true"), nil, "3: server.reverse_proxy[0].ssl"+message)
	wantProblems(t, routeEntry("backends: [{ssl: true}]"), nil, "3: server.reverse_proxy[0].backends[0].ssl"+message)
}

// PyServe sends all requests to the first entry.
func TestSharedRouteWarning(t *testing.T) {
	const shared = "server.reverse_proxy[1]: warning: matches the same requests as the entry on line 3; " +
		"nodes balance across both backends, whereas the Python server uses only the first: remove this entry, or list both under backends"
	for entries, want := range map[string]string{
		"- {path: /api, port: 1}\n- {path: /api/, port: 2}\n- {path: /api, port: 3}":            "4: " + shared,
		"- {port: 1}\n- {path: /, port: 1, ssl: true, host: b}":                                 "4: " + shared,
		"- {path: /api, port: 1}\n- {path: /api, port: 2, timeouts: {connect: 1s}}":             "",
		"- {path: /api, port: 1}\n- {path: /api, port: 2}\n- {path: /api, port: 3, sticky: {}}": "",
		"- {path: /api, backends: [{port: 1}]}\n- {path: /api, port: 2}":                        "",
		"- {path: /api, port: 1, methods: [GET]}\n- {path: /api, port: 2, methods: [GET]}":      "",
	} {
		var problems []string
		if want != "" {
			problems = append(problems, want)
		}
		wantProblems(t, "server:\n  reverse_proxy:\n  "+strings.ReplaceAll(entries, "\n", "\n  "), nil, problems...)
	}
}
