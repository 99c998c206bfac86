package node

import (
	"crypto/tls"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/node/nodetest"
	"github.com/pyserve/pyserve/node/nodetest/certtest"
	"github.com/pyserve/pyserve/node/nodetest/porttest"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

const okResponse = "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"

// serverFiles returns the files cert, key, ca and keys.
func serverFiles(t *testing.T) map[string][]byte {
	ca := certtest.New(t)
	server := ca.Issue(t, "shop.example")
	return map[string][]byte{"cert": server.ChainPEM, "key": server.KeyPEM, "ca": ca.PEM, "keys": apiKeys["keys"]}
}

func TestRouteRedirectsToHTTPS(t *testing.T) {
	const routes = `
  defaults: {https: {redirect: true}}
  reverse_proxy:
    - {path: /, BACKEND}
    - {path: /plain, BACKEND, https: off}
    - {path: /fixed, respond: {body: ok}, https: {redirect: 301}}
    - {path: /guarded, BACKEND, ip: {allow: [10.0.0.0/8]}, auth: {api_key: {keys_file: keys}}}
    - {path: /cors, BACKEND, cors: {origins: ["https://app.example"]}}
`
	const preflight = "|Origin: https://app.example|Access-Control-Request-Method: PUT"
	n, b, files := newLoopbackNode(t), nodetest.NewRecorder(t, okResponse), serverFiles(t)
	applyConfig(t, n, 1, "server:"+routes, b.Port(), files)
	for _, e := range []exchange{
		{"GET /a/../%62//c?x=%2f&y", "308", []string{"Location: https://shop.example/a/../%62//c?x=%2f&y"}},
		{"GET /|X-Forwarded-Proto: https|X-Forwarded-Host: other.example", "308", []string{"Location: https://shop.example/"}},
		{"GET /plain", "200", nil},
		{"GET /fixed", "301", []string{"Location: https://shop.example/fixed"}},
		{"GET /guarded", "308", nil},
		{"GET /cors|Origin: https://app.example", "308", nil},
		{"OPTIONS /cors" + preflight, "204", nil},
		{"OPTIONS /" + preflight, "308", nil},
	} {
		e.check(t, n, b)
	}

	applyConfig(t, n, 2, "server:\n  trusted_proxies: [127.0.0.1]\n  https_port: 8443"+routes, b.Port(), files)
	exchange{"GET /|X-Forwarded-Proto: https", "200", nil}.check(t, n, b)
	exchange{"GET /|X-Forwarded-Host: www.example:81", "308", []string{"Location: https://www.example:8443/"}}.check(t, n, b)

	// The redirect precedes the 421 for a host that needs a client certificate.
	applyConfig(t, n, 3, "server:\n  listeners: [{name: plain, port: 81, default: true}]"+routes+`
ssl: {enabled: true, cert_file: cert, key_file: key, client_auth: [{hosts: [shop.example], mode: require, ca_file: ca}]}`,
		b.Port(), files)
	_, port, _ := strings.Cut(n.ListenAddress(), ":")
	for path, want := range map[string]string{"/": "Location: https://shop.example:" + port + "/\r\n", "/plain": " 421 "} {
		head := "GET " + path + " HTTP/1.1\r\nHost: shop.example:81\r\nConnection: close\r\n\r\n"
		if got := nodetest.Exchange(t, addressOf(n, "plain"), head); !strings.Contains(got, want) {
			t.Errorf("%s: got\n%s\nwant %q", path, got, want)
		}
	}
}

func TestRouteHSTS(t *testing.T) {
	n := newLoopbackNode(t)
	applyConfig(t, n, 1, fmt.Sprintf(`
server:
  listeners: [{name: secure, port: 8443, ssl: true, default: true}]
  defaults: {https: {hsts: 2h, include_subdomains: true, preload: true}}
  reverse_proxy:
    - {path: /200, BACKEND}
    - {path: /401, BACKEND, auth: {api_key: {keys_file: keys}}}
    - {path: /404, respond: {status: 404}}
    - {path: /502, host: 127.0.0.1, port: %d, health_check: off}
    - {path: /listener, BACKEND, https: {redirect: 302}}
    - {path: /none, BACKEND, https: {hsts: 0s}}
ssl: {cert_file: cert, key_file: key, hsts: 1h}`, porttest.Closed(t).Port), textBackend(t, "ok"), serverFiles(t))

	c := client(t, &tls.Config{InsecureSkipVerify: true})
	c.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	get := func(url string) string {
		response, err := c.Get(url)
		if err != nil {
			t.Fatal(err)
		}
		response.Body.Close()
		return fmt.Sprint(response.StatusCode, response.Header.Values("Strict-Transport-Security"))
	}
	const own = " [max-age=7200; includeSubDomains; preload]"
	for path, want := range map[string]string{
		"/200": "200" + own, "/401": "401" + own, "/404": "404" + own, "/502": "502" + own,
		"/listener": "200 [max-age=3600]", "/unrouted": "404 [max-age=3600]", "/none": "200 []",
	} {
		if got := get("https://" + addressOf(n, "secure") + path); got != want {
			t.Errorf("%s over TLS: got %s, want %s", path, got, want)
		}
		if got := get("http://" + n.ListenAddress() + path); !strings.HasSuffix(got, "[]") {
			t.Errorf("%s without TLS: got %s, want no header", path, got)
		}
	}
}

func TestReplayPredictsRouteRedirect(t *testing.T) {
	before, after := nodetest.NewBuild(), nodetest.NewBuild()
	respond(before, "/")
	respond(after, "/").Https = &resourcev1.Https{Redirect: http.StatusPermanentRedirect}
	if lines, _ := replayed(t, before, after, "GET /"); !strings.HasSuffix(lines, "redirected") {
		t.Errorf("moved: %q, want a redirected request", lines)
	}
}
