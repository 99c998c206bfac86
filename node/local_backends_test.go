package node

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/node/nodetest"
	"github.com/pyserve/pyserve/node/upstream"
)

const localBackendsConfig = `
server:
  local_backends: %t
  reverse_proxy:
    - {path: /address, host: 127.0.0.1, port: %[2]d, health_check: off}
    - {path: /mapped, host: "::ffff:127.0.0.1", port: %[2]d, health_check: off}
    - {path: /probed, host: 127.0.0.1, port: %[2]d}
    - {path: /name, host: localhost, port: %[2]d, health_check: off}
    - {path: /forward, respond: {body: ok}, auth: {forward: {url: "http://localhost:%[2]d/"}}}
    - {path: /jwt, respond: {body: ok}, auth: {jwt: {audience: a, jwks_url: "http://127.0.0.1:%[2]d/"}}}
    - {path: /discovered, backends: [{kubernetes: shop/api}], health_check: off, mirror: {host: 127.0.0.1, port: %[2]d}}
`

func TestLocalBackendsAreNotDialed(t *testing.T) {
	var connections atomic.Int32
	local := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	local.Config.ConnState = func(_ net.Conn, state http.ConnState) {
		if state == http.StateNew {
			connections.Add(1)
		}
	}
	local.Start()
	t.Cleanup(local.Close)
	var log nodetest.Journal
	n := newNode(t, Options{Listen: "127.0.0.1:0", Logger: log.Logger()})
	paths := []string{"/address", "/mapped", "/probed", "/name", "/forward"}
	wantAll := func(ok bool) {
		t.Helper()
		for _, path := range paths {
			if _, err := fetch(client(t, nil), "http://"+n.ListenAddress()+path); (err == nil) != ok {
				t.Errorf("%s: error = %v, want success: %t", path, err, ok)
			}
		}
	}

	applyConfig(t, n, 1, fmt.Sprintf(localBackendsConfig, false, portOf(local)), 0, nil)
	wantAll(false)
	wantResponse(t, n, "", "/jwt", "Authorization: Bearer eyJhbGciOiJSUzI1NiJ9.e30.YQ", 503)
	n.SetEndpoints("kubernetes:shop/api", loopbackEndpoints(textBackend(t, "pod")))
	wantBody(t, "http://"+n.ListenAddress()+"/discovered", "pod /")
	mirror := n.live.Load().route("/discovered").Mirror()
	testenv.Eventually(t, "the mirror fails", func() bool { return mirror.Counts().Failed == 1 })
	if got := connections.Load(); got != 0 {
		t.Errorf("connections = %d, want 0", got)
	}
	for _, route := range []string{"/address", "/forward"} {
		testenv.Eventually(t, "the log has the cause for "+route, func() bool {
			return strings.Contains(strings.Join(log.Lines("route="+route), ""), upstream.ErrLocalAddress.Error())
		})
	}

	// A change also applies to unchanged routes, and to their idle connections.
	applyConfig(t, n, 2, fmt.Sprintf(localBackendsConfig, true, portOf(local)), 0, nil)
	wantAll(true)
	applyConfig(t, n, 3, fmt.Sprintf(localBackendsConfig, false, portOf(local)), 0, nil)
	wantAll(false)
}
