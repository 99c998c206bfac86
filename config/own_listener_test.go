package config

import (
	"strings"
	"testing"
)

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
