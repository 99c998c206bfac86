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
		"path: /app, methods: [GET], redirect: {to: '/app/?x=1', status: 302}":                         "set match: exact",
		"path: /a, redirect: /b}\n    - {path: /b, redirect: /a":                                       "creates a redirect loop",
		"hosts: [a.com], redirect: 'http://b.com/'}\n    - {hosts: [b.com], redirect: 'http://a.com/'": "creates a redirect loop",
		"path: /app, match: exact, redirect: {to: /app/}":                                              "",
		"path: /, redirect: {to: 'https://{host}{path}'}":                                              "",
		"path: /, redirect: {to: 'https://www.a.com{path}'}":                                           "",
		"path: /, hosts: [a.com], redirect: {to: 'http://www.a.com{path}'}":                            "",
		"path: /old, redirect: {to: '/new{path}'}":                                                     "",
		"path: /, redirect: {to: /web}}\n    - {path: /web":                                            "",
		"path: /, redirect: {to: /web/x}}\n    - {path: /web/x, match: exact, methods: [GET]":          "",
		"path: '^/old/(.*)', match: regex, redirect: {to: /new/$1}":                                    "",
		"path: /form, methods: [POST], redirect: {to: /form, status: 303}":                             "",
		"path: /, headers: {X-Forwarded-Proto: http}, redirect: {to: 'http://{host}:8000{path}'}":      "",
		"path: /, query: {old: '1'}, redirect: {to: '/?'}":                                             "",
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
		"listeners: [http], redirect: {to: 'https://{host}{path}'}":                                                        "",
		"listeners: [http], redirect: {to: 'http://{host}{path}'}":                                                         "creates a redirect loop",
		"listeners: [main, http], redirect: {to: 'https://{host}{path}'}":                                                  "creates a redirect loop",
		"redirect: {to: 'http://{host}{path}'}":                                                                            "creates a redirect loop",
		"redirect: {to: 'http://{host}:8081{path}'}":                                                                       "",
		"listeners: [main, internal], redirect: {to: 'http://{host}:8081{path}'}":                                          "creates a redirect loop",
		"listeners: [internal], redirect: {to: '/x{path}'}":                                                                "creates a redirect loop",
		"listeners: [main], redirect: {to: 'http://{host}:8081/'}}\n    - {listeners: [internal], https: {redirect: true}": "creates a redirect loop",
		"path_regex: ^/, redirect: {to: '/x{path}'}":                                                                       "creates a redirect loop",
		"path_regex: ^/$, redirect: {to: /x}}\n    - {host: a, port: 1":                                                    "",
		"redirect: {to: 'http://{host}:8082{path}'}":                                                                       "creates a redirect loop",
		"redirect: {to: /x}}\n    - {path: /x, listeners: [main, second], host: a, port: 1":                                "",
		"listeners: [main], redirect: {to: /x}}\n    - {path: /x, host: a, port: 1":                                        "",
		"listeners: [internal], redirect: {to: /x}}\n    - {path: /x, host: a, port: 1":                                    "set match: exact",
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

func TestOwnListenerWarning(t *testing.T) {
	const internal = "listeners: [{name: internal, port: 9000}], "
	to := func(address string) string { return "reverse_proxy: [{backends: ['" + address + "']}]" }
	for server, want := range map[string]string{ // the listener in the warning, or ""
		"reverse_proxy: [{port: 8000}]":                "main",
		"port: 80, reverse_proxy: [{host: localhost}]": "main",
		to("127.0.0.1:8000"):                           "main",
		to("127.0.0.2:8000"):                           "main",
		to("[::1]:8000"):                               "main",
		to("0.0.0.0:8000"):                             "main",
		to("https://App.LOCALHOST:8000"):               "main",
		"host: 0.0.0.0, " + to("localhost:8000"):       "main",
		"host: localhost, " + to("127.0.0.1:8000"):     "main",
		"host: 10.0.0.1, " + to("10.0.0.1:8000"):       "main",
		internal + to("localhost:9000"):                "internal",

		"reverse_proxy: [{split: [{weight: 1, backends: ['a:1']}, {weight: 1, backends: ['localhost:8000']}]}]":      "main",
		"reverse_proxy: [{host: a, mirror: {host: localhost, port: 8000}}]":                                          "main",
		"defaults: {mirror: {host: localhost, port: 8000}}, reverse_proxy: [{host: a}, {path: /b, host: b}]":         "main",
		"tcp: [{name: db, listen: 5432, backends: ['127.0.0.1:5432']}]":                                              "db",
		"listeners: [{name: internal, port: 9000, default: true}], reverse_proxy: [{host: localhost, port: 9000}]":   "internal",
		internal + "reverse_proxy: [{port: 9000}, {listeners: [internal], host: a}]":                                 "",
		"tcp: [{name: db, listen: 5432, backends: ['127.0.0.1:8000']}], reverse_proxy: [{host: a}]":                  "",
		"port: 80, defaults: {mirror: {host: localhost}}, reverse_proxy: [{respond: {}}]":                            "",
		"port: 80, reverse_proxy: [{backends: [{service: api}, 'unix:/run/a.sock']}, {path: /a, redirect: /b/page}]": "",

		to("127.0.0.1:8001"):                       "",
		to("10.0.0.1:8000"):                        "",
		"host: 10.0.0.1, " + to("127.0.0.1:8000"):  "",
		"host: 127.0.0.1, " + to("127.0.0.2:8000"): "",
		"host: 0.0.0.0, " + to("[::1]:8000"):       "",
	} {
		resources, problems := Parse([]byte("server: {"+server+"}"), nil)
		switch got := joined(problems); {
		case resources == nil, want == "" && got != "":
			t.Errorf("%s: got %q, want no problem", server, got)
		case want != "" && (len(problems) != 1 || !strings.Contains(got, "own listener "+want+",")):
			t.Errorf("%s: got %q, want one warning about the listener %s", server, got, want)
		}
	}
}

func TestOwnListenerWarningCoversLocations(t *testing.T) {
	_, problems := Parse([]byte("extensions: [{type: routing, config: {regex_locations: "+
		"{/a: {proxy_pass: 'http://localhost:8000'}}}}]"), nil)
	if got := joined(problems); !strings.Contains(got, "own listener main") {
		t.Errorf("got %q, want a warning about the listener", got)
	}
}

func TestTeamsHaveNoOwnListeners(t *testing.T) {
	const document = "server: {reverse_proxy: [{hosts: [a.test], port: 8000}]}"
	wantProblems(t, "team: shop\n"+document, nil)
	if _, problems := Parse([]byte(document), nil, ForTeam); len(problems) > 0 {
		t.Errorf("got %q, want no problem", problems)
	}
}
