package config

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/pyserve/pyserve/config/model"
)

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
