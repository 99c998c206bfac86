package proxy_test

import (
	"slices"
	"strings"
	"testing"

	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// The request's path cannot be rewritten, so the client gets a 400 until the rate limit rejects it.
func TestPoliciesApplyInOrder(t *testing.T) {
	s := rewritten(`^/a\.(?P<rest>.*)$`, "/b/{rest}", 1)
	s.Route.RateLimit = twoRequests(resourcev1.RateKey_RATE_KEY_ROUTE, "")
	p := Start(t, s)
	e := p.Proxy.Explain(p, []byte(RawGet("/a../x")), false)
	if !slices.Equal(e.Admission, []string{"rate_limit", "rewrite"}) || e.EndedBy != "rewrite" || e.Status != 400 {
		t.Errorf("explained as %+v", e)
	}
	for _, status := range []string{"400", "400", "429"} {
		if got := p.RoundTrip(t,
			"GET /a../x HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"); !strings.HasPrefix(got, "HTTP/1.1 "+status) {
			t.Errorf("got %q, want %s", Lines(got)[0], status)
		}
	}
	if e := p.Proxy.Explain(p, []byte(RawGet("/a.x")), false); e.EndedBy != "" || e.Target != "/b/x" {
		t.Errorf("a valid request is explained as %+v", e)
	}
}
