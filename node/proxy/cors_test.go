package proxy_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pyserve/pyserve/node/nodetest"
	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
	"github.com/pyserve/pyserve/node/proxy"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// allowing returns s with CORS for an origin.
func allowing(origin string, s Site) Site {
	s.Route.Cors = &resourcev1.Cors{Origins: []string{origin}, Methods: []string{"*"}, Headers: []string{"*"}, Credentials: origin != "*"}
	return s
}

func TestPreflightIsRoutedByRequestedMethod(t *testing.T) {
	own, b := nodetest.NewRecorder(t, EmptyAnswer), nodetest.NewRecorder(t, EmptyAnswer)
	reads, writes := allowing("https://a", RootSite(own.Port())), allowing("https://b", RootSite(b.Port()))
	reads.Route.Methods, writes.Route.Methods = []string{"GET"}, []string{"PUT"}
	writes.Route.RateLimit = &resourcev1.RateLimit{Requests: 1, Burst: 1, Per: Seconds(time.Hour), Key: resourcev1.RateKey_RATE_KEY_ROUTE}
	p := Start(t, reads, writes, RootSite(own.Port()))
	preflight := func(method, origin string) string {
		return p.RoundTrip(t, "OPTIONS /x HTTP/1.1\r\nHost: x\r\nConnection: close\r\nOrigin: "+
			origin+"\r\nAccess-Control-Request-Method: "+method+"\r\n\r\n")
	}
	for range 3 { // preflights do not count against the rate limit
		if head := preflight("PUT", "https://b"); !strings.HasPrefix(head, "HTTP/1.1 204 ") ||
			!slices.Equal(Fields(head, "Access-Control-Allow-Origin"), []string{"https://b"}) {
			t.Errorf("the preflight for PUT got %q", head)
		}
	}
	if head := preflight("PUT", "https://a"); !strings.HasPrefix(head, "HTTP/1.1 403 ") ||
		len(Fields(head, "Access-Control-Allow-Origin")) > 0 {
		t.Errorf("the preflight for PUT from another origin got %q", head)
	}
	if own.Requests()+b.Requests() > 0 {
		t.Error("a backend received a preflight")
	}
	if head := preflight("DELETE", "https://a"); !strings.HasPrefix(head, "HTTP/1.1 200 ") || own.Requests() != 1 {
		t.Errorf("the preflight for a route without cors got %q", head)
	}
	if head := p.RoundTrip(t, "OPTIONS /x HTTP/1.1\r\nHost: x\r\nConnection: close\r\nOrigin: https://a\r\n\r\n"); own.Requests() != 2 {
		t.Errorf("OPTIONS without a method to ask for got %q", head)
	}
}

func TestBackendCORSHeadersAreReplaced(t *testing.T) {
	b := nodetest.NewRecorder(t, "HTTP/1.1 200 OK\r\nAccess-Control-Allow-Origin: *\r\n"+
		"access-control-expose-headers: x\r\nVary: Accept\r\nContent-Length: 0\r\n\r\n")
	p := Start(t, allowing("https://a", RootSite(b.Port())))
	for origin, want := range map[string][]string{"https://a": {"https://a"}, "https://b": nil, "": nil} {
		head := p.RoundTrip(t, "GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\nOrigin: "+origin+"\r\n\r\n")
		if got := Fields(head, "Access-Control-Allow-Origin"); !slices.Equal(got, want) || strings.Contains(head, "expose") {
			t.Errorf("%q: %q", origin, head)
		}
		if got := Fields(head, "Vary"); !slices.Equal(got, []string{"Accept", "Origin"}) {
			t.Errorf("%q: Vary is %q", origin, got)
		}
	}
}

func TestProxyErrorsHaveCORSHeaders(t *testing.T) {
	p := Start(t, allowing("https://a", RootSite(ClosedPort(t))))
	head := p.RoundTrip(t, "GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\nOrigin: https://a\r\n\r\n")
	if !strings.HasPrefix(head, "HTTP/1.1 502 ") || !slices.Equal(Fields(head, "Access-Control-Allow-Credentials"), []string{"true"}) {
		t.Errorf("%q", head)
	}
}

func TestPreflightIsAnsweredInMaintenance(t *testing.T) {
	p := Start(t, allowing("https://a", RootSite(ClosedPort(t))))
	p.Proxy.SetMaintenance(map[string]proxy.Maintenance{"/": {Until: time.Now().Add(time.Hour)}})
	wantStatus(t, rawRequest(t, p, "OPTIONS /", "Origin: https://a", "Access-Control-Request-Method: PUT"), 204)
	got := rawRequest(t, p, "PUT /", "Origin: https://a")
	wantStatus(t, got, 503)
	wantHeader(t, got, "Access-Control-Allow-Origin", "https://a")
}

func TestPreflightFindsARouteWithHeaderConditions(t *testing.T) {
	when := func(origin, name string, condition any) Site {
		m := &resourcev1.FieldMatch{Name: name}
		switch c := condition.(type) {
		case string:
			m.Condition = &resourcev1.FieldMatch_Exact{Exact: c}
		case bool:
			m.Condition = &resourcev1.FieldMatch_Present{Present: c}
		}
		s := allowing(origin, To("/api", ClosedPort(t)))
		s.Route.Headers = []*resourcev1.FieldMatch{m}
		return s
	}
	const a, b = "https://a", "https://b"
	narrow := when(a, "cookie", "canary=1")
	narrow.Route.Cors.Methods = []string{"GET"}
	for name, c := range map[string]struct {
		sites     []Site
		announced string
		status    int
	}{
		"value":             {[]Site{when(a, "x-version", "2")}, "content-type,X-Version", 204},
		"presence":          {[]Site{when(a, "authorization", true)}, "authorization", 204},
		"cookie":            {[]Site{when(a, "cookie", "canary=1")}, "", 204},
		"safelisted":        {[]Site{when(a, "accept", "application/json")}, "", 204},
		"second candidate":  {[]Site{when(b, "x-version", "1"), when(a, "x-version", "2")}, "x-version", 204},
		"before a fallback": {[]Site{when(a, "x-version", "2"), allowing(b, RootSite(1))}, "x-version", 204},
		"fallback allows":   {[]Site{narrow, allowing(a, RootSite(1))}, "", 204},
		"other origin":      {[]Site{when(b, "x-version", "2")}, "x-version", 403},
		"not announced":     {[]Site{when(a, "x-version", "2")}, "x-other", 404},
		"must be absent":    {[]Site{when(a, "x-version", false), allowing(b, RootSite(1))}, "x-version", 403},
	} {
		t.Run(name, func(t *testing.T) {
			got := rawRequest(t, Start(t, c.sites...), "OPTIONS /api", "Origin: "+a,
				"Access-Control-Request-Method: PUT", "Access-Control-Request-Headers: "+c.announced)
			wantStatus(t, got, c.status)
			if c.status == 204 {
				wantHeader(t, got, "Access-Control-Allow-Methods", "PUT")
			}
		})
	}
}
