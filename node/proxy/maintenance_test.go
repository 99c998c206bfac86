package proxy_test

import (
	"net/http"
	"net/netip"
	"strconv"
	"strings"
	"testing"
	"time"

	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
	"github.com/pyserve/pyserve/node/proxy"
)

func TestRouteInMaintenanceRespondsWithItsEnd(t *testing.T) {
	backend := PortOf(Backend(t, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusNoContent) }))
	p := Start(t, To("/shop", backend), To("/blog", backend))
	name := func(path string) string {
		r, _, _ := p.Table.Routes.Lookup(nil, []byte(path), nil)
		return r.Name()
	}
	for _, c := range []struct {
		what   string
		closed proxy.Maintenance
		status int
	}{
		{"in maintenance", proxy.Maintenance{Until: time.Now().Add(90 * time.Second)}, http.StatusServiceUnavailable},
		{"over", proxy.Maintenance{Until: time.Now().Add(-time.Second)}, http.StatusNoContent},
		{
			"open to the client",
			proxy.Maintenance{Until: time.Now().Add(time.Hour), Allow: []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}},
			http.StatusNoContent,
		},
		{
			"open to others",
			proxy.Maintenance{Until: time.Now().Add(time.Hour), Allow: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}},
			http.StatusServiceUnavailable,
		},
	} {
		p.Proxy.SetMaintenance(map[string]proxy.Maintenance{name("/shop"): c.closed})
		response, body := Get(t, http.DefaultClient, p.URL("/shop/x"))
		if response.StatusCode != c.status {
			t.Errorf("%s: %d %s", c.what, response.StatusCode, body)
		}
		if c.status == http.StatusServiceUnavailable {
			wait, err := strconv.Atoi(response.Header.Get("Retry-After"))
			if left := time.Until(c.closed.Until).Seconds(); err != nil || float64(wait) < left ||
				float64(wait) > left+5 || !strings.Contains(body, "in maintenance until") {
				t.Errorf("%s: Retry-After is %q with %.0f s left; the body is %q", c.what, response.Header.Get("Retry-After"), left, body)
			}
		}
		if response, _ := Get(t, http.DefaultClient, p.URL("/blog")); response.StatusCode != http.StatusNoContent {
			t.Errorf("%s: another route returns %d", c.what, response.StatusCode)
		}
	}
	p.Proxy.SetMaintenance(nil)
	if response, _ := Get(t, http.DefaultClient, p.URL("/shop")); response.StatusCode != http.StatusNoContent {
		t.Errorf("after the maintenance, the route returns %d", response.StatusCode)
	}
}
