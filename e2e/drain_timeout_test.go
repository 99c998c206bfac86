package e2e

import (
	"net"
	"net/http"
	"net/http/httptest"
	"syscall"
	"testing"
)

// TestStopAfterDrainTimeoutIsClean stops a node during a request that never completes. Exit code 2 would
// look like a crash.
func TestStopAfterDrainTimeoutIsClean(t *testing.T) {
	t.Parallel()
	began := make(chan struct{})
	backend := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		close(began)
		<-r.Context().Done()
	}))
	t.Cleanup(backend.Close)
	_, port, _ := net.SplitHostPort(backend.Listener.Addr().String())
	a := startStandalone(t,
		"server:\n  timeouts: {shutdown_delay: 0s, drain: 1s}\n  reverse_proxy:\n    - {path: /, host: 127.0.0.1, port: "+
			port+", health_check: {type: none}}\n")
	client, err := net.Dial("tcp", a.listen)
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	if _, err := client.Write([]byte("GET / HTTP/1.1\r\nHost: x\r\n\r\n")); err != nil {
		t.Fatal(err)
	}
	<-began
	a.signal(t, syscall.SIGTERM)
	if code := a.wait(t); code != 0 {
		t.Errorf("exit code %d", code)
	}
	a.logs(t, "drain timeout")
}
