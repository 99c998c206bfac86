package e2e

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/gorilla/websocket"
)

// heldListener calls hold before it returns each connection.
type heldListener struct {
	net.Listener
	hold func()
}

func (l heldListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err == nil {
		l.hold()
	}
	return conn, err
}

// TestPauseExpiresNoTimeout stops a node for longer than its timeouts, while it waits for peers that are healthy.
func TestPauseExpiresNoTimeout(t *testing.T) {
	t.Parallel()
	const timeout = 10 * time.Second // as for an authentication service
	c, plain := newCluster(t, "n1"), newBackend(t, "plain")
	secure := newTLSBackend(t, "secure", certificate(t).TLS)
	var holding atomic.Bool
	arrived, resumed := make(chan struct{}, 100), make(chan struct{})
	hold := func() {
		if holding.Load() {
			arrived <- struct{}{}
			select {
			case <-resumed:
			case <-t.Context().Done():
			}
		}
	}
	slow := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/body" {
			w.(http.Flusher).Flush()
		}
		hold()
	}))
	t.Cleanup(slow.Close)
	handshake := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	handshake.Listener = heldListener{handshake.Listener, hold}
	handshake.StartTLS()
	t.Cleanup(handshake.Close)
	c.mustApply(fmt.Sprintf(`
server:
  defaults: {health_check: {type: none}, strip_path: false}
  reverse_proxy:
    - {path: /header, port: %[2]d, timeouts: {response_header: %[1]v}}
    - {path: /request, port: %[2]d, timeouts: {request: %[1]v}}
    - {path: /body, port: %[2]d, timeouts: {idle: %[1]v}}
    - {path: /probed, port: %[2]d, health_check: {type: http, interval: %[1]v, timeout: %[1]v, unhealthy_threshold: 1}}
    - {path: /connect, port: %[3]d, ssl: true, tls: {insecure_skip_verify: true}, timeouts: {connect: %[1]v}}
    - {path: /auth, port: %[4]d, auth: {forward: {url: %[6]q}}}
    - {path: /epoll, port: %[4]d, timeouts: {websocket_idle: %[1]v}}
    - {path: /goroutines, port: %[5]d, ssl: true, tls: {insecure_skip_verify: true}, timeouts: {websocket_idle: %[1]v}}
`, timeout, port(slow.Listener.Addr().String()), port(handshake.Listener.Addr().String()), plain.port, secure.port, slow.URL))
	n := c.node("n1")
	holding.Store(true)
	<-arrived // a probe

	var clients sync.WaitGroup
	client := newClient(t, nil, false)
	for _, path := range []string{"/header", "/request", "/body", "/connect", "/auth"} {
		clients.Go(func() {
			response, err := client.Get("http://" + n.listen + path)
			if err != nil {
				t.Errorf("%s: %v", path, err)
				return
			}
			defer response.Body.Close()
			if body, err := io.ReadAll(response.Body); err != nil || response.StatusCode != http.StatusOK {
				t.Errorf("%s: got %d %q, %v, want 200", path, response.StatusCode, body, err)
			}
		})
		<-arrived
	}
	tunnels := map[*websocket.Conn]string{}
	for _, path := range slices.Repeat([]string{"/epoll", "/goroutines"}, 8) { // timers race with reads
		tunnels[dialWebSocket(t, "ws://"+n.listen+path, nil)] = path
	}
	<-time.After(time.Second) // the tunnels' activity is recorded twice a second

	n.signal(t, syscall.SIGSTOP)
	<-time.After(timeout + time.Second)
	for ws := range tunnels {
		ws.WriteMessage(websocket.TextMessage, []byte("hello")) // an error also fails the read below
	}
	n.signal(t, syscall.SIGCONT)
	for ws, path := range tunnels {
		if _, _, err := ws.ReadMessage(); err != nil {
			t.Errorf("%s: %v", path, err)
		}
	}
	<-time.After(timeout / 40) // several sweeps
	close(resumed)
	clients.Wait()
	if log := n.stderr.String(); strings.Contains(log, "backend is unhealthy") {
		t.Errorf("a healthy backend was blamed:\n%s", log)
	}
}
