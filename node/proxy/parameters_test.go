package proxy_test

import (
	"strings"
	"testing"

	"github.com/pyserve/pyserve/node/nodetest"
	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Java applications send such URLs to clients without cookies.
func TestPathParametersDoNotChangeTheRoute(t *testing.T) {
	app, other := nodetest.NewRecorder(t, EmptyAnswer), nodetest.NewRecorder(t, EmptyAnswer)
	whole := func(path string) Site {
		s := To(path, app.Port())
		s.Route.StripPath = false
		return s
	}
	p := Start(t, RootSite(other.Port()), whole("/app"), To("/cut/off", app.Port()), whole("/v;2"))
	for path, want := range map[string]string{
		"/app;jsessionid=1":        "/app;jsessionid=1",
		"/app;jsessionid=1/x?q=1":  "/app;jsessionid=1/x?q=1",
		"/app/x;jsessionid=1":      "/app/x;jsessionid=1",
		"/cut/off;jsessionid=1":    "/;jsessionid=1",
		"/cut/off/x;jsessionid=1":  "/x;jsessionid=1",
		"/cut;a=1/off":             "/",
		"/cut;a=1/off;b=2/x;c=3/y": "/x;c=3/y",
		"/v;2/x":                   "/v;2/x",
	} {
		p.RoundTrip(t, "GET "+path+" HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
		if got := Lines(app.Head(t))[0]; got != "GET "+want+" HTTP/1.1" {
			t.Errorf("%s: the backend got %q", path, got)
		}
	}
	p.RoundTrip(t, "GET /apps;jsessionid=1 HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
	if got := other.Head(t); !strings.HasPrefix(got, "GET /apps;") {
		t.Errorf("the backend of / got %q", got)
	}
}

// A backend unaware of path parameters may serve /open;x from its catch-all page, which / protects.
func TestPathParametersDoNotBypassRestrictions(t *testing.T) {
	b := nodetest.NewRecorder(t, EmptyAnswer)
	for _, c := range []struct {
		root Site
		want string
	}{
		{annOnly(RootSite(b.Port())), "401"},
		{answersItself("/", &resourcev1.Route{Respond: &resourcev1.Respond{Status: 403}}), "403"},
		{answersItself("/", &resourcev1.Route{Respond: &resourcev1.Respond{Status: 404}}), "200"}, // as without a route
	} {
		p := Start(t, c.root, To("/open", b.Port()))
		if got := p.RoundTrip(t,
			"GET /open;x HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"); !strings.HasPrefix(got, "HTTP/1.1 "+c.want+" ") {
			t.Errorf("%s, want %s", Lines(got)[0], c.want)
		}
	}
}

// Regexes, exact paths and variables must not depend on the parameters either.
func TestPathParametersDoNotChangeRouteBehavior(t *testing.T) {
	b := nodetest.NewRecorder(t, EmptyAnswer)
	user, exact := To("^/u/(?P<user>[a-z]+)$", b.Port()), To("/exact", b.Port())
	user.Route.Match, user.Route.StripPath = resourcev1.PathMatch_PATH_MATCH_REGEX, false
	user.Route.RequestHeaders = edits("=X-User: {user}")
	exact.Route.Match = resourcev1.PathMatch_PATH_MATCH_EXACT
	last := answersItself("^/", &resourcev1.Route{Order: 1, Respond: &resourcev1.Respond{Status: 404}})
	last.Route.Match = resourcev1.PathMatch_PATH_MATCH_REGEX
	p := Start(t, user, exact, last,
		answersItself("/old", &resourcev1.Route{
			StripPath: true, Redirect: &resourcev1.Redirect{To: "https://example.com{path}", Status: 308},
		}))
	for path, want := range map[string]string{
		"/u/ann;a=1": "\r\nX-User: ann\r\n",
		"/exact;a=1": "GET /;a=1 HTTP/1.1\r\n",
		"/old;a=1":   "\r\nLocation: https://example.com/old;a=1\r\n",
	} {
		got := p.RoundTrip(t, "GET "+path+" HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
		for b.Requests() > 0 {
			got += b.Head(t)
		}
		if !strings.Contains(got, want) {
			t.Errorf("%s: no %q in\n%s", path, want, got)
		}
	}
}

// docs/reference/routes.md recommends this route to exempt such URLs from the other paths' restrictions.
func TestRouteForPathsWithParameters(t *testing.T) {
	b := nodetest.NewRecorder(t, EmptyAnswer)
	expression := func(path string) Site {
		s := To(path, b.Port())
		s.Route.Match, s.Route.StripPath = resourcev1.PathMatch_PATH_MATCH_REGEX, false
		return s
	}
	last := annOnly(expression("^/"))
	last.Route.Order = 1
	p := Start(t, To("/app", b.Port()), expression("^/app;jsessionid=[^/]*$"), last)
	for path, want := range map[string]string{"/app;jsessionid=1": "200", "/app;other=1": "401", "/other": "401"} {
		if got := p.RoundTrip(t,
			"GET "+path+" HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"); !strings.HasPrefix(got, "HTTP/1.1 "+want+" ") {
			t.Errorf("%s: %s, want %s", path, Lines(got)[0], want)
		}
	}
}
