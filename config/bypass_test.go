package config

import (
	"fmt"
	"strings"
	"testing"
)

func TestBypassedGuards(t *testing.T) {
	const (
		shop     = "{hosts: [shop.test], port: 1}"
		office   = "ip: {allow: [10.0.0.0/8]}"
		bypassed = "access rules do not apply to shop.test"
	)
	for routes, want := range map[string]string{
		shop + ", {path: /api, port: 1, " + office + "}":                                          bypassed,
		shop + ", {port: 1, " + office + "}":                                                      bypassed,
		shop + ", {hosts: ['*.test'], path: /api, port: 1, " + office + "}":                       bypassed,
		shop + ", {path: ^/api/v1, match: regex, port: 1, " + office + "}":                        bypassed,
		shop + ", {path: /api, port: 2, " + office + "}":                                          "",
		shop + ", {hosts: [shop.test], path: /api, port: 1, " + office + "}":                      "",
		shop + ", {path: /api, priority: 1, port: 1, " + office + "}":                             "",
		"{hosts: [shop.test], port: 1, ip: off}, {path: /api, port: 1, " + office + "}":           "",
		"{hosts: [shop.test], path: /docs, port: 1}, {path: /api, port: 1, " + office + "}":       "",
		"{port: 1}, {path: /api, port: 1, " + office + "}":                                        "",
		shop + ", {hosts: [shop.test], path: /a, port: 2}, {path: /a/b, port: 1, " + office + "}": "",
	} {
		wantProblem(t, "server: {reverse_proxy: ["+routes+"]}", nil, want)
	}
}

func TestForgedClients(t *testing.T) {
	for _, c := range []struct{ trusted, rule, want string }{
		{"10.0.0.1", "clients: [10.0.0.0/8]", "includes an address of trusted_proxies"},
		{"10.0.0.0/8", "clients: [10.1.0.0/16]", "includes an address of trusted_proxies"},
		{"0.0.0.0/0", "clients: [192.0.2.1]", "any client can choose its address"},
		{"'::/0'", "ip: {deny: [192.0.2.1]}", "any client can choose its address"},
		{"10.0.0.1", "clients: [192.168.0.0/16]", ""},
		{"0.0.0.0/0", "path: /", ""},
	} {
		wantProblem(t, fmt.Sprintf("server: {trusted_proxies: [%s], reverse_proxy: [{port: 1, %s}]}", c.trusted, c.rule), nil, c.want)
	}
}

func TestBypassedCertificates(t *testing.T) {
	const (
		partners = "{hosts: [partners.example.com], mode: require, ca_file: ./ca.pem}"
		all      = "{mode: require, ca_file: ./ca.pem}"
		plain    = "listeners: [{name: plain, port: 81, default: true}], "
	)
	files := exampleFiles(t)
	for _, c := range []struct{ server, route, entries, want string }{
		{"", "hosts: [partners.example.com]", partners, ""},
		{"", "hosts: [partner.example.com]", partners, "matches no route"},
		{"", "path: /", partners, "also serves any other host"},
		{"", "hosts: [b2b.example.com, partners.example.com]", partners, "also served as b2b.example.com"},
		{"", "hosts: ['*.example.com']", partners, "also served as *.example.com"},
		{"", "hosts: [b2b.example.com, partners.example.com]", partners + ", {hosts: [b2b.example.com], mode: off}", ""},
		{"", "hosts: [b2b.example.com, partners.example.com]", partners + ", " + all, ""},
		{"", "hosts: [a.example.com]", strings.Replace(partners, "partners.example.com", "'*.example.com'", 1), ""},
		{plain, "path: /", all, "the plain HTTP listener plain serves"},
		{plain, "listeners: [plain]", all, ""},
		{plain, "hosts: [partners.example.com]", partners, ""},
		{"http_port: 80, ", "path: /", all, ""},
	} {
		wantProblem(t, fmt.Sprintf("server: {%sreverse_proxy: [{port: 1, %s}]}\n"+
			"ssl: {enabled: true, cert_file: ./ssl/cert.pem, key_file: ./ssl/key.pem, client_auth: [%s]}",
			c.server, c.route, c.entries), files, c.want)
	}
}

func TestLoginSettings(t *testing.T) {
	const good = "discovery_url: https://id.test/.well-known/openid-configuration, client_secret_file: plain, email_domains: [a.test]"
	files := exampleFiles(t)
	files["plain"], files["quoted"] = []byte("secret\n"), []byte(`"secret" `+"\r\n")
	for _, c := range []struct{ old, new, want string }{
		{"a.test", "A.test, b.test", ""},
		{"a.test", "'@a.test'", "is not a domain"},
		{"a.test", "'*.a.test'", "is not a domain"},
		{"[a.test]", "[]", "would admit every address"},
		{"email_domains: [a.test]", "claims: {email: '*@a.test'}", "compared literally"},
		{"https://id.test", "http://id.test", "is plain HTTP"},
		{"https://id.test", "http://localhost:1", ""},
		{"https://id.test", "http://127.0.0.1:1", ""},
		{"plain", "quoted", "enclosed in quotes"},
		{"plain", "plain, ca_file: ./ca.pem", ""},
		{"plain", "plain, ca_file: plain", "ca_file"},
		{"plain", "plain, logout_url: 'https://id.test/#/bye'", ""},
		{"plain", "plain, logout_url: /bye", "is not an absolute"},
	} {
		settings := strings.Replace(good, c.old, c.new, 1)
		wantProblem(t, "server: {reverse_proxy: [{port: 1, auth: {oidc: {client_id: a, "+settings+"}}}]}", files, c.want)
	}
}
