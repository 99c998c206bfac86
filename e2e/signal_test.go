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

// TestSignalsThatDoNotStopADaemon sends SIGHUP and SIGUSR1 to a control node and a node under load, SIGUSR2
// to the control node, and all three to the node while it drains.
func TestSignalsThatDoNotStopADaemon(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	backend := newBackend(t, "b1")
	log := filepath.Join(c.dir, "access.log")
	n := c.addNode("n1", "--access-log", log)
	c.start(n)
	c.connected("n1")
	c.mustApply(route("/", backend.port))
	c.ready(n)
	client := newClient(t, nil, false)
	socket := dialWebSocket(t, "ws://"+n.listen+"/ws", nil)

	get(t, client, "http://"+n.listen+"/before").received(t)
	if err := os.Rename(log, log+".1"); err != nil {
		t.Fatal(err)
	}
	c.control.signal(t, syscall.SIGUSR2)
	for _, s := range []syscall.Signal{syscall.SIGHUP, syscall.SIGUSR1, syscall.SIGHUP} {
		c.control.signal(t, s)
		n.signal(t, s)
	}
	for _, d := range []*daemon{c.control, n} {
		d.logs(t, "signal received")
	}
	c.control.logs(t, "SIGUSR2 is not supported")
	eventually(t, "the node reopens its access log", func() string { // until then, entries go to the old file
		if _, err := os.Stat(log); err != nil {
			return err.Error()
		}
		return ""
	})
	get(t, client, "http://"+n.listen+"/after").received(t)
	eventually(t, "the new log file contains the new request", func() string {
		lines, err := os.ReadFile(log)
		if err != nil || !strings.Contains(string(lines), "/after") {
			return fmt.Sprintf("%q %v", lines, err)
		}
		return ""
	})
	exchange(t, socket, websocket.TextMessage, []byte("still here"))

	n.signal(t, syscall.SIGTERM)
	n.logs(t, "stopping: ")
	n.signal(t, syscall.SIGUSR1)
	n.signal(t, syscall.SIGHUP)
	n.signal(t, syscall.SIGUSR2)
	n.logs(t, "not replacing this process")
	if _, _, err := socket.ReadMessage(); !websocket.IsCloseError(err, websocket.CloseGoingAway) {
		t.Errorf("the WebSocket ended with %v, want 1001", err)
	}
	if code := n.wait(t); code != 0 {
		t.Errorf("exit code %d after SIGHUP in a drain, want 0", code)
	}
	if code := probe(c.control.admin, "/readyz"); code != http.StatusOK {
		t.Errorf("control's /readyz is %d", code)
	}
}
