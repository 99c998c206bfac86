package proxy_test

import (
	"strings"
	"testing"

	"github.com/pyserve/pyserve/node/nodetest"
	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Backends decode %2F, merge slashes and drop parameters. Routing must use the path as they interpret it.
func TestRestrictionsHoldForOtherSpellings(t *testing.T) {
	b := nodetest.NewRecorder(t, EmptyAnswer)
	p := Start(t, RootSite(b.Port()), annOnly(To("/admin", b.Port())), To("/free", b.Port()),
		answersItself("/xmlrpc.php", &resourcev1.Route{Respond: &resourcev1.Respond{Status: 403}}),
		answersItself("/hello", &resourcev1.Route{Respond: &resourcev1.Respond{Status: 200}}))
	for path, status := range map[string]string{
		"/admin": "401", "/x/../admin": "401", "/admin//x": "401", "/admin/a%2Fb": "401",
		"//admin": "400", "/admin%2fx": "400", "/a%2F..%2Fadmin": "400", "/free/..%2fadmin/": "400",
		"/%5cadmin": "400", "/\\admin": "400", "/x/..;/admin": "400", "/admin;v=1/x": "401",
		"/admin;jsessionid=1": "401", "/;v=1/admin": "400", "/admin;%2F..%2Ffree": "401",
		"/free;%2F..%2Fadmin": "400", "/admin%3Bv=1": "400", "/free;/..;/admin": "400",
		"/a%2F..%2Fadmin%2F%2F..%2Fx": "400", "/a%2F..%2Fadmin%2F;v=1%2F..%2Fx": "400", "/a%2F..%2Fadmin%2F..%2Fx": "200",
		"/xmlrpc.php": "403", "//xmlrpc.php": "400", "/x/..;/xmlrpc.php": "400", "//hello": "200",
		"/a//b": "200", "//free": "200", "/a%2Fb;v=1": "200", "/admins//x": "200", "/;": "200", "/a%252F..%252Fadmin": "200",
	} {
		if got := p.RoundTrip(t,
			"GET "+path+" HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"); !strings.HasPrefix(got, "HTTP/1.1 "+status+" ") {
			t.Errorf("%s: %s, want %s", path, Lines(got)[0], status)
		}
	}
	if got := Start(t, RootSite(b.Port()), To("/admin", b.Port())).RoundTrip(t,
		"GET //admin HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"); !strings.HasPrefix(got, "HTTP/1.1 200 ") {
		t.Errorf("without restrictions: %s", Lines(got)[0])
	}
}
