package node

import (
	"fmt"
	"net/http"
	"net/http/cookiejar"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/node/nodetest"
)

func TestPathRegexNarrowsRoutes(t *testing.T) {
	n, b := newLoopbackNode(t), nodetest.NewRecorder(t, okResponse)
	applyConfig(t, n, 1, `
server:
  reverse_proxy:
    - {path: /, path_regex: "(?i)^/(admin|metrics)", order: 1, respond: {status: 503}, ip: {allow: [0.0.0.0/0, "::/0"]}}
    - {path: /, order: 2, BACKEND}
    - {path: /api, BACKEND}
    - {path: /api, path_regex: '^/api/.*\.csv$', headers: {X-A: "1"}, respond: {status: 201}}
    - {path: /exact, match: exact, path_regex: act, respond: {status: 202}}
    - {path: /never, match: exact, path_regex: other, respond: {status: 202}}
    - {path: '\.php$', match: regex, path_regex: ^/blog/, priority: 1, respond: {status: 203}}
`, b.Port(), nil)
	for request, status := range map[string]string{
		"GET /": "200", "GET /x/admin": "200", "GET /?/admin": "200",
		"GET /admin": "503", "GET /METRICS/x": "503", "GET /%61dmin": "503", "GET /x/../admin": "503", "GET /admin;v=1": "503",
		"GET //admin": "400", "GET /;v=1/admin": "400", "GET /x%2F..%2Fadmin": "400",
		"GET /api/a.csv|X-A: 1": "201", "GET /api/a.csv;v=1|X-A: 1": "201", "GET /api/a.csv": "200", "GET /api/a|X-A: 1": "200",
		"GET /exact": "202", "GET /never": "200", "GET /blog/a.php": "203", "GET /a.php": "200",
	} {
		exchange{request, status, nil}.check(t, n, b)
	}
}

func TestHeaderAndPortVariables(t *testing.T) {
	const routes = `
  port: 8080
  reverse_proxy:
    - path: /
      BACKEND
      request_headers:
        set:
          X-Forwarded-For: "{client_ip}"
          X-Original-Forwarded-For: "{header:X-Forwarded-For}"
          X-Forwarded-Port: "{port}"
          X-Cookies: "[{header:cookie}]"
      response_headers: {set: {X-Echo: "{header:X-Trace}"}}
`
	n, b := newLoopbackNode(t), nodetest.NewRecorder(t, okResponse)
	applyConfig(t, n, 1, "server:"+routes, b.Port(), nil)
	for _, e := range []exchange{
		{"GET /|X-Forwarded-For: 10.0.0.1|x-forwarded-for: 10.0.0.2|Cookie: a=1|Cookie: b=2|X-Trace: t", "200", []string{
			"X-Forwarded-For: 127.0.0.1", "X-Original-Forwarded-For: 10.0.0.1, 10.0.0.2", "X-Cookies: [a=1; b=2]", "X-Echo: t"}},
		{"GET /|X-Original-Forwarded-For: own", "200", []string{
			"-X-Original-Forwarded-For: own", "-X-Original-Forwarded-For: ", "-X-Echo: ", "X-Cookies: []"}},
		{"GET /|X-Forwarded-Port: 1|X-Forwarded-Proto: https", "200", []string{"X-Forwarded-Port: 8080", "-X-Forwarded-Port: 1"}},
	} {
		e.check(t, n, b)
	}

	applyConfig(t, n, 2, "server:\n  trusted_proxies: [127.0.0.1]"+routes, b.Port(), nil)
	for headers, port := range map[string]string{
		"": "8080", "|X-Forwarded-Port: 8443, 80|X-Forwarded-Proto: https": "8443", "|X-Forwarded-Port: 1/x": "8080",
		"|X-Forwarded-Proto: https": "443", "|X-Forwarded-Proto: http": "80", "|Forwarded: for=10.0.0.1;proto=https": "443",
	} {
		exchange{"GET /" + headers, "200", []string{"X-Forwarded-Port: " + port}}.check(t, n, b)
	}
}

func TestRemoveUnderscores(t *testing.T) {
	service := startBackend(t, func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("X_User", "ann") })
	n, b := newLoopbackNode(t), nodetest.NewRecorder(t, okResponse)
	applyConfig(t, n, 1, fmt.Sprintf(`
server:
  reverse_proxy:
    - {path: /kept, BACKEND}
    - path: /route
      BACKEND
      request_headers: {remove_underscores: true, add: {X_Own: route}}
      auth: {forward: {url: "http://127.0.0.1:%d/", response_headers: [X_User]}}
    - path: /part
      request_headers: {set: {X_Own: route}}
      split: [{weight: 1, BACKEND, request_headers: {remove_underscores: true}}]
`, service), b.Port(), nil)
	const sent = "|X_A: 1|X-B: a_b|X_Own: client|X_User: root"
	for _, e := range []exchange{
		{"GET /kept" + sent, "200", []string{"X_A: 1"}},
		{"GET /route" + sent, "200", []string{"-X_A: 1", "X-B: a_b", "X_Own: route", "-X_Own: client", "X_User: ann", "-X_User: root"}},
		{"GET /part" + sent, "200", []string{"-X_A: 1", "X_Own: route"}},
	} {
		e.check(t, n, b)
	}
}

func TestClientIPHeader(t *testing.T) {
	const others = "|X-Forwarded-For: 192.0.2.1|X-Forwarded-Proto: https"
	n, b, revision := newLoopbackNode(t), nodetest.NewRecorder(t, okResponse), uint64(0)
	for _, c := range []struct {
		settings, headers string
		want              []string
	}{
		{"CF-Connecting-IP", "|cf-connecting-ip: 192.0.2.7" + others, []string{"X-Real-IP: 192.0.2.7", "X-Forwarded-Proto: https"}},
		{"CF-Connecting-IP", "|CF-Connecting-IP: 192.0.2.6, 192.0.2.7, 10.0.0.1", []string{"X-Real-IP: 192.0.2.7"}},
		{"CF-Connecting-IP", others, []string{"X-Real-IP: 127.0.0.1"}},
		{"X-Forwarded-For", others, []string{"X-Real-IP: 192.0.2.1"}},
		{"X-Forwarded-For", "|Forwarded: for=192.0.2.1", []string{"X-Real-IP: 127.0.0.1", "-Forwarded: for=192.0.2.1"}},
		{"off", others, []string{"X-Real-IP: 127.0.0.1", "X-Forwarded-For: 127.0.0.1", "X-Forwarded-Proto: http"}},
	} {
		revision++
		applyConfig(t, n, revision, "server: {trusted_proxies: [127.0.0.1, 10.0.0.0/8], reverse_proxy: [{BACKEND}], "+
			"client_ip_header: "+c.settings+"}", b.Port(), nil)
		exchange{"GET /" + c.headers, "200", c.want}.check(t, n, b)
	}

	applyConfig(t, n, 10, "server: {trusted_proxies: [10.0.0.1], client_ip_header: X-Client, reverse_proxy: [{BACKEND}]}", b.Port(), nil)
	exchange{"GET /|X-Client: 192.0.2.7", "200", []string{"X-Real-IP: 127.0.0.1"}}.check(t, n, b)

	applyConfig(t, n, 11, "server: {trusted_proxies: [0.0.0.0/0], client_ip_header: off, proxy_protocol: true, "+
		"reverse_proxy: [{respond: {body: 'from {client_ip}'}}]}", 0, nil)
	got := nodetest.Exchange(t, n.ListenAddress(), "PROXY TCP4 192.0.2.9 192.0.2.2 1000 80\r\n"+
		"GET / HTTP/1.1\r\nHost: x\r\nX-Forwarded-For: 192.0.2.1\r\nConnection: close\r\n\r\n")
	if !strings.HasSuffix(got, "from 192.0.2.9") {
		t.Errorf("got\n%s\nwant the address in the PROXY header", got)
	}
}

func TestStickyCookiesWithPaths(t *testing.T) {
	backends := func(name string) (list string) {
		for i := range 3 {
			port := startBackend(t, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, name, i) })
			list += fmt.Sprintf("'127.0.0.1:%d', ", port)
		}
		return list
	}
	n := newLoopbackNode(t)
	applyConfig(t, n, 1, fmt.Sprintf(`
server:
  reverse_proxy:
    - {path: /, backends: [%s], sticky: {cookie: route}}
    - {path: /api, backends: [%s], sticky: {cookie: route, path: /api}}
    - {path: /api/docs, backends: [%[1]s], sticky: {cookie: route}}
`, backends("web"), backends("api")), 0, nil)

	browser, seen := client(t, nil), map[string]bool{}
	browser.Jar, _ = cookiejar.New(nil)
	for range 6 {
		for _, path := range []string{"/", "/api/cart", "/api/docs"} { // the last gets its own cookie second
			body, err := fetch(browser, "http://"+n.ListenAddress()+path)
			if err != nil {
				t.Fatal(err)
			}
			seen[body] = true
		}
	}
	if len(seen) != 2 {
		t.Errorf("the browser reached %v, want one web and one api backend", seen)
	}
}
