package node

import (
	"strings"
	"testing"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/nodetest"
	"github.com/pyserve/pyserve/node/nodetest/certtest"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

func TestPlainListenerRedirectsToHTTPS(t *testing.T) {
	pair := certtest.New(t).Issue(t, "shop.example.com", "*.wild.example.com", "127.0.0.1")
	port := textBackend(t, "x")
	b := nodetest.NewBuild().Serve(pair.ChainPEM, pair.KeyPEM).Route("/", port).
		Route("/named", port).Route("/wildcard", port).Route("/health", port)
	b.Routes["/named"].Hosts, b.Routes["/wildcard"].Hosts = []string{"api.example.com"}, []string{"*.apps.example.com"}
	b.Routes["/health"].Listeners = []string{model.ListenerName, model.PlainListenerName}
	b.FurtherListeners = map[string]*resourcev1.Listener{model.PlainListenerName: {Host: "127.0.0.1", HttpsRedirect: true, HttpsPort: 443}}
	b.Listener.TrustedProxies = []string{"127.0.0.1/32"}
	n := newNode(t, Options{})
	apply(t, n, 1, b)
	check := func(request, want string) {
		t.Helper()
		response := nodetest.Exchange(t, addressOf(n, model.PlainListenerName),
			strings.ReplaceAll(request, "|", "\r\n")+"\r\nConnection: close\r\n\r\n")
		status, _, _ := strings.Cut(strings.TrimPrefix(response, "HTTP/1.1 "), " ")
		if _, location, ok := strings.Cut(response, "\r\nLocation: "); ok {
			location, _, _ = strings.Cut(location, "\r\n")
			status += " " + location
		}
		if status != want {
			t.Errorf("%s: %s, want %s\n%s", request, status, want, response)
		}
	}
	for request, want := range map[string]string{
		"GET / HTTP/1.1|Host: shop.example.com":                                       "308 https://shop.example.com/",
		"GET /a//b%2Fc?x=1&y=%20 HTTP/1.1|Host: Shop.example.com:8080":                "308 https://Shop.example.com/a//b%2Fc?x=1&y=%20",
		"POST /form? HTTP/1.1|Host: api.example.com|Content-Length: 0":                "308 https://api.example.com/form?",
		"GET http://a.b.apps.example.com HTTP/1.1|Host: x":                            "308 https://a.b.apps.example.com/",
		"GET / HTTP/1.1|Host: one.wild.example.com":                                   "308 https://one.wild.example.com/",
		"GET / HTTP/1.1|Host: 127.0.0.1:8080":                                         "308 https://127.0.0.1/",
		"GET / HTTP/1.1|Host: unknown.example.com":                                    "404",
		"GET / HTTP/1.1|Host: 127.0.0.2":                                              "404",
		"GET /health HTTP/1.1|Host: unknown.example.com":                              "200",
		"GET / HTTP/1.1|Host: unknown.example.com|X-Forwarded-Proto: https":           "200",
		"GET / HTTP/1.1|Host: shop.example.com|X-Forwarded-Proto: http":               "308 https://shop.example.com/",
		"GET / HTTP/1.1|Host: shop.example.com|Forwarded: for=192.0.2.1;proto=https":  "200",
		"GET /no/such/route HTTP/1.1|Host: shop.example.com|X-Forwarded-Proto: HTTPS": "200",
	} {
		check(request, want)
	}
	for _, tt := range []struct {
		port             uint32
		tls              bool
		listener, reason string
	}{
		{0, false, "main", "the longest prefix"}, {443, true, "main", "the longest prefix"},
		{80, false, "http", "the proxy responds directly with 308: The listener redirects to https://shop.example.com/a"},
	} {
		result := n.Explain(&fleetv1.NodeCommand{
			Head: []byte("GET /a HTTP/1.1\r\nHost: shop.example.com\r\n\r\n"), Port: tt.port, Tls: tt.tls,
		})
		if result.GetListener() != tt.listener || !strings.Contains(result.GetReason(), tt.reason) {
			t.Errorf("port %d: listener %s: %s", tt.port, result.GetListener(), result.GetReason())
		}
	}
	// Only trusted proxies can claim that the client uses HTTPS. Without https_port, the node's port is used.
	b.Listener.TrustedProxies, b.FurtherListeners[model.PlainListenerName].HttpsPort = nil, 0
	apply(t, n, 2, b)
	_, own, _ := strings.Cut(n.ListenAddress(), ":")
	check("GET / HTTP/1.1|Host: shop.example.com|X-Forwarded-Proto: https", "308 https://shop.example.com:"+own+"/")
}
