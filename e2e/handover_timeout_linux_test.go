package e2e

import (
	"crypto/tls"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/gorilla/websocket"

	"github.com/pyserve/pyserve/node/nodetest/certtest"
)

// startWithTLS starts a replaceable node with TLS. The returned function opens a WebSocket.
func startWithTLS(t *testing.T, flags ...string) (*replaceable, func() *websocket.Conn) {
	t.Helper()
	ca := certtest.New(t)
	pair := ca.Issue(t, "127.0.0.1")
	config := strings.Replace(route("/", newBackend(t, "b").port), "server:\n", "server:\n  timeouts: {shutdown_delay: 0s}\n", 1)
	r := startReplaceable(t, map[string]string{
		"config.yaml": config + "ssl: {enabled: true, cert_file: ./cert.pem, key_file: ./key.pem}\n",
		"cert.pem":    string(pair.ChainPEM), "key.pem": string(pair.KeyPEM),
	}, append(flags, "--config", "config.yaml")...)
	r.ready(t)
	return r, func() *websocket.Conn {
		return dialWebSocket(t, "wss://"+r.listen+"/ws", &tls.Config{RootCAs: ca.Pool()})
	}
}

func wantGoingAway(t *testing.T, conn *websocket.Conn) {
	t.Helper()
	if _, _, err := conn.ReadMessage(); !websocket.IsCloseError(err, websocket.CloseGoingAway) {
		t.Errorf("the WebSocket ended with %v, want Close 1001", err)
	}
}

func TestHandoverTimeout(t *testing.T) {
	t.Parallel()
	r, dial := startWithTLS(t, "--handover-timeout", "2s")
	conn, old, began := dial(), r.pid, time.Now()
	r.replace(t)
	wantGoingAway(t, conn)
	if got := time.Since(began); got < 2*time.Second {
		t.Errorf("the WebSocket was closed after %s, want at least 2s", got)
	}
	awaitEnd(t, old)
}

// The first process keeps its tunnel when the second exits after another SIGUSR2, and closes it when the
// third is stopped.
func TestStopReachesReplacedProcesses(t *testing.T) {
	t.Parallel()
	r, dial := startWithTLS(t)
	first, conn := r.pid, dial()
	r.replace(t)
	second := r.pid
	r.replace(t)
	awaitEnd(t, second)
	exchange(t, conn, websocket.TextMessage, []byte("still open"))
	r.signal(t, syscall.SIGTERM)
	wantGoingAway(t, conn)
	awaitEnd(t, first)
}

func TestStopOfReplacedProcess(t *testing.T) {
	t.Parallel()
	r, dial := startWithTLS(t)
	old, conn := r.pid, dial()
	r.replace(t)
	if err := syscall.Kill(old, syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	wantGoingAway(t, conn)
	awaitEnd(t, old)
	exchange(t, dial(), websocket.TextMessage, []byte("the new process serves"))
}

func TestReplacedProcessReleasesDataDir(t *testing.T) {
	t.Parallel()
	b := newBackend(t, "b")
	c := newCluster(t)
	r := startReplaceable(t, nil, "--name", "n1", "--data-dir", "data", "--gossip", "127.0.0.1:0",
		"--control", c.control.listen, "--token-file", c.joinToken())
	c.connected("n1")
	c.mustApply(route("/", b.port))
	held := make(chan reply, 1)
	go func() {
		defer close(held) // get exits the goroutine if the request fails
		held <- get(t, newClient(t, nil, false), "http://"+r.listen+"/held")
	}()
	b.awaitHeld(t, 1)
	r.replace(t)
	r.signal(t, syscall.SIGKILL)
	awaitEnd(t, r.pid)

	lock, err := syscall.Open(filepath.Join(r.dir, "data", "lock"), syscall.O_RDONLY|syscall.O_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer syscall.Close(lock)
	eventually(t, "the data directory is unlocked", func() string {
		if err := syscall.Flock(lock, syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
			return err.Error()
		}
		return ""
	})
	close(b.release)
	(<-held).received(t) // so the old process was still running
}
