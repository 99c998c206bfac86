package config

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/config/diff"
)

func TestTCPProblems(t *testing.T) {
	files := sslFiles(t)
	files["./ssl/cert.pem"], files["./ssl/key.pem"] = newAuthority(t).pairFor("*.example.com")
	const to = "backends: [db:1]"
	const https = "], reverse_proxy: [{hosts: [www.example.com], port: 1}]}, " +
		"ssl: {enabled: true, cert_file: ./ssl/cert.pem, key_file: ./ssl/key.pem, certificates: ["
	for routes, want := range map[string]string{
		"{name: a, listen: 1, @}":             "",
		`{name: a, listen: "[::1]:1", @}`:     "",
		"{name: a, listener: main, @}":        "",
		"{listen: 1, @}":                      "missing route name",
		"{name: a, @}":                        "missing port",
		"{name: a, listen: 1}":                "missing backends",
		"{name: a, listen: 70000, @}":         "invalid address",
		"{name: a, listen: 8000, @}":          "the listener main also uses port 8000",
		"{name: main, listen: 1, @}":          "is reserved",
		"{name: a, listener: b, sni: [x], @}": `unknown listener "b"`,
		"{name: a, listen: 1, ssl: true, @}":  "TLS requires a certificate",

		"{name: a, listen: 1, backends: [{host: db}]}":                                  "missing backend port",
		"{name: a, listen: 1, sni: [10.0.0.1], @}":                                      "is an IP address",
		"{name: a, listen: 1, proxy_protocol: true, @}":                                 "requires trusted_proxies",
		"{name: a, listen: 1, load_balancing: {panic_percent: 50}, @}":                  "never use unhealthy backends",
		"{name: a, listen: 1, @}, {name: a, listen: 2, @}":                              "already has the name",
		"{name: a, listen: 1, @}, {name: b, listen: 1, @}":                              "also uses this port",
		"{name: a, listen: 1, @}, {name: b, listen: 1, sni: [x], @}":                    "",
		"{name: a, listen: 1, sni: [x], @}, {name: b, listen: 1, sni: [x], @}":          "also matches x",
		"{name: a, listen: 1, @}], listeners: [{name: a, port: 2}":                      "a listener already has the name",
		"{name: a, listen: 1, @}], reverse_proxy: [{listeners: [a], port: 1}":           `unknown listener "a"`,
		"{name: a, listen: 1, @}], defaults: {ip: {allow: [10.0.0.0/8]}}, listeners: [": "warning: server.defaults.ip",

		"{name: a, listener: main, @}" + https:                           "also serves HTTP",
		"{name: a, listener: main, sni: [vault.example.org], @}" + https: "",
		"{name: a, listener: main, sni: [vault.example.com], @}" + https: "warning: the certificate for *.example.com",
		`{name: a, listener: main, sni: ["*.com"], @}` + https:           "warning: captures all connections for www.example.com",
	} {
		document := "{server: {tcp: [" + strings.ReplaceAll(routes, "@", to) + "]}}"
		_, problems := Parse([]byte(document), func(name string) ([]byte, error) { return files[name], nil })
		if got := fmt.Sprint(problems); want == "" && len(problems) > 0 || !strings.Contains(got, want) {
			t.Errorf("%s:\ngot  %s\nwant %s", document, got, want)
		}
	}
}

func TestTCPDiff(t *testing.T) {
	before := mustParse(t, "server: {tcp: [{name: db, listen: 1, backends: [a:1]}]}", nil)
	after := mustParse(t, "server: {tcp: [{name: db, listen: 2, backends: [a:1], sni: [x], on_unhealthy: close, "+
		"timeouts: {idle: 1h}, send_proxy_protocol: v2}]}", nil)
	var got []string
	for _, c := range diff.Resources(before, after) {
		got = append(got, c.Details...)
	}
	want := []string{
		"host/port: *:1 → *:2", "listen: *:1 → *:2", "sni: any → [x]", "note: no longer matches everything that it matched",
		"on_unhealthy: keep → close", "timeouts: idle 0s → 1h", "send_proxy_protocol: off → v2",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
