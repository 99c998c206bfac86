package proxy_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

func TestPathTooLongForRegexRoutesGets431(t *testing.T) {
	var sites []Site
	for i := range 300 {
		s := To("/", ClosedPort(t))
		s.Route.Path, s.Route.Match, s.Route.StripPath = fmt.Sprintf("/x%d$", i), resourcev1.PathMatch_PATH_MATCH_REGEX, false
		sites = append(sites, s)
	}
	p := Start(t, sites...)
	w := Connect(t, p)
	w.Send("GET /" + strings.Repeat("a", 30<<10) + " HTTP/1.1\r\nHost: x\r\n\r\n")
	if r, body, err := w.ReadResponse(http.MethodGet); err != nil || r.StatusCode != http.StatusRequestHeaderFieldsTooLarge ||
		!strings.HasPrefix(body, "The request is too long to be compared with the routes.") {
		t.Errorf("%d, %q, %v", r.StatusCode, body, err)
	}
	w.Send(RawGet("/a"))
	if r, body, err := w.ReadResponse(http.MethodGet); err != nil || r.StatusCode != http.StatusNotFound {
		t.Errorf("%d, %q, %v", r.StatusCode, body, err)
	}
}
