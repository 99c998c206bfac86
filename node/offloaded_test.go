package node

import (
	"bufio"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/bundle"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

func TestOffloadedListenerCountsAsHTTPS(t *testing.T) {
	n := newTCPNode(t, Options{})
	backend := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Scheme", r.Header.Get("X-Forwarded-Proto"))
	}))
	defer backend.Close()
	n.applyf(`server:
  trusted_proxies: [127.0.0.1]
  listeners:
    - {name: plain, port: 80, default: true}
    - {name: offloaded, port: 443, default: true, tls_offloaded: true}
    - {name: proxied, port: 444, default: true, tls_offloaded: true, proxy_protocol: true}
  reverse_proxy: [{backends: [%q], sticky: {cookie: s}}]`, backend.Listener.Addr())

	const proxyHeader = "PROXY TCP4 192.0.2.7 192.0.2.1 1234 443\r\n"
	for _, c := range []struct{ listener, start, header, want string }{
		{"plain", "GET /", "", "http"},
		{"offloaded", "GET /", "", "https"},
		{"offloaded", "GET /", "X-Forwarded-Proto: https\r\n", "https"},
		{"offloaded", "GET /", "X-Forwarded-Proto: http\r\n", "http"},
		{"proxied", proxyHeader + "GET /", "X-Forwarded-Proto: http\r\n", "https"}, // the client is not trusted
		{"proxied", proxyHeader + "GET https://a.example/", "", "https"},
	} {
		conn := n.dial(c.listener)
		io.WriteString(conn, fmt.Sprint(c.start, " HTTP/1.1\r\nHost: a.example\r\n", c.header, "\r\n"))
		response, err := http.ReadResponse(bufio.NewReader(conn), nil)
		if err != nil {
			t.Fatalf("%q: %v", c, err)
		}
		response.Body.Close()

		if got := response.Header.Get("Scheme"); got != c.want {
			t.Errorf("%q: the backend got the scheme %q", c, got)
		}
		if cookie := response.Header.Get("Set-Cookie"); strings.Contains(cookie, "Secure") != (c.want == "https") {
			t.Errorf("%q: the cookie is %q", c, cookie)
		}
	}
}

func TestOffloadedListenerDoesNotRedirectToHTTPS(t *testing.T) {
	n := newTCPNode(t, Options{})
	n.applyf(`server:
  listeners: [{name: plain, port: 80, default: true}, {name: offloaded, port: 443, default: true, tls_offloaded: true}]
  reverse_proxy: [{respond: {status: 200}, https: {redirect: true}}]`)

	for listener, want := range map[string]int{"plain": http.StatusPermanentRedirect, "offloaded": http.StatusOK} {
		conn := n.dial(listener)
		io.WriteString(conn, "GET / HTTP/1.1\r\nHost: a.example\r\n\r\n")
		response, err := http.ReadResponse(bufio.NewReader(conn), nil)
		if err != nil {
			t.Fatalf("%s: %v", listener, err)
		}
		response.Body.Close()
		if response.StatusCode != want {
			t.Errorf("%s: status %d, want %d", listener, response.StatusCode, want)
		}
	}
}

func TestReplayDoesNotRedirectHTTPSRequests(t *testing.T) {
	const text = `server:
  listeners: [{name: offloaded, port: 443, default: true, tls_offloaded: true}]
  reverse_proxy: [{respond: {status: %d}, https: {redirect: true}}]`
	n := newTCPNode(t, Options{})
	n.applyf(text, http.StatusOK)
	conn := n.dial("offloaded")
	io.WriteString(conn, "GET / HTTP/1.1\r\nHost: a.example\r\nConnection: close\r\n\r\n")
	io.Copy(io.Discard, conn)

	resources, _ := config.Parse(fmt.Appendf(nil, text, http.StatusGone), nil)
	next, err := bundle.Encode(resources)
	if err != nil {
		t.Fatal(err)
	}
	g, err := n.Prepare(release(2), next)
	if err != nil {
		t.Fatal(err)
	}
	defer n.Discard(g)

	moved := n.Execute(&fleetv1.NodeCommand{Replay: release(2)}).GetReplay().GetMoved()
	if len(moved) != 1 || moved[0].GetEffect() != fleetv1.ReplayEffect_REPLAY_EFFECT_RESPONDED {
		t.Errorf("moved = %v, want one request with another response", moved)
	}
}
