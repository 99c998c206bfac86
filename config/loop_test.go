package config

import (
	"strings"
	"testing"
)

func TestRedirectLoops(t *testing.T) {
	for document, want := range map[string]string{
		"path: /app, redirect: {to: /app/}":                                   "set match: exact",
		"path: /app, redirect: {to: /app/new}":                                "set match: exact",
		"path: /, redirect: {to: /index.html}":                                "set match: exact",
		"path: /a, match: exact, redirect: {to: /a}":                          "use a different path",
		"path: /, redirect: {to: '{path}'}":                                   "use a different path",
		"path: /, redirect: {to: '/new{path}'}":                               "use a different path",
		"path: '^/a/(?P<x>.*)', match: regex, redirect: {to: '/a/b/{x}'}":     "use a different path",
		"path: /, hosts: [a.com], redirect: {to: 'http://{host}:8000{path}'}": "use a different path",
		"path: /, hosts: [a.com, www.a.com], redirect: {to: 'http://www.a.com{path}'}": "warning: " +
			"\"http://www.a.com{path}\" creates a redirect loop",
		"path: /app, methods: [GET], redirect: {to: '/app/?x=1', status: 302}":                    "set match: exact",
		"path: /app, match: exact, redirect: {to: /app/}":                                         "",
		"path: /, redirect: {to: 'https://{host}{path}'}":                                         "",
		"path: /, redirect: {to: 'https://www.a.com{path}'}":                                      "",
		"path: /, hosts: [a.com], redirect: {to: 'http://www.a.com{path}'}":                       "",
		"path: /old, redirect: {to: '/new{path}'}":                                                "",
		"path: /, redirect: {to: /web}}\n    - {path: /web":                                       "",
		"path: /, redirect: {to: /web/x}}\n    - {path: /web/x, match: exact, methods: [GET]":     "",
		"path: '^/old/(.*)', match: regex, redirect: {to: /new/$1}":                               "",
		"path: /form, methods: [POST], redirect: {to: /form, status: 303}":                        "",
		"path: /, headers: {X-Forwarded-Proto: http}, redirect: {to: 'http://{host}:8000{path}'}": "",
		"path: /, query: {old: '1'}, redirect: {to: '/?'}":                                        "",
	} {
		_, problems := parse([]byte("server:\n  reverse_proxy:\n    - {"+document+"}\n"), nil, today)
		if got := joined(problems); want == "" && got != "" || !strings.Contains(got, want) {
			t.Errorf("%s: %q, want %q", document, got, want)
		}
	}
	wantProblems(t, "server: {port: 443, reverse_proxy: [{path: /, redirect: {to: 'https://{host}{path}'}}]}\n"+
		"ssl: {enabled: true, cert_file: ./ssl/cert.pem, key_file: ./ssl/key.pem}",
		sslFiles(t), `1: server.reverse_proxy[0].redirect: warning: "https://{host}{path}" creates a redirect loop: `+
			`use a different path or host, or remove the route`)
}

// A redirect can lead to another listener that serves the same route.
func TestRedirectLoopsBetweenListeners(t *testing.T) {
	const end = "ssl: {enabled: true, cert_file: ./ssl/cert.pem, key_file: ./ssl/key.pem}\n"
	for route, want := range map[string]string{
		"listeners: [http], redirect: {to: 'https://{host}{path}'}":                         "",
		"listeners: [http], redirect: {to: 'http://{host}{path}'}":                          "creates a redirect loop",
		"listeners: [main, http], redirect: {to: 'https://{host}{path}'}":                   "creates a redirect loop",
		"redirect: {to: 'http://{host}{path}'}":                                             "creates a redirect loop",
		"redirect: {to: 'http://{host}:8081{path}'}":                                        "",
		"listeners: [main, internal], redirect: {to: 'http://{host}:8081{path}'}":           "creates a redirect loop",
		"listeners: [internal], redirect: {to: '/x{path}'}":                                 "creates a redirect loop",
		"redirect: {to: 'http://{host}:8082{path}'}":                                        "creates a redirect loop",
		"redirect: {to: /x}}\n    - {path: /x, listeners: [main, second], host: a, port: 1": "",
		"listeners: [main], redirect: {to: /x}}\n    - {path: /x, host: a, port: 1":         "",
		"listeners: [internal], redirect: {to: /x}}\n    - {path: /x, host: a, port: 1":     "set match: exact",
	} {
		document := "server:\n  port: 443\n  http_port: 80\n" +
			"  listeners: [{name: internal, port: 8081}, {name: second, port: 8082, default: true}]\n" +
			"  reverse_proxy:\n    - {" + route + "}\n" + end
		_, problems := parse([]byte(document), memory(sslFiles(t)), today)
		if got := joined(problems); want == "" && got != "" || !strings.Contains(got, want) {
			t.Errorf("%s: %q, want %q", route, got, want)
		}
	}
}

func TestHeadersInWrongDirection(t *testing.T) {
	const at = "3: server.reverse_proxy[0]."
	for written, want := range map[string]string{
		"request_headers: {set: {Set-Cookie: a=b}}": "request_headers.set.Set-Cookie: warning: " +
			"Set-Cookie is a response header: move it under response_headers",
		"request_headers: {add: {Strict-Transport-Security: max-age=1}}": "request_headers.add.Strict-Transport-Security: " +
			"warning: Strict-Transport-Security is a response header: move it under response_headers",
		"request_headers: {set: {Access-Control-Allow-Origin: '*'}}": "request_headers.set.Access-Control-Allow-Origin: " +
			"warning: Access-Control-Allow-Origin is a response header: move it under response_headers",
		"request_headers: {set: {Server: a}}": "request_headers.set.Server: warning: " +
			"Server is a response header: move it under response_headers",
		"response_headers: {set: {Authorization: a}}": "response_headers.set.Authorization: warning: " +
			"Authorization is a request header: move it under request_headers",
		"response_headers: {set: {X-A: a}, remove: [x-a]}": "response_headers: warning: " +
			"X-A is in both the set and remove sections: keep only one entry",
	} {
		wantProblems(t, routeEntry(written), nil, at+want)
	}
}
