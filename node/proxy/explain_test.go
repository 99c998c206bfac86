package proxy_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/node/nodetest"
	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
	"github.com/pyserve/pyserve/node/upstream"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// The test compares each explanation with the request that the backend receives for the same head.
func TestExplainMatchesTheForwardedRequest(t *testing.T) {
	b := nodetest.NewRecorder(t, "HTTP/1.1 204 No Content\r\n\r\n")
	kept := To("/kept", b.Port())
	kept.Route.StripPath, kept.Route.PreserveHost = false, true
	expression := To("^/v[0-9]+/", b.Port())
	expression.Route.Match, expression.Route.StripPath = resourcev1.PathMatch_PATH_MATCH_REGEX, false
	exactly := To("/exactly", b.Port())
	exactly.Route.Match = resourcev1.PathMatch_PATH_MATCH_EXACT
	hosted := To("/", b.Port())
	hosted.Route.Hosts = []string{"*.example.com"}
	p := Start(t, To("/api", b.Port()), kept, expression, exactly, hosted)
	for _, request := range []string{
		"GET /api HTTP/1.1\r\nHost: a",
		"GET /api/users?x=1&y=%20 HTTP/1.1\r\nHost: a:81",
		"POST /api/./x/../y%2Fz/%7e?/../ HTTP/1.1\r\nHost: a\r\nContent-Length: 0",
		"GET http://b.org/api// HTTP/1.1\r\nHost: a",
		"DELETE /kept/x HTTP/1.1\r\nHost: Some.Host:8080",
		"PURGE /v12/x? HTTP/1.1\r\nHost: a\r\nConnection: X-Y\r\nX-Y: 1",
		"GET /exactly HTTP/1.1\r\nHost: a",
		"GET /anything HTTP/1.1\r\nHost: X.EXAMPLE.com.",
		"OPTIONS /api/x HTTP/1.1\r\nHost: a\r\nMax-Forwards: 3",
	} {
		e := p.Proxy.Explain(p, []byte(request+"\r\n\r\n"), false)
		if e.Status != 0 || e.Route == nil {
			t.Errorf("%q: Explain returned %+v, want a route", request, e)
			continue
		}
		p.RoundTrip(t, request+"\r\nConnection: close\r\n\r\n")
		head := b.Head(t)
		want := e.Method + " " + e.Target + " HTTP/1.1"
		if Lines(head)[0] != want || Fields(head, "Host")[0] != e.Authority {
			t.Errorf("%q: Explain returned %q with the host %q, but the backend received\n%s", request, want, e.Authority, head)
		}
	}
	if b.Requests() > 0 {
		t.Error("Explain sent a request to the backend")
	}
}

func TestExplainReturnsProxyResponses(t *testing.T) {
	dead := To("/dead", 1)
	p := Start(t, dead, To("/api", 1))
	p.Backends[0].SetVerdict(upstream.Verdict{State: upstream.Unhealthy, Reason: "connection refused"})
	for request, want := range map[string]struct {
		status   int
		sentence string
	}{
		"GET /none HTTP/1.1\r\nHost: a\r\n\r\n": {404,
			"No route matches this request."},
		"GET /../x HTTP/1.1\r\nHost: a\r\n\r\n": {
			400, "The path of the request is not valid.",
		},
		"GET /api HTTP/1.1\r\n\r\n": {400,
			"The request is invalid: "},
		"GET /a b HTTP/1.1\r\nHost: a\r\n\r\n": {400,
			"The request is invalid: "},
		"GET /api HTTP/2.0\r\nHost: a\r\n\r\n": {505,
			"The request is invalid: "},
		"GET /api HTTP/1.1\r\nHost: a\r\n": {400,
			"The request headers are incomplete."},
		"GET /api HTTP/1.1\r\nHost: a\r\n\r\nGET / HTTP/1.1\r\n": {
			400, "The request has data after the end of the headers.",
		},
		"GET /" + strings.Repeat("x", 70_000) + " HTTP/1.1\r\nHost: a\r\n": {414,
			"The request is invalid: "},
		"OPTIONS * HTTP/1.1\r\nHost: a\r\n\r\n": {200,
			"The request is not forwarded."},
		"CONNECT a:1 HTTP/1.1\r\nHost: a:1\r\n\r\n": {501,
			"This server is not a forward proxy"},
		"TRACE /api HTTP/1.1\r\nHost: a\r\nMax-Forwards: 0\r\n\r\n": {501,
			"does not respond to TRACE"},
		"GET /dead/x HTTP/1.1\r\nHost: a\r\n\r\n": {503,
			"No backend is healthy"},
		"GET /api HTTP/1.1\r\nHost: a\r\nVia: 1.1 pyserve" + strings.Repeat(", 1.1 pyserve", 16) + "\r\n\r\n": {508, "Proxy loop detected"},
	} {
		e := p.Proxy.Explain(p, []byte(request), false)
		if e.Status != want.status || !strings.Contains(e.Message, want.sentence) {
			t.Errorf("%.60q: %d %s, want %d %s", request, e.Status, e.Message, want.status, want.sentence)
		}
	}
	if e := p.Proxy.Explain(p, []byte("GET /dead/x HTTP/1.1\r\nHost: a\r\n\r\n"), false); e.Route == nil || e.Target != "/x" {
		t.Errorf("the explanation lacks the route without a healthy backend, or its target: %+v", e)
	}
	p.Table = nil
	if e := p.Proxy.Explain(p, []byte("GET / HTTP/1.1\r\nHost: a\r\n\r\n"), false); e.Status != http.StatusServiceUnavailable {
		t.Errorf("without a table: %+v, want 503", e)
	}
}

func TestExplainDoesNotAffectLoadBalancing(t *testing.T) {
	one, two := nodetest.NewRecorder(t, "HTTP/1.1 204 No Content\r\n\r\n"), nodetest.NewRecorder(t, "HTTP/1.1 204 No Content\r\n\r\n")
	p := Start(t, To("/", one.Port(), two.Port()))
	const head = "GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n"
	for range 4 {
		p.RoundTrip(t, head)
		p.Proxy.Explain(p, []byte(head), false)
	}
	if one.Requests() != 2 || two.Requests() != 2 {
		t.Errorf("the backends received %d and %d requests, want 2 each", one.Requests(), two.Requests())
	}
}

func FuzzExplain(f *testing.F) {
	for _, seed := range []string{
		"GET / HTTP/1.1\r\nHost: a\r\n\r\n", "OPTIONS * HTTP/1.1\r\nHost: a\r\n\r\n", "PRI * HTTP/2.0\r\n\r\n",
		"GET /%zz HTTP/1.0\r\n\r\n", "",
	} {
		f.Add([]byte(seed), true)
	}
	p := Start(f, To("/", 1), To("/api", 1))
	f.Fuzz(func(t *testing.T, head []byte, secure bool) {
		e := p.Proxy.Explain(p, head, secure)
		if e.Status == http.StatusInternalServerError {
			t.Fatalf("internal error: %v", e.Err)
		}
		if (e.Status == 0) != (e.Route != nil && e.Target != "") {
			t.Fatalf("want either a status or a route with a target: %+v", e)
		}
	})
}
