package e2e

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
)

func TestHangingAuthServiceLeavesFilesForOtherRoutes(t *testing.T) {
	t.Parallel()
	const files, requests = 256, 300
	var conns atomic.Int32
	release := make(chan struct{})
	service := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { <-release }))
	service.Config.ConnState = func(_ net.Conn, s http.ConnState) {
		if s == http.StateNew {
			conns.Add(1)
		}
	}
	service.Start()
	defer service.Close()

	c, b := newCluster(t), newBackend(t, "b")
	n := c.addNode("n1")
	n.program = c.wrapped(fmt.Sprintf(`ulimit -n %d && exec "$P" "$@"`, files))
	c.start(n)
	c.connected("n1")
	c.mustApply(route("/", b.port) + fmt.Sprintf("    - {path: /stuck, port: %d, auth: {forward: {url: %q}}}\n", b.port, service.URL))

	var clients sync.WaitGroup
	defer clients.Wait()
	defer close(release)
	ended := make(chan struct{}, requests)
	for range requests / 50 { // use HTTP/2 so that the client connection limit does not cap the requests
		transport := &http.Transport{Protocols: new(http.Protocols), MaxConnsPerHost: 1}
		transport.Protocols.SetUnencryptedHTTP2(true)
		t.Cleanup(transport.CloseIdleConnections)
		for range 50 {
			clients.Go(func() {
				if r, err := (&http.Client{Transport: transport}).Get("http://" + n.listen + "/stuck"); err == nil {
					r.Body.Close()
				}
				ended <- struct{}{}
			})
		}
	}
	<-ended // a request that could not connect to the service
	if got := probe(n.listen, "/"); got != http.StatusOK {
		t.Errorf("the other route returns %d, want 200", got)
	}
	if got := conns.Load(); got == 0 || got > files/2 {
		t.Errorf("the service has %d connections, want 1 to %d", got, files/2)
	}
}
