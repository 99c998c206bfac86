package config

import (
	"strings"
	"testing"
)

// wantWarning checks that a config is valid and that its problems contain want. An empty want means no
// problems.
func wantWarning(t *testing.T, document, want string) {
	t.Helper()
	resources, problems := parse([]byte(document), memory(nil), today)
	switch got := joined(problems); {
	case resources == nil:
		t.Errorf("%s\ngot errors, want none:\n%s", document, got)
	case want == "" && got != "", !strings.Contains(got, want):
		t.Errorf("%s\ngot problems:\n%s\nwant %q", document, got, want)
	}
}

func TestSuspectedMistakesAreWarnings(t *testing.T) {
	for route, want := range map[string]string{
		"{path: /doc, redirect: {to: 'https://notes.example/1/$FILE/a.pdf'}}":     `"$FILE" is an unfilled placeholder`,
		"{path: /old, redirect: {to: 'https://archive.example/web/*/a.com'}}":     `"*" is literal text`,
		"path: /fhir/Subscription/$status":                                        `"$status" is literal text`,
		"{path: /logs-*, strip_path: false}":                                      `"*" is literal text`,
		"request_headers: {set: {X-Qualifier: $LATEST}}":                          `"$LATEST" is an unfilled placeholder`,
		"request_headers: {set: {X-Frame-Options: SAMEORIGIN}}":                   "is a response header",
		"{query: {q: '*'}, respond: {status: 400}}":                               `"*" is compared literally`,
		"headers: {Accept-Version: ^2.0}":                                         `"^2.0" is compared literally`,
		"{path: /, redirect: {to: /app/}}":                                        "causing a redirect loop",
		"methods: [WEBSOCKET]":                                                    `"WEBSOCKET" is compared literally`,
		"{path: /logs-*, auth: false}":                                            `"*" is literal text`,
		"{ip: {allow: [10.0.0.1]}, request_headers: {set: {X-Version: $LATEST}}}": `"$LATEST" is an unfilled placeholder`,
	} {
		wantWarning(t, routeEntry(route), want)
	}
}

// If such a route fails to match its requests, another route serves them without the restriction.
func TestSuspectedMistakesInRestrictedRoutesAreErrors(t *testing.T) {
	const ip = "ip: {allow: [10.0.0.1]}"
	for _, routes := range []string{
		"{path: /admin*, " + ip + "}",
		"{path: /$PREFIX/admin, " + ip + "}",
		"{path: '^admin', match: regex, " + ip + "}",
		"{methods: ['!GET'], " + ip + "}",
		"{headers: {X-Admin: '*'}, " + ip + "}",
		"{path: '^/', match: regex}, {path: '^/admin', match: regex, " + ip + "}",
	} {
		if resources, problems := Parse([]byte("server: {reverse_proxy: ["+routes+"]}"), nil); resources != nil {
			t.Errorf("%s: got only %q, want an error", routes, problems)
		}
	}
	const password = "server: {reverse_proxy: [{}], locations: {/a: {auth: {type: basic, username: ann, password: $PASSWORD}}}}"
	if resources, problems := Parse([]byte(password), nil); resources != nil {
		t.Errorf("a placeholder as password: got only %q, want an error", problems)
	}
}

func TestSuspectedMistakesUnderInheritedRestrictions(t *testing.T) {
	const defaults = "defaults: {ip: {allow: [10.0.0.1]}}"
	const routes = "reverse_proxy: [{path: '/admin/:id'}, {path: /, ip: off}]"
	for server, wantValid := range map[string]bool{
		defaults + ", " + routes: false,
		routes + ", " + defaults: false,
		defaults + ", reverse_proxy: [{path: '/public/:id', ip: off}, {path: /}]":  true,
		defaults + ", reverse_proxy: [{path: '/admin/:id', auth: off}, {path: /}]": false,
		"defaults: {ip: off}, " + routes:                                           true,
	} {
		resources, problems := Parse([]byte("server: {"+server+"}"), nil)
		if got := resources != nil; got != wantValid {
			t.Errorf("%s: valid = %t, want %t; problems: %q", server, got, wantValid, problems)
		}
	}
}

func TestHostsWithoutBackend(t *testing.T) {
	const warning = "the route has no backend and defaults to localhost:80"
	for route, want := range map[string]string{
		"hosts: [a.example]":                          warning,
		"{hosts: [a.example], path: /api}":            warning,
		"{hosts: [a.example], port: 3000}":            "",
		"{hosts: [a.example], host: localhost}":       "",
		"{hosts: [a.example], backends: [{host: b}]}": "",
		"{hosts: [a.example], respond: {body: ok}}":   "",
	} {
		wantWarning(t, routeEntry(route), want)
	}
}

func TestUnknownGroupsInLocations(t *testing.T) {
	const proxy, misspelled = "proxy_pass: 'http://b', ", "{versoin} is not a capture group of the pattern, so it is literal text: " +
		"did you mean {version}?"
	for location, want := range map[string]string{
		proxy + "headers: ['X-V: {versoin}']":                 misspelled,
		proxy + "headers: ['X-V: ${versoin}']":                misspelled,
		proxy + "cache_control: 'max-age={versoin}'":          misspelled,
		"return: '301 /new/{versoin}'":                        misspelled,
		proxy + "headers: ['X-V: $versoin']":                  "did you mean {version}?",
		proxy + "headers: ['X-V: {tenant}']":                  "use (?P<tenant>…) in the pattern",
		proxy + "headers: ['X-V: {host}']":                    "use $host",
		proxy + "headers: ['X-V: {1}']":                       "use $1",
		proxy + "headers: ['X-V: $2']":                        "$2 is not a capture group",
		"return: '200 v{version}'":                            "return does not expand variables",
		proxy + "headers: ['X-V: {version} $1 ${version}']":   "",
		proxy + `headers: ['NEL: {"max_age": 60}']`:           "",
		proxy + "headers: [{literal: 'X-V: {versoin} $uri'}]": "",
	} {
		wantWarning(t, routing(`"~^/v(?P<version>[0-9]+)/": {`+location+"}"), want)
	}
}
