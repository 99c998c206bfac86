package convert

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config"
	configmodel "github.com/pyserve/pyserve/config/model"
)

var update = flag.Bool("update", false, "write the expected results")

// noFiles resolves every include to no files.
func noFiles(string) ([]File, error) { return nil, nil }

// mustConvert converts a config in an auto-detected format and checks that the result is valid.
func mustConvert(t *testing.T, name, text string, included Included) (*Result, *configmodel.Resources) {
	t.Helper()
	format, err := Detect(text)
	if err != nil {
		t.Fatal(err)
	}
	result, err := Convert(format, File{Name: name, Text: text}, included)
	if err != nil {
		t.Fatalf("%s: %v", format, err)
	}
	resources, problems := config.Parse(result.Document, func(string) ([]byte, error) { return nil, config.ErrStored })
	if problems.HasErrors() {
		t.Fatalf("the document is invalid:\n%v\n%s", problems, result.Document)
	}
	return result, resources
}

// TestConvert compares the output with the golden files in testdata. After a change, run it with -update and
// review the diff.
func TestConvert(t *testing.T) {
	names, err := filepath.Glob("testdata/*")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		if strings.HasSuffix(name, ".want") {
			continue
		}
		t.Run(filepath.Base(name), func(t *testing.T) {
			text, err := os.ReadFile(name)
			if err != nil {
				t.Fatal(err)
			}
			result, _ := mustConvert(t, filepath.Base(name), string(text), noFiles)
			var got strings.Builder
			got.Write(result.Document)
			got.WriteString("---\n")
			for _, f := range result.Findings {
				got.WriteString(f.String() + "\n")
			}
			if *update {
				if err := os.WriteFile(name+".want", []byte(got.String()), 0o644); err != nil {
					t.Fatal(err)
				}
			}
			want, err := os.ReadFile(name + ".want")
			if err != nil {
				t.Fatal(err)
			}
			if got.String() != string(want) {
				t.Errorf("got:\n%s\nwant:\n%s", got.String(), want)
			}
		})
	}
}

// TestAccessRulesAreNeverLost checks that each route with backends has a policy or condition for its access rule.
func TestAccessRulesAreNeverLost(t *testing.T) {
	nginx := func(server, location string) string {
		return "server {\n listen 80 default_server;\n" + server + "\n location / {\n" + location +
			"\n proxy_pass http://10.0.0.1;\n }\n}\n"
	}
	haproxy := func(frontend, backend string) string {
		return "frontend web\n mode http\n bind :80\n" + frontend + "\n default_backend b\nbackend b\n" + backend +
			"\n server a 10.0.0.1:80\n"
	}
	for name, text := range map[string]string{
		"password":             nginx("", `auth_basic "x"; auth_basic_user_file users;`),
		"password of server":   nginx(`auth_basic "x"; auth_basic_user_file users;`, ""),
		"password, no file":    nginx("", `auth_basic "x";`),
		"addresses":            nginx("", "allow 10.0.0.0/8; deny all;"),
		"no one":               nginx("", "deny all;"),
		"a denied address":     nginx("deny 192.0.2.1;", ""),
		"a denied name":        nginx("deny $bad;", ""),
		"allowed socket":       nginx("", "allow unix:; deny all;"),
		"subrequest":           nginx("", "auth_request /check;"),
		"token":                nginx("auth_jwt x;", ""),
		"LDAP":                 nginx("", "auth_ldap x;"),
		"Lua":                  nginx("", "access_by_lua_block { if x then ngx.exit(403) end }"),
		"signed links":         nginx("", "secure_link $arg_md5;"),
		"secret header":        nginx("", `if ($http_x_key != "a") { return 403; }`),
		"secret header, above": nginx(`if ($http_x_key != "a") { return 403; }`, ""),
		"client certificate":   nginx("ssl on; ssl_certificate a; ssl_certificate_key a; ssl_verify_client on;", ""),
		"methods":              nginx("", "limit_except GET { deny all; }"),
		"list of addresses":    "geo $blocked { 192.0.2.0/24 1; }\n" + nginx("if ($blocked) { return 403; }", ""),
		"expression": "server { listen 80 default_server; location ~ ^/(?!open) { auth_basic x; " +
			"auth_basic_user_file u; proxy_pass http://10.0.0.1; } }",
		"HAProxy addresses":    haproxy("acl office src 10.0.0.0/8\nhttp-request deny unless office", ""),
		"HAProxy blocked":      haproxy("http-request deny if { src 192.0.2.1 }", ""),
		"HAProxy unknown":      haproxy("http-request deny if { sc_http_req_rate(0) gt 10 }", ""),
		"HAProxy password":     haproxy("http-request auth unless { http_auth(users) }", ""),
		"HAProxy backend":      haproxy("", "http-request auth unless { http_auth(users) }"),
		"HAProxy connections":  haproxy("tcp-request connection reject if { src -f blocked }", ""),
		"HAProxy certificates": strings.Replace(haproxy("", ""), ":80", ":443 ssl crt a.pem verify required", 1),
	} {
		t.Run(name, func(t *testing.T) {
			result, resources := mustConvert(t, "a", text, noFiles)
			if len(resources.Routes) == 0 {
				t.Fatalf("no routes:\n%s", result.Document)
			}
			for _, r := range resources.Routes {
				if r.GetRespond() == nil && r.GetAuth() == nil && r.GetIp() == nil && r.Headers == nil && r.Methods == nil {
					t.Errorf("the route %v is open:\n%s", r, result.Document)
				}
			}
		})
	}
}

// TestNginxRoutes checks the text of the generated routes. cmd/internal/convert/differential tests their behaviour.
func TestNginxRoutes(t *testing.T) {
	const (
		pass    = "proxy_pass http://10.0.0.1:80;"
		backend = "host: 10.0.0.1, port: 80"
	)
	for _, c := range []struct{ text, want string }{
		{"location /a/ { " + pass + " }", "{path: /a, " + backend + ", strip_path: false}"},
		{"location /a/ { proxy_pass http://10.0.0.1/; }", "{path: /a, " + backend + "}"},
		{"location /a/ { proxy_pass http://10.0.0.1/b/; }", "{path: /a, " + backend + ", rewrite: {add_prefix: /b}}"},
		{"location = /a { proxy_pass http://10.0.0.1/b; }",
			"{path: /a, match: exact, " + backend + ", rewrite: {to: /b}, strip_path: false}"},
		{"location / { proxy_pass http://unix:/run/app.sock:/; }", "{path: /, host: 'unix:/run/app.sock'}"},
		{"location / { set $up 10.0.0.1; proxy_pass http://$up:81$request_uri; }", "{path: /, host: 10.0.0.1, port: 81}"},
		{"location / { proxy_pass http://$host; }", "{path: /, respond: {status: 403}}"},
		{"location / { deny all; }", "{path: /, respond: {status: 403}}"},
		{"location / { allow 10.1.2.3/8; deny all; " + pass + " }", "{path: /, " + backend + ", ip: {allow: [10.0.0.0/8]}}"},
		{"location / { deny 192.0.2.1; allow all; " + pass + " }", "{path: /, " + backend + ", ip: {deny: [192.0.2.1]}}"},
		{`location / { return 200 '{"ok": true}'; default_type application/json; }`,
			`{path: /, respond: {status: 200, body: '{"ok": true}', content_type: application/json}}`},
		{`location / { return 200 "ok\n"; add_header A b always; }`,
			`{path: /, respond: {status: 200, body: "ok\n"}, response_headers: {add: {A: b}}}`},
		{"location / { return 410; add_header A b; }", "{path: /, respond: {status: 410}}"},
		{"location / { proxy_send_timeout 1d; " + pass + " }", "{path: /, " + backend + ", timeouts: {idle: 24h}}"},
		{"location / { client_max_body_size 20m; " + pass + " }", "{path: /, " + backend + ", max_body_bytes: 20MiB}"},
		{"if ($host = a.example.com) { return 301 https://$host$request_uri; } return 404;",
			"{path: /, hosts: [a.example.com], redirect: {to: 'https://{host}{path}', status: 301}}"},
		{"rewrite ^/old/(.*)$ https://example.com/$1 permanent;",
			"{path: ^/old/(.*)$, match: regex, priority: 10, redirect: {to: 'https://example.com/${1}', status: 301}}"},
	} {
		for _, whole := range []string{"server {\n listen 80 default_server;\n" + c.text + "\n}", c.text} {
			if !strings.HasPrefix(whole, "server") && !strings.HasPrefix(whole, "location") {
				continue // only a location is valid outside a server block
			}
			result, _ := mustConvert(t, "a", "client_max_body_size 0;\n"+whole, noFiles)
			if !slices.Contains(unnamedRoutes(t, result.Document), c.want) {
				t.Errorf("%s: no route %s in\n%s", whole, c.want, result.Document)
			}
		}
	}
}

// unnamedRoutes returns each route of a config on one line, without its name.
func unnamedRoutes(t *testing.T, document []byte) (lines []string) {
	t.Helper()
	var file struct {
		Server struct {
			Routes []yaml.Node `yaml:"reverse_proxy"`
		}
	}
	if err := yaml.Unmarshal(document, &file); err != nil {
		t.Fatal(err)
	}

	for _, route := range file.Server.Routes {
		if route.Content[0].Value == "name" {
			route.Content = route.Content[2:]
		}
		text, _ := yaml.Marshal(&yaml.Node{Kind: yaml.MappingNode, Style: yaml.FlowStyle, Content: route.Content})
		lines = append(lines, strings.TrimSpace(string(text)))
	}
	return lines
}

func TestHAProxyOutputIsLinear(t *testing.T) {
	const n = 100
	text := "frontend f\n mode http\n bind :::80 v4v6\n"
	for _, rule := range []string{"path_beg /p%d/", "hdr(host) -i s%d.example"} {
		for i := range n {
			text += " use_backend b if { " + fmt.Sprintf(rule, i) + " }\n"
		}
	}
	result, _ := mustConvert(t, "a", text+"backend b\n server a 10.0.0.1:80\n", noFiles)
	if result.Routes != 2*n+1 {
		t.Errorf("got %d routes, want %d", result.Routes, 2*n+1)
	}
}

func TestNginxRegexForAPathWithoutSlash(t *testing.T) {
	const location = " location /a/ { proxy_pass http://10.0.0.1; } "
	for _, rule := range []string{
		"rewrite ^/a$ /a/ permanent;", "location ~ ^/a$ { return 301 /a/; }", "location ~* ^/A$ { return 301 /a/; }",
	} {
		// nginx's own redirect to /a/ comes after the server's rewrites and before regex locations.
		result, _ := mustConvert(t, "a", "server { listen 80; "+rule+location+"}", noFiles)
		if got, want := strings.Contains(string(result.Document), "exact"), strings.HasPrefix(rule, "location"); got != want {
			t.Errorf("%s: has an exact route for /a: got %t, want %t\n%s", rule, got, want, result.Document)
		}
	}
}

func TestContainerPort(t *testing.T) {
	for service, want := range map[string]string{
		"ports: ['8443:8443', '80:8080']\n    expose: ['9000-9009']": "port: 8080", // Traefik takes the lowest
		"expose: [3000]": "port: 3000", "ports: ['127.0.0.1:80:8000/tcp']": "port: 8000",
		"ports: [{target: 9000, published: 80}]": "port: 9000", "image: x": "host: s, port: 80",
		"deploy: {labels: ['traefik.http.services.s.loadbalancer.server.port=5000']}": "port: 5000",
	} {
		text := "services:\n  s:\n    labels: ['traefik.http.routers.a.rule=PathPrefix(`/`)']\n    " + service + "\n"
		if result, _ := mustConvert(t, "a", text, noFiles); !strings.Contains(string(result.Document), want) {
			t.Errorf("%s: no %s in\n%s", service, want, result.Document)
		}
	}
}

func TestLabelsOfSeveralContainers(t *testing.T) {
	const (
		text = `services:
  traefik:
    command: --providers.docker.exposedByDefault=false --entrypoints.web.http.redirections.entryPoint.to=websecure
  minio:
    labels:
      - traefik.enable=true
      - traefik.http.routers.api.rule=Host(` + "`s3.example.com`" + `)
      - traefik.http.routers.api.tls=true
      - traefik.http.routers.api.service=api
      - traefik.http.services.api.loadbalancer.server.port=9000
      - traefik.http.routers.console.rule=Host(` + "`console.example.com`" + `)
      - traefik.http.routers.console.tls=true
      - traefik.http.routers.console.service=console
      - traefik.http.services.console.loadbalancer.server.port=9001
  second:
    labels: [traefik.enable=true, traefik.http.services.api.loadbalancer.server.port=9002]
  hidden:
    labels: ["traefik.http.routers.hidden.rule=Host(` + "`hidden.example.com`" + `)"]
`
	)
	result, _ := mustConvert(t, "a", text, noFiles)
	for _, want := range []string{
		"hosts: [s3.example.com]\n      listeners: [main]\n      backends:\n        - {host: minio, port: 9000}\n" +
			"        - {host: second, port: 9002}\n",
		"hosts: [console.example.com], listeners: [main], host: minio, port: 9001}", "http_port: 80", "https://{host}{path}",
	} {
		if !strings.Contains(string(result.Document), want) {
			t.Errorf("got\n%s\nwant\n%s", result.Document, want)
		}
	}
	if strings.Contains(string(result.Document), "hidden") {
		t.Errorf("got\n%s\nwant no route for the disabled container", result.Document)
	}
}

func TestSecretsAreNotPrinted(t *testing.T) {
	for _, text := range []string{
		"server { listen 80; if ($arg_token != s3cret) { return 403; } }",
		"server { listen 80; set $args key=s3cret; }",
		"server { listen 80; auth_ldap_bind s3cret; }",
		"server { listen 80; location / { proxy_pass http://a/b?v=1&key=s3cret; } }",
		"server { listen 80; location / { proxy_pass http://ann:s3cret@a; } }",
		"server { listen 80; location / { rewrite ^ /b?key=s3cret break; } }",
		"server { listen 443 ssl; ssl_certificate a.pem; ssl_certificate_key data:s3cret; }",
		"frontend f\n mode http\n bind :80\n http-request deny unless { url_param(token) s3cret }\n stats auth ann:s3cret\n",
		"userlist u\n user ann insecure-password s3cret\nfrontend f\n mode http\n bind :80\n http-request auth\n",
	} {
		result, _ := mustConvert(t, "a", text, noFiles)
		if got := fmt.Sprint(string(result.Document), result.Findings); strings.Contains(got, "s3cret") {
			t.Errorf("%s: the secret is printed:\n%s", text, got)
		}
	}
}

func TestDetect(t *testing.T) {
	for text, want := range map[string]Format{
		"server {\n  listen 80;\n}":                           Nginx,
		"upstream a {\n server b;\n}":                         Nginx,
		"global\n  maxconn 1\nfrontend x\n":                   HAProxy,
		"http:\n  routers: {}\n":                              Traefik,
		"example.com {\n\treverse_proxy a:80\n}":              Caddy,
		"backend.example.com\nreverse_proxy a":                Caddy,
		"http: # dynamic\n  routers: # all\n":                 Traefik,
		"example.com\n\nreverse_proxy a:80":                   Caddy,
		"{\n\temail a@b.c\n}\nexample.com {\n\trespond hi\n}": Caddy,
	} {
		if got, err := Detect(text); got != want {
			t.Errorf("%q is %q, %v; want %s", text, got, err, want)
		}
	}
	if got, err := Detect("hello"); err == nil {
		t.Errorf("hello is %s", got)
	}
}

func TestUnreadable(t *testing.T) {
	for name, c := range map[string]struct {
		format Format
		text   string
		want   string
	}{
		"open block":   {Nginx, "server {\n listen 80;\n", "a:3: missing closing brace"},
		"no semicolon": {Nginx, "server {\n listen 80\n}", "a:3: missing semicolon after listen 80"},
		"no server":    {Nginx, "events {}", "a has no server block"},
		"open quote":   {Nginx, "server { a 'b; }", "a:1: unterminated quoted string"},
		"Caddy block":  {Caddy, "a.com {\n respond hi", "a:2: missing closing brace"},
		"Caddy end":    {Caddy, "}\n", "a:1: unexpected closing brace"},
		"YAML":         {Traefik, "a: [", "a: yaml: "},
		"TOML":         {Traefik, "[http.routers.a]\nrule = 'x'", "a is TOML"},
		"variable in a label": {Traefik,
			"services:\n  shop:\n    labels: ['traefik.http.routers.a.rule=Host(`$$a.${DOMAIN}`)']", "a:3: label contains a variable"},
		"inherited labels":  {Traefik, "services:\n  shop:\n    extends: {service: a}", "a:2: service shop inherits labels"},
		"no label":          {Traefik, "services:\n  shop: {labels: [a=b]}", "a has no routers"},
		"no router":         {Traefik, "http: {}", "a has no routers"},
		"no frontend":       {HAProxy, "backend a\n", "a has no frontend"},
		"HAProxy, no quote": {HAProxy, "frontend a\n acl 'x", "a:2: unterminated quoted string"},
	} {
		if _, err := Convert(c.format, File{Name: "a", Text: c.text}, noFiles); err == nil || !strings.HasPrefix(err.Error(), c.want) {
			t.Errorf("%s: the error is %v, want %s", name, err, c.want)
		}
	}
}

func TestInclude(t *testing.T) {
	files := func(pattern string) ([]File, error) {
		switch pattern {
		case "sites/*.conf":
			return []File{{Name: "a.conf", Text: "server { listen 80; location / { include backend; } }"}}, nil
		case "backend":
			return []File{{Name: "backend", Text: "allow 10.0.0.0/8;\ndeny all;\nproxy_pass http://10.0.0.1;\nproxy_cache x;"}}, nil
		case "loop":
			return []File{{Name: "loop", Text: "include loop;"}}, nil
		}
		return nil, nil
	}
	result, resources := mustConvert(t, "nginx.conf", "http {\n include sites/*.conf;\n}", files)
	for _, r := range resources.Routes {
		if r.GetIp() == nil {
			t.Errorf("the included access rules are missing:\n%s", result.Document)
		}
	}
	result, resources = mustConvert(t, "nginx.conf", "http {\n include sites/*.conf;\n include gone.conf;\n}", files)
	for _, r := range resources.Routes {
		if r.GetRespond().GetStatus() != 403 {
			t.Errorf("a route is open although a file is missing:\n%s", result.Document)
		}
	}
	want := "[backend:4: proxy_cache x: use cache, with default_ttl for proxy_cache_valid and key for proxy_cache_key " +
		"nginx.conf:3: include gone.conf: cannot read the file, which may contain access rules]"
	if got := fmt.Sprint(result.Findings); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	if _, err := Convert(Nginx, File{Name: "a", Text: "include loop;"}, files); err == nil {
		t.Error("a file that includes itself is accepted")
	}
}

// FuzzConvert checks that no input makes a converter panic, and that comments cannot become settings.
func FuzzConvert(f *testing.F) {
	f.Add("server { listen 80; location ~ ^/(a)$ { proxy_pass http://b/$1; } }")
	f.Add("server { listen 80; set $a b; if ($http_x !~* a) { return 403; } location ^~ /a/ { allow ::1; deny all; " +
		"limit_except GET { deny all; } rewrite ^/a/(.*) /$1 break; proxy_pass http://$a:81; } }")
	f.Add("listen a\nmode http\nbind :::80 v4v6\nhttp-request allow if { hdr_end(host) .a } !{ method GET }\n" +
		"http-request replace-path ^/a(.*) /\\1\nredirect scheme https unless { ssl_fc }\nserver s b:80 ssl")
	f.Add("a.com {\n@x path /a*\nreverse_proxy @x b:80\n}")
	f.Add("http: {routers: {a: {rule: 'Host(`a`) && (Path(`/b`) || !Path(`/c`))', service: s}}}")
	f.Add("frontend a\nbind :80\nacl x path_beg /a\nuse_backend b if x || { src 10.0.0.1 }\nbackend b\nserver s 10.0.0.1:80")
	f.Fuzz(func(t *testing.T, text string) {
		for _, format := range Formats() {
			result, err := Convert(format, File{Name: "a", Text: text}, noFiles)
			if err != nil {
				continue
			}
			var sections map[string]map[string]any
			if err := yaml.Unmarshal(result.Document, &sections); err != nil {
				t.Errorf("%s: %v\n%s", format, err, result.Document)
			}
			for name := range sections {
				if name != "server" && name != "ssl" && name != "x-shared" {
					t.Errorf("%s: a section %q in\n%s", format, name, result.Document)
				}
			}
		}
	})
}
