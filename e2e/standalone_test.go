package e2e

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/gorilla/websocket"
)

// standalone is a node that reads its config from a file and has no control node.
type standalone struct {
	*process
	file, admin, listen string
}

// startStandalone starts a node with --config. The address comes from --listen, not from the config.
func startStandalone(t *testing.T, document string) *standalone {
	t.Helper()
	a := &standalone{file: filepath.Join(t.TempDir(), "config.yaml"), admin: local(freePort(t)), listen: local(freePort(t))}
	a.write(t, document)
	a.process = launch(t, command{name: "alone", program: programs.pyserve, args: []string{
		"node", "--name", "alone", "--config", a.file, "--admin", a.admin, "--listen", a.listen, "--log-level", "debug",
	}})
	eventually(t, "the node is ready", func() string {
		if a.hasEnded() {
			t.Fatal("the node has ended")
		}
		if code := probe(a.admin, "/readyz"); code != http.StatusOK {
			return fmt.Sprintf("/readyz returns %d", code)
		}
		return ""
	})
	return a
}

func (a *standalone) write(t *testing.T, document string) {
	t.Helper()
	if err := os.WriteFile(a.file, []byte(document), 0o600); err != nil {
		t.Fatal(err)
	}
}

// TestStandaloneNodeReloadsItsFile sends SIGHUP. The node keeps its configuration if the file is invalid.
func TestStandaloneNodeReloadsItsFile(t *testing.T) {
	t.Parallel()
	b := newBackend(t, "b")
	client := newClient(t, nil, false)
	a := startStandalone(t, route("/one", b.port))
	get(t, client, "http://"+a.listen+"/one/x").received(t)
	socket := dialWebSocket(t, "ws://"+a.listen+"/one/ws", nil)

	a.write(t, "server:\n  prot: 1\n")
	a.signal(t, syscall.SIGHUP)
	a.logs(t, "config rejected")
	a.logs(t, ":2: server.prot: ")
	get(t, client, "http://"+a.listen+"/one/x").received(t)
	if code := probe(a.admin, "/readyz"); code != http.StatusOK {
		t.Errorf("after a bad file /readyz returns %d", code)
	}

	a.write(t, route("/one", b.port)+fmt.Sprintf("    - {path: /two, host: 127.0.0.1, port: %d}\n", b.port))
	a.signal(t, syscall.SIGHUP)
	eventually(t, "the new route is served", func() string {
		if r := get(t, client, "http://"+a.listen+"/two/x"); r.status != http.StatusOK {
			return fmt.Sprint(r.status)
		}
		return ""
	})
	exchange(t, socket, websocket.TextMessage, []byte("after the reload"))
	socket.Close()
	a.stop(t)
	if entries, err := os.ReadDir(a.cmd.Dir); err != nil || len(entries) > 0 {
		t.Errorf("a standalone node wrote to its disk: %v %v", entries, err)
	}
}

// TestStandaloneNodeReportsAnInvalidFile checks that the node reports the error at startup and exits.
func TestStandaloneNodeReportsAnInvalidFile(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "config.yaml")
	if err := os.WriteFile(file, []byte("server:\n  prot: 1\n  port: high\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	pyserve(t, nil, "node", "--config", file, "--admin", "127.0.0.1:0").expect(t, 2, file+":2: server.prot: ", file+":3: server.port: ")
	const withACME = "server: {reverse_proxy: [{path: /, hosts: [a.example.com]}]}\nssl: {enabled: true, acme: {challenge: tls-alpn-01}}\n"
	if err := os.WriteFile(file, []byte(withACME), 0o600); err != nil {
		t.Fatal(err)
	}
	pyserve(t, nil, "node", "--config", file, "--admin", "127.0.0.1:0").expectOneLine(t, "ssl.acme: requires a control node")
	taken, _ := hold(t)
	if err := os.WriteFile(file, []byte(fmt.Sprintf("server: {host: 127.0.0.1, port: %d}\n", port(taken))), 0o600); err != nil {
		t.Fatal(err)
	}
	pyserve(t, nil, "node", "--config", file, "--admin", "127.0.0.1:0").expectOneLine(t, "server.port", taken, "address already in use")
}

// TestForwardedHeadersOfATrustedProxyAreKept checks that the node appends to them, and finds the client's address in
// the chain.
func TestForwardedHeadersOfATrustedProxyAreKept(t *testing.T) {
	t.Parallel()
	b := newBackend(t, "b")
	client := newClient(t, nil, false)
	a := startStandalone(t,
		fmt.Sprintf("server:\n  trusted_proxies: [127.0.0.0/8, 10.0.0.0/8]\n  reverse_proxy:\n"+
			"    - {path: /, host: 127.0.0.1, port: %d}\n", b.port))
	s := get(t, client, "http://"+a.listen+"/x", "X-Forwarded-For", "198.51.100.4, 203.0.113.9, 10.1.2.3", "X-Forwarded-Proto", "https",
		"X-Forwarded-Host", "shop.example.com", "X-Request-ID", "theirs-1").received(t)
	for name, want := range map[string]string{
		"X-Forwarded-For": "198.51.100.4, 203.0.113.9, 10.1.2.3, 127.0.0.1", "X-Forwarded-Proto": "https",
		"X-Forwarded-Host": "shop.example.com", "X-Request-Id": "theirs-1", "X-Real-Ip": "203.0.113.9",
	} {
		if got := strings.Join(s.Header[name], ", "); got != want {
			t.Errorf("%s: %q, want %q", name, got, want)
		}
	}
}
