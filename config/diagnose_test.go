package config

import (
	"encoding/binary"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/pyserve/pyserve/config/model"
)

func TestFilesOfOtherPrograms(t *testing.T) {
	for document, is := range map[string]string{
		"events {}\nhttp {\n  server {\n    listen 80;\n  }\n}\n":       "an nginx configuration",
		"server { listen 80; location / { proxy_pass http://a:1; } }\n": "an nginx configuration",
		"upstream a {\n  server a:1;\n}\n":                              "an nginx configuration",
		"shop.example.com {\n\treverse_proxy /api/* a:1\n}\n":           "a Caddyfile",
		":80\nfile_server\n":                                                                    "a Caddyfile",
		`{"apps": {"http": {"servers": {}}}}`:                                                   "a Caddy configuration",
		"defaults\n  mode http\nfrontend web\n  bind *:80\n":                                    "a HAProxy configuration",
		"<VirtualHost *:80>\nProxyPass /a http://a:1/\n</VirtualHost>\n":                        "an Apache configuration",
		"entryPoints:\n  web: {address: ':80'}\n":                                               "a Traefik configuration",
		"[http.routers.a]\n  rule = \"Path(`/a`)\"\n":                                           "a Traefik configuration",
		"version: '3'\nservices:\n  web: {image: nginx}\n":                                      "a Docker Compose file",
		"apiVersion: networking.k8s.io/v1\nkind: Ingress\nmetadata: {name: a}\n":                "a Kubernetes manifest",
		"apiVersion: v1\nkind: Service\n---\napiVersion: networking.k8s.io/v1\nkind: Ingress\n": "a Kubernetes manifest",
		"static_resources: {listeners: []}\n":                                                   "an Envoy configuration",
	} {
		wantProblems(t, document, nil, "1: not a PyServe config: looks like "+is+": "+foreignAdvice(is))
	}
	for _, document := range []string{
		"example.com {\n\treverse_proxy :3000\n}\n", "localhost\nrespond \"hi\"\n",
		"server {\n  listen 80;\n}\n",
	} {
		if _, problems := Parse([]byte(document), nil); !strings.Contains(joined(problems),
			"pyservectl convert") {
			t.Errorf("%q: got %q, want a hint at pyservectl convert", document, joined(problems))
		}
	}
	wantProblems(t, "type: routing\nconfig: {regex_locations: {}}\n", nil,
		"1: this is an extension file, not a config: reference it from a config, such as extensions: "+
			"[{type: routing, source: ./routing.yaml}]")
}

func TestInvalidConfigIsNotMistakenForOtherFormat(t *testing.T) {
	for _, document := range []string{
		"server:\n  reverse_proxy\n    - {path: /a}\n", "server:\n  port: 80\nservices: {}\n", "server: {port: 80\n",
		"defaults: {}\n", "reverse_proxy\n",
		"extensions:\n  - type: routing\n    config: |\n      location / {\n        return 200;\n      }\n",
	} {
		if _, problems := parse([]byte(document), nil, today); !problems.HasErrors() || strings.Contains(joined(problems), "but ") {
			t.Errorf("%s: %s", document, joined(problems))
		}
	}
}

func TestAddressKeysOfOtherProxies(t *testing.T) {
	const at, key = "3: server.reverse_proxy[0].", ": unknown key: use "
	for written, want := range map[string]string{
		"url: http://10.0.0.1:8000":           `url` + key + `host and port: "host: 10.0.0.1, port: 8000"`,
		"proxy_pass: https://user:hunter2@a/": `proxy_pass` + key + `host and port: "host: a, port: 443, ssl: true"`,
		"target: a:3000":                      `target` + key + `host and port: "host: a, port: 3000"`,
		"upstream: http://a:1/v2": `upstream` + key +
			`host and port: "host: a, port: 1"; the path "/v2" is dropped, because the backend receives the request's path`,
		"server: '[::1]:80'":                    `server` + key + `host and port: "host: '::1', port: 80"`,
		"address: localhost:3000":               `address` + key + `host and port: "host: localhost, port: 3000"`,
		"backend: a:1":                          `backend` + key + `host and port: "host: a, port: 1"`,
		"target: {}":                            `target` + key + `host and port, such as "host: 10.0.0.1, port: 8000"`,
		"servers: ['a:1', {url: 'http://b:2'}]": `servers` + key + `backends: [{host: a, port: 1}, {host: b, port: 2}]`,
		"upstreams: []":                         `upstreams` + key + `backends, as in [{host: 10.0.0.1, port: 8000}]`,
		"backends: [{address: 'a:1'}]":          `backends[0].address` + key + `host and port: "host: a, port: 1"`,
		"host: http://user:hunter2@a:1":         `host: "http://…@a:1" must contain only a host: use host: a and port: 1`,
	} {
		wantProblems(t, routeEntry(written), nil, at+want)
	}
}

func TestKeysForAnchors(t *testing.T) {
	document := "x-timeouts: &slow {request: 5m}\nx-any: [1, {a: b}]\nserver:\n  reverse_proxy:\n    - timeouts: *slow\n"
	r := mustParse(t, document, nil)
	wantProblems(t, document, nil)
	if got := model.TimeoutsOf(r.Routes["/"]).Request; got != 5*time.Minute {
		t.Errorf("the timeout is %s", got)
	}
	if err := compiledSchema(t).Validate(plain(t, document)); err != nil {
		t.Error(err)
	}
	wantProblems(t, ".common: &c {port: 1}\nserver: {reverse_proxy: [*c]}", nil,
		"1: \".common\": unknown key: use x-common for an anchor-only section")
	wantProblems(t, "x-a: &a {port: 1}\nx-b: &b {host: b}\n"+routeEntry("<<: *a\n<<: *b"), nil,
		`6: server.reverse_proxy[0]: duplicate "<<", first on line 5: use a single key with a list, such as <<: [*a, *b]`)
	wantProblems(t, "server: {x-a: 1}", nil, "1: server.x-a: "+nearestServerKeys("x-a"))
}

func TestKeysOfOtherProxies(t *testing.T) {
	const at = "3: server.reverse_proxy[0]."
	for written, want := range map[string]string{
		"location: /a":                 at + "location: unknown key: use path",
		"pathPrefix: /a":               at + "pathPrefix: unknown key: use path",
		"server_name: a.example.com":   at + "server_name: unknown key: use hosts",
		"client_max_body_size: 1m":     at + "client_max_body_size: unknown key: use max_body_bytes",
		"proxy_read_timeout: 60s":      at + "proxy_read_timeout: unknown key: use timeouts: {response_header: 60s}",
		"panic_percent: 0":             at + "panic_percent: unknown key: use load_balancing: {panic_percent: 0}",
		"lb_policy: first":             at + "lb_policy: unknown key: use load_balancing: {policy: round_robin}",
		"health_check: {uri: /health}": at + "health_check.uri: unknown key: use path",
	} {
		wantProblems(t, routeEntry(written), nil, want)
	}
	wantProblems(t, "server: {listen: 80, routes: []}", nil,
		"1: server.listen: unknown key: use host and port", "1: server.routes: unknown key: use reverse_proxy")
	wantProblems(t, "server:\nroutes: []\nssl: {certificate: a.pem, private_key: a.key}", nil,
		"2: routes: unknown key: use server: {reverse_proxy: []}",
		"3: ssl.certificate: unknown key: use cert_file", "3: ssl.private_key: unknown key: use key_file")
}

func TestAdviceForMisplacedOptions(t *testing.T) {
	for written, want := range map[string]string{
		"service: api":              "service: unknown key: use backends: [{service: api}]",
		"kubernetes: shop/api":      "kubernetes: unknown key: use backends: [{kubernetes: shop/api}]",
		"service: 'api:3000'":       `service: unknown key: use host and port: "host: api, port: 3000"`,
		"backends: ['service:api']": `backends[0]: "service:api" is not a backend address: use {service: api}`,
		"cache: 5m":                 `cache: "5m" is not valid here: use true, or {default_ttl: 5m}`,
	} {
		_, problems := Parse([]byte("server: {reverse_proxy: [{path: /, "+written+"}]}"), nil)
		if got := fmt.Sprint(problems); !strings.Contains(got, want) {
			t.Errorf("%s: got %s, want %s", written, got, want)
		}
	}
}

const plainDocument = `server:
  port: 8080
  reverse_proxy:
    - path: /api
      host: a.internal
      port: 3000
`

func TestEncodingsAndLineEndings(t *testing.T) {
	for name, document := range map[string]string{
		"UTF-16 of Windows":         string(inUTF16(plainDocument, binary.LittleEndian)),
		"UTF-16, the other order":   string(inUTF16(plainDocument, binary.BigEndian)),
		"UTF-16 without a mark":     string(inUTF16(plainDocument, binary.LittleEndian)[2:]),
		"two marks":                 "\uFEFF\uFEFF" + plainDocument,
		"line ends of Windows":      strings.ReplaceAll(plainDocument, "\n", "\r\n"),
		"line ends of old Macs":     strings.ReplaceAll(plainDocument, "\n", "\r"),
		"version 1.2":               "%YAML 1.2\n---\n" + plainDocument,
		"version 1.1":               "\uFEFF# a comment\n%YAML 1.1\r\n---\r\n" + plainDocument,
		"version without a marker":  "%YAML 1.2\n" + plainDocument,
		"end marker":                "---\n" + plainDocument + "...\n",
		"empty second document":     plainDocument + "---\n",
		"empty documents all round": "---\n# Source: a.yaml\n---\n" + plainDocument + "---\n# nothing\n---\n",
		"Markdown fence":            "```\n" + plainDocument + "```\n",
		"Markdown fence, indented":  "  ```yaml title=\"a.yaml\"\n" + plainDocument + "  ```\n",
		"line with a tab alone":     strings.Replace(plainDocument, "  port", "\t\n  port", 1),
		"JSON with last commas": `{"server": {"port": 8080, "reverse_proxy": [{"path": "/api", "host": "a.internal", ` +
			`"port": 3000,},],},}`,
		"Markdown fence of YAML": "\n```yaml\r\n" + plainDocument + "```",
		"JSON":                   `{"server": {"port": 8080, "reverse_proxy": [{"path": "\/api", "host": "a.internal", "port": 3000}]}}`,
		"JSON with tabs": "{\n\t\"server\": {\n\t\t\"port\":8080,\n\t\t\"reverse_proxy\":[\n" +
			"\t\t\t{\"path\":\"\\/api\",\"host\":\"a.internal\",\"port\":3000}\n\t\t]\n\t}\n}\n",
	} {
		t.Run(name, func(t *testing.T) {
			r := mustParse(t, document, nil)
			if got := outline(r); got != "/api -> a.internal:3000" || r.Listener.Port != 8080 {
				t.Errorf("got %s, port %d", got, r.Listener.Port)
			}
		})
	}
}

func TestJSONEscapes(t *testing.T) {
	r := mustParse(t, `{"server": {"reverse_proxy": [{"path": "/", "respond": {"body": "a\/b \ud83d\ude00 \\/"}}]}}`, nil)
	if got := r.Routes["/"].Respond.Body; got != `a/b 😀 \/` {
		t.Errorf("the body is %q", got)
	}
}

// yaml.v3 treats some characters as line breaks that editors do not, which ends a comment early.
func TestUnicodeLineSeparators(t *testing.T) {
	document := "server:\n  port: 80 # plain\u2028  host: a\n  reverse_proxy: [{}]\n"
	wantProblems(t, document, nil, "2: warning: invisible line separator (U+2028) in this line: remove it")
}

// Quoted text, comments and block scalars remain unchanged.
func TestOddCharactersInQuotedText(t *testing.T) {
	r := mustParse(t, "# “a”:\u00a0b {{ c }}\n"+
		routeEntry("respond:\n  body: |\n    “a”:\u00a0b\n    {{ c }} <% d %>\n  content_type: \"text\\/plain\""), nil)
	if got, want := r.Routes["/"].Respond.Body, "“a”:\u00a0b\n{{ c }} <% d %>\n"; got != want {
		t.Errorf("the body is %q, want %q", got, want)
	}
}

func TestOddCharactersAndPlaceholdersInValues(t *testing.T) {
	const at, filled = "3: server.reverse_proxy[0].", " is an unfilled placeholder: " +
		"replace it with the value, or declare it under variables and use \"${NAME}\" in quotes"
	for written, want := range map[string]string{
		"{path: /api\u00a0}":              at + `path: unexpected no-break space (U+00A0) after "/api": remove it`,
		"path: /a\u200bb":                 at + `path: unexpected zero-width space (U+200B) after "/a": remove it`,
		"{match: regex, path: \u2009^/a}": at + `path: warning: unexpected wide space (U+2009) before "^/a": remove it`,
		"path: “/shop”":                   at + `path: unexpected smart quote (U+201C) before "/shop": use the ASCII character (")`,
		"{hosts: [‘a.example.com’], port: 1}": at +
			`hosts[0]: unexpected smart quote (U+2018) before "a.example.com": use the ASCII character (')`,
		"po\u200brt: 80": at[:len(at)-1] + ": unexpected zero-width space (U+200B) in this key: remove it",
		"“port”: 80": at[:len(at)-1] +
			`: unexpected smart quote (U+201C) before this key: use the ASCII character (")`,
		"{path: /a, port：80}": at[:len(at)-1] +
			`: unexpected full-width colon (U+FF1A) after port: use the ASCII character (:)`,
		`path: "/${PREFIX}/api"`:          at + `path: "${PREFIX}"` + filled,
		"host: $API_HOST":                 at + `host: "$API_HOST"` + filled,
		"port: '{{ port }}'":              at + `port: "{{ port }}"` + filled,
		"host: {$HOST}":                   at + `host: "{$HOST}"` + filled,
		"port: {env.PORT}":                at + `port: "{env.PORT}"` + filled,
		"port: <%= port %>":               at + `port: "<%= port %>"` + filled,
		`{match: regex, path: "^/api\b"}`: at + `path: in double quotes \b is a control character: use single quotes`,
		`{ssl: true, port: 443, tls: {ca_file: "C:\new\both.pem"}}`: at +
			`tls.ca_file: in double quotes \n and \b are control characters: use single quotes`,
	} {
		wantProblems(t, routeEntry(written), nil, want)
	}
	wantProblems(t, "server: {reverse_proxy: [{}]}\nssl: {enabled: true, cert_file: \"C:\\new.pem\", key_file: “a”}", nil,
		`2: ssl.cert_file: in double quotes \n is a control character: use single quotes`,
		`2: ssl.key_file: unexpected smart quote (U+201C) before the value: use the ASCII character (")`)
	wantProblems(t, "server:\n  port: 80\n\u00a0\u00a0host: a\n", nil,
		`3: unexpected no-break space (U+00A0) before this key: use the ASCII character (" ")`)
	const space = ` unexpected no-break space (U+00A0) before this key: use the ASCII character (" ")`
	wantProblems(t, "server:\n\u00a0port: 80\n\u00a0port: 81\n", nil, "2:"+space, "3:"+space) // and no duplicate key
	// Valid dollar signs and braces.
	mustParse(t, routeEntry(`{match: regex, path: '^/(a$|\$metadata$|x{2})'}`), nil)
	mustParse(t, routeEntry(`path: /odata/$metadata`), nil)
}

// Smart quotes may be intentional, as in a page body, but most come from a word processor.
func TestTextInSmartQuotes(t *testing.T) {
	const warning = `: contains literal smart quotes: use ASCII quotes (") if they are not part of the text`
	for written, at := range map[string]string{
		"name: “shop”":                        "name",
		"headers: {X-V: “2”}":                 "headers.X-V",
		"response_headers: {set: {X: ‘a b’}}": "response_headers.set.X",
		"respond: {body: “ok”}":               "respond.body",
	} {
		r, problems := parse([]byte(routeEntry(written)), memory(nil), today)
		if want := "3: server.reverse_proxy[0]." + at + ": warning" + warning; r == nil || joined(problems) != want {
			t.Errorf("%s: %q, want %q", written, joined(problems), want)
		}
	}
	mustParse(t, routeEntry(`respond: {body: "“ok”"}`), nil)
}

func TestVariablesAndPatternsOfOtherPrograms(t *testing.T) {
	const at = "3: server.reverse_proxy[0]."
	for written, want := range map[string]string{
		`request_headers: {set: {X-A: "%{HTTP_HOST}"}}`: `request_headers.set.X-A: "%{HTTP_HOST}" is literal text here: use {host}`,
		`request_headers: {set: {X-A: "%DOWNSTREAM_REMOTE_ADDRESS%"}}`: `request_headers.set.X-A: warning: ` +
			`"%DOWNSTREAM_REMOTE_ADDRESS%" is literal text here: use {client_ip}`,
		`request_headers: {set: {X-A: "%[src]"}}`: `request_headers.set.X-A: warning: "%[src]" is literal text here: use {client_ip}`,
		`request_headers: {set: {X-A: "{{ .Values.a }}"}}`: `request_headers.set.X-A: warning: ` +
			`"{{ .Values.a }}" is an unfilled placeholder: replace it with the value, or declare it under variables and use "${NAME}" in quotes`,
		`request_headers: {set: {X-A: $client_ip}}`: `request_headers.set.X-A: warning: $client_ip is literal text here: use {client_ip}`,
		`{path: /a, redirect: {to: "/new/:splat"}}`: `redirect.to: warning: ":splat" is literal text here: ` +
			`use {path}, or set match: regex with a group, such as "^/old/(?P<rest>.*)", and use {rest}`,
		`{path: /a, redirect: {to: '/new/\1'}}`: `redirect.to: \1 is not a capture group here: use $1`,
		`headers: {":authority": a.com}`:        `headers.":authority": :authority is not a header: use hosts`,
		`headers: {X-A: "*"}`: `headers.X-A: warning: "*" is compared literally: ` +
			`use {present: true} to match every value`,
		`headers: {X-A: "~^2"}`:           `headers.X-A: warning: "~^2" is compared literally: use {regex: '^2'}`,
		`query: {a: "/^2$/"}`:             `query.a: warning: "/^2$/" is compared literally: use {regex: '^2$'}`,
		`{match: regex, path: "/api/**"}`: `path: "/api/**" is a prefix: use match: prefix and path: /api`,
		`{match: regex, path: "^/(?!a)"}`: `path: "^/(?!a)" has a lookaround, ` +
			`which RE2 does not support: match the excluded paths in an earlier route`,
	} {
		wantProblems(t, routeEntry(written), nil, at+want)
	}
	if r := only(t, routeEntry(`{path: "^/a/(?P<id>.*)", match: regex, `+
		`request_headers: {set: {X-A: "$id ${id}"}}}`)); r.RequestHeaders.Set[0].Value != "{id} {id}" {
		t.Error(r.RequestHeaders)
	}
	mustParse(t, routeEntry(`headers: {If-Match: "*"}`), nil)
}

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

func TestKeysOfOtherProxiesAtEachLevel(t *testing.T) {
	const route = "reverse_proxy: [{port: 3000}]"
	for document, want := range map[string]string{
		routeEntry("gzip: on"):                       "use compression: true",
		routeEntry("compression: {gzip: true}"):      "use algorithms",
		"server: {gzip: on, " + route + "}":          "use defaults: {compression: true}",
		"gzip: on\nserver: {" + route + "}":          "use server: {defaults: {compression: true}}",
		routeEntry("access_log: off"):                "--access-log",
		"server: {access_log: a.log, " + route + "}": "--access-log",
		"accessLog: {}\nserver: {" + route + "}":     "--access-log",
	} {
		if _, problems := Parse([]byte(document), nil); !strings.Contains(joined(problems), want) {
			t.Errorf("%q: got %q, want %q", document, joined(problems), want)
		}
	}
}

func TestPort443WithoutTLS(t *testing.T) {
	const route = "reverse_proxy: [{port: 3000}]"
	for document, warns := range map[string]bool{
		routeEntry("port: 443"):                                                     true,
		routeEntry("backends: [a:443]"):                                             true,
		routeEntry("port: 443\nssl: false"):                                         false,
		routeEntry(`backends: ["https://a", "http://b:443"]`):                       false,
		"server: {port: 443, " + route + "}":                                        true,
		"server: {port: 443, " + route + "}\nssl: {enabled: false}":                 false,
		"server: {listeners: [{name: a, port: 443, default: true}], " + route + "}": true,
		"server: {tcp: [{name: a, listen: 443, backends: [a:443]}]}":                false,
	} {
		resources, problems := Parse([]byte(document), nil)
		if resources == nil {
			t.Errorf("%q is refused: %s", document, joined(problems))
		}
		if got := strings.Contains(joined(problems), "port 443"); got != warns {
			t.Errorf("%q: got %q, want a warning: %v", document, joined(problems), warns)
		}
	}
}
