package config

import (
	"strings"
	"testing"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/diff"
	"github.com/pyserve/pyserve/config/model"
)

// withRoute returns a config on one line, with the given keys in its only route.
func withRoute(keys string) string { return "server: {reverse_proxy: [{port: 1, " + keys + "}]}" }

func withForward(keys string) string {
	return withRoute("auth: {forward: {url: 'http://a/', " + keys + "}}")
}

var sha1Users = map[string][]byte{"users": []byte("ann:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=\n")}

// Neither a node nor a control node of 0.4.0 may get a config with these keys.
func TestKeysAreWithheldFromOlderReleases(t *testing.T) {
	const variables, clientAuth = "{port} or {header:NAME}", "server: {reverse_proxy: [{}]}\nssl: {client_auth: "
	for document, option := range map[string]string{
		withRoute("https: {redirect: true}"):                                      "https.redirect",
		withRoute("path_regex: a"):                                                "path_regex",
		withRoute("request_headers: {remove_underscores: true}"):                  "request_headers.remove_underscores",
		withRoute("request_headers: {set: {A: '{port}'}}"):                        variables,
		withRoute("rewrite: {query: {set: {a: '{header:A}'}}}"):                   variables,
		withRoute("}, {port: 2, response_headers: {add: {A: '{port}'}}"):          variables,
		withRoute("sticky: {path: /a}"):                                           "sticky.path",
		withRoute("auth: {basic: {users_file: users}}"):                           "auth.basic.users_file: {SHA} or {SSHA}",
		withForward("login_url: /a"):                                              "auth.forward.login_url",
		withForward("relay: false"):                                               "auth.forward.relay",
		withForward("headers: {A: b}"):                                            "auth.forward.headers",
		withForward("insecure_skip_verify: true"):                                 "auth.forward.insecure_skip_verify",
		clientAuth + "{issuer_header: A}}":                                        "ssl.client_auth.issuer_header",
		clientAuth + "{verify_header: A}}":                                        "ssl.client_auth.verify_header",
		clientAuth + "[{certificate_header: A}]}":                                 "ssl.client_auth: list.certificate_header",
		clientAuth + "{verify_depth: 0}}":                                         "ssl.client_auth.verify_depth",
		"server: {local_backends: false, reverse_proxy: [{}]}":                    "server.local_backends",
		"server: {client_ip_header: off, reverse_proxy: [{}]}":                    "server.client_ip_header",
		"server: {reverse_proxy: [{redirect: 'https://a.example:{port}{path}'}]}": variables,

		"server: {defaults: {request_headers: {set: {A: '{port}'}}}, reverse_proxy: [{}]}":                          variables,
		"server: {reverse_proxy: [{split: [{weight: 1, backends: [a:1], request_headers: {set: {A: '{port}'}}}]}]}": variables,
		"server: {listeners: [{name: a, port: 81, check_server_name: false}], reverse_proxy: [{}]}":                 "server.listeners.check_server_name",
	} {
		resources := mustParse(t, document, sha1Users)
		if since := resources.Guards.Syntax.Since; since != 5 {
			t.Errorf("%s: needs release %s, want 0.5.0", document, since)
		}
		encoded, err := bundle.Encode(resources)
		if err != nil {
			t.Fatal(err)
		}
		if _, ok := encoded.Section(model.KindOption).Find(option); !ok {
			t.Errorf("%s: the bundle lacks the option %q", document, option)
		}
	}
}

// Earlier releases sent these as text.
func TestBodiesKeepPortAndHeaderLiteral(t *testing.T) {
	body, err := model.ParseBody("{port} {header:A}", nil)
	if err != nil || body.CountVariables() != 0 {
		t.Errorf("got %v, %v, want no variables", body, err)
	}
}

func TestForwardingKeysDrawNoWarning(t *testing.T) {
	for _, document := range []string{
		withRoute(`request_headers: {remove: [Proxy, Via, Authorization], set: {X-Forwarded-Port: "{port}", ` +
			`X-Forwarded-Scheme: "{scheme}", X-Forwarded-For: "{client_ip}", X-Scheme: "{scheme}", ` +
			`X-Original-Forwarded-For: "{header:X-Forwarded-For}"}}`),
		withRoute("sticky: {cookie: a}}, {path: /api, port: 2, sticky: {cookie: a, path: /api}"),
		withRoute("sticky: {cookie: __Host-a, path: /}"),
		withRoute("order: 2}, {path_regex: '(?i)^/admin', order: 1, respond: {status: 503}, ip: {allow: [0.0.0.0/0, '::/0']}"),
		"server: {https_port: 8443, reverse_proxy: [{https: {redirect: true}}]}",
		"server: {trusted_proxies: [0.0.0.0/0], client_ip_header: off, reverse_proxy: [{ip: {allow: [10.0.0.0/8]}}]}",
		"server: {local_backends: false, reverse_proxy: [{backends: [a:1, {host: 127.0.0.1, weight: 0}]}]}",
	} {
		wantProblems(t, document, nil)
	}
}

func TestForwardingKeyProblems(t *testing.T) {
	const inURL = "{header:NAME} is not allowed in a URL or path"
	for document, want := range map[string]string{
		withRoute("https: true"):                                       "use ssl: true",
		withRoute("https: {redirect: 303}"):                            "expected true, false, 301, 302, 307 or 308",
		withRoute("https: {preload: true}"):                            "warning: include_subdomains and preload have no effect",
		withRoute("path_regex: '('"):                                   "path_regex: ",
		withRoute("}, {port: 2, order: 1, path_regex: a"):              "unreachable route",
		withRoute("response_headers: {remove_underscores: true}"):      "unknown key",
		withRoute("request_headers: {set: {A: '{header:a b}'}}"):       "invalid header name",
		withRoute("request_headers: {set: {Host: '{header:A}'}}"):      "allowed in Host",
		withRoute("response_headers: {set: {Location: '{header:A}'}}"): inURL,
		withRoute("rewrite: {to: '/{header:A}'}"):                      inURL,
		"server: {reverse_proxy: [{redirect: '/{header:A}'}]}":         inURL,
		withRoute("sticky: {path: 'a'}"):                               "is not a cookie path",
		withRoute("sticky: {path: '/a;Domain=b'}"):                     "is not a cookie path",
		withRoute("sticky: {cookie: __Host-a, path: /a}"):              "browsers reject a __Host- cookie",
		withRoute("auth: {basic: {users_file: users}}"):                "warning: \"users\", line 1: weak SHA-1 hash",
		withForward("login_url: '//a.example/'"):                       "has no scheme",
		withForward("login_url: '{path}/login'"):                       "allowed before the query",
		withForward("login_url: 'https://{query}/'"):                   "allowed in the host",
		withForward("login_url: '/?rd={header:A}'"):                    inURL,
		withForward("headers: {A: '{unknown}'}"):                       "not a known variable",
		withForward("headers: {Content-Length: '1'}"):                  "controls message framing",
		withForward("headers: {Host: a}"):                              "Host is taken from url",

		"server: {client_ip_header: X-A, reverse_proxy: [{}]}":                                 "warning: has no effect",
		"server: {client_ip_header: Forwarded, reverse_proxy: [{}]}":                           "not a list of addresses",
		"server: {reverse_proxy: [{}]}\nssl: {client_auth: {verify_header: x_client_subject}}": "is used twice",
	} {
		if _, problems := parse([]byte(document), memory(sha1Users), today); !strings.Contains(joined(problems), want) {
			t.Errorf("%s: got %q, want %q", document, joined(problems), want)
		}
	}
}

func TestDiffHidesCredentialsForTheAuthService(t *testing.T) {
	before := mustParse(t, withForward("headers: {Authorization: first}"), nil)
	after := mustParse(t, withForward("headers: {Authorization: second}"), nil)
	const want = "auth: forward headers Authorization: (secret) changed"
	if got := changesText(diff.Resources(before, after)); !strings.Contains(got, want) || strings.Contains(got, "second") {
		t.Errorf("got\n%s\nwant only %q", got, want)
	}
}
