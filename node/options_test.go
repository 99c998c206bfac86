package node

import (
	"testing"

	"github.com/pyserve/pyserve/node/nodetest"
)

// Each option behaves as documented in docs/reference. The tests in node/proxy cover the details.
func TestRouteOptions(t *testing.T) {
	b := nodetest.NewRecorder(t, "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: 0\r\n\r\n")
	n := newNode(t, Options{Listen: "127.0.0.1:0"})
	serveDocument(t, n, []byte(`
server:
  reverse_proxy:
    - {path: /stripped, port: 1}
    - {path: /kept, port: 1, strip_path: false, preserve_host: true}
    - {path: /only, port: 1, methods: [PUT], headers: {X-Version: "2", Cookie: {regex: "(^|; )beta=1(;|$)"}},
       query: {"b c": {regex: "^1 "}, old: {present: false}}}
    - path: /edited
      port: 1
      request_headers: {set: {X-Tenant: "{host}", X-From: "{client_ip} {path}?{query} {{x}"}, add: {X-Own: [mine, yours]}, remove: [Cookie]}
      response_headers: {set: {X-Backend: "hidden for {client_ip}"}, add: {Set-Cookie: ["a=1", "b=2"]}, remove: [Content-Type]}
    - {path: "^/u/(?P<user>[^/]+)/(?P<rest>.*)$", match: regex, port: 1,
       request_headers: {set: {Host: "u.internal:80", X-User: "{user}", X-Rest: "[{rest}]"}}}
    - {path: /old, redirect: {to: "https://example.com{path}", status: 308}, response_headers: {set: {Cache-Control: no-cache}}}
    - {path: "^/go/(?P<to>.*)$", match: regex, redirect: {to: "/{to}", status: 307}}
    - {path: /json, respond: {status: 503, body: '{"path":"{path}"}', content_type: application/json},
       response_headers: {set: {Retry-After: "120"}}}
    - {path: /untyped, respond: {body: "<html>"}, response_headers: {remove: [Content-Type]}}
`), 1, b.Port())
	for _, e := range []exchange{
		{"GET /stripped/x?y=1", "200", []string{"GET /x?y=1 HTTP/1.1"}},
		{"GET /kept/x", "200", []string{"GET /kept/x HTTP/1.1", "Host: shop.example"}},
		{"PUT /only?b+c=1%202|X-Version: 2|Cookie: a=1; beta=1|Content-Length: 0", "200", nil},
		{"GET /only?b+c=1%202|X-Version: 2|Cookie: a=1; beta=1", "404", nil},
		{"PUT /only?b+c=1%202|X-Version: 2|X-Version: 2|Cookie: a=1; beta=1|Content-Length: 0", "404", nil},
		{"PUT /only?b+c=1%202&old|X-Version: 2|Cookie: a=1; beta=1|Content-Length: 0", "404", nil},
		{"GET /edited/x%20y?q=1&r|X-Own: theirs|X-Tenant: spoofed|Cookie: a=b", "200", []string{
			"GET /x%20y?q=1&r HTTP/1.1", "X-Tenant: shop.example", "X-From: 127.0.0.1 /edited/x%20y?q=1&r {x}",
			"X-Own: theirs", "X-Own: mine", "X-Own: yours", "-Cookie: a=b", "-X-Tenant: spoofed",
			"X-Backend: hidden for 127.0.0.1", "Set-Cookie: a=1", "Set-Cookie: b=2", "-Content-Type: text/plain"}},
		{
			"GET /u/j%C3%BCrgen/a/b%0D%0AX-Evil:%201", "200",
			[]string{"Host: u.internal:80", "X-User: j%C3%BCrgen", "X-Rest: [a/b%0D%0AX-Evil:%201]"},
		},
		{
			"GET /old/a%20b?x=1&y", "308",
			[]string{"Location: https://example.com/old/a%20b?x=1&y", "Cache-Control: no-cache", "Content-Length: 0"},
		},
		{"HEAD /old", "308", []string{"Location: https://example.com/old"}},
		{"GET /go//evil.example/x?a", "307", []string{"Location: /evil.example/x?a"}},
		{"GET /json", "503", []string{"Content-Type: application/json", "Retry-After: 120"}},
		{"GET /untyped", "200", []string{"Content-Length: 6", "-Content-Type: text/plain; charset=utf-8"}},
	} {
		e.check(t, n, b)
	}
}
