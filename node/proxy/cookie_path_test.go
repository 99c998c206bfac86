package proxy_test

import (
	"slices"
	"testing"

	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

func TestCookieForAnotherRouteKeepsItsPath(t *testing.T) {
	b, _ := Scripted(t, Serve("HTTP/1.1 200 OK\r\nContent-Length: 0\r\n"+
		"Set-Cookie: a=1; Path=/api\r\nSet-Cookie: b=1; Path=/login\r\nSet-Cookie: c=1; Path=/closed\r\n\r\n"))
	closed := To("/closed")
	closed.Route.Respond = &resourcev1.Respond{Status: 404}
	p := Start(t, To("/auth", b.Port()), To("/api", b.Port()), RootSite(b.Port()), closed)
	head := p.RoundTrip(t, "GET /auth/login HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
	want := []string{"a=1; Path=/api", "b=1; Path=/auth/login", "c=1; Path=/auth/closed"}
	if got := Fields(head, "Set-Cookie"); !slices.Equal(got, want) {
		t.Errorf("got cookies %q, want %q", got, want)
	}
}
