package e2e

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus/testutil/promlint"
)

// pyserve runs a daemon that is expected to exit.
func pyserve(t *testing.T, env []string, args ...string) result {
	t.Helper()
	return runToEnd(t, command{name: "pyserve", program: programs.pyserve, args: args, env: env}, "")
}

// TestPortsInUse checks that the error names the flag and the address, and that no files are created.
func TestPortsInUse(t *testing.T) {
	t.Parallel()
	taken, _ := hold(t)
	for _, kind := range []string{"control", "node"} {
		for _, flag := range []string{"listen", "admin", "gossip"} {
			t.Run(kind+" --"+flag, func(t *testing.T) {
				args := []string{kind, "--name", "x", "--data-dir", filepath.Join(t.TempDir(), "data")}
				for _, other := range []string{"listen", "admin", "gossip"} {
					if other != flag {
						args = append(args, "--"+other, "127.0.0.1:0")
					}
				}
				pyserve(t, nil, append(args, "--"+flag, taken)...).expectOneLine(t, "--"+flag, taken, "address already in use")
			})
		}
	}
	t.Run("only gossip's UDP port", func(t *testing.T) {
		packets, err := net.ListenPacket("udp", local(freePort(t)))
		if err != nil {
			t.Fatal(err)
		}
		defer packets.Close()
		address := packets.LocalAddr().String()
		pyserve(t, nil, "control", "--name", "x", "--data-dir", filepath.Join(t.TempDir(), "data"), "--listen", "127.0.0.1:0",
			"--admin", "127.0.0.1:0", "--gossip", address).expectOneLine(t, "--gossip", address, "address already in use")
	})
	t.Run("up", func(t *testing.T) {
		dir := t.TempDir()
		r := runToEnd(t, command{
			name: "up", program: programs.pyserve, dir: dir, args: []string{"up", "--port", fmt.Sprint(port(taken))},
		}, "")
		r.expectOneLine(t, "address already in use")
		if _, err := os.Stat(filepath.Join(dir, "data")); err == nil {
			t.Error("the data directory was not removed")
		}
	})
}

// TestDataDirectories checks that a data directory belongs to one process and one node, and must be writable.
func TestDataDirectories(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	n1 := c.node("n1")
	anywhere := []string{"--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0", "--gossip", "127.0.0.1:0"}
	control := func(dir string) result {
		return pyserve(t, nil, append([]string{"control", "--name", "x", "--data-dir", dir}, anywhere...)...)
	}
	node := func(name, dir string) result {
		return pyserve(t, nil, append([]string{"node", "--name", name, "--data-dir", dir, "--control", c.control.listen,
			"--token-file", c.joinToken()}, anywhere...)...)
	}
	control(c.control.dataDir).expectOneLine(t, c.control.dataDir, "in use by another process")
	node("n1", n1.dataDir).expectOneLine(t, n1.dataDir, "in use by another process")

	file := c.write("file", "no directory")
	control(filepath.Join(file, "data")).expectOneLine(t, "--data-dir", file, "not a directory")
	node("n2", filepath.Join(file, "data")).expectOneLine(t, "--data-dir", file, "not a directory")
	control(file).expectOneLine(t, file, "not a directory")

	t.Run("that are not writable", func(t *testing.T) {
		if os.Geteuid() == 0 {
			t.Skip("file permissions do not apply to root")
		}
		dir := t.TempDir()
		if err := os.Chmod(dir, 0o500); err != nil {
			t.Fatal(err)
		}
		control(dir).expectOneLine(t, dir, "permission denied")
		node("n2", dir).expectOneLine(t, dir, "permission denied")
	})
	// The control node still responds. The exit code is 1 because nothing was applied.
	c.ctl("status").expect(t, 1)
}

// TestUsageErrors checks that invalid daemon arguments produce exit code 2 and a one-line error.
func TestUsageErrors(t *testing.T) {
	t.Parallel()
	for _, args := range [][]string{
		{"nonsense"}, {"node", "--nonsense"}, {"control", "extra"}, {"node", "--log-level", "loud"}, {"control", "--log-format", "xml"},
		{"node", "--control", "no-port", "--name", "x"}, {"up", "--nodes", "0"}, {"up", "nowhere.yaml"},
		{"node", "--config", "nowhere.yaml", "--admin", "127.0.0.1:0"},
		{"control", "--raft-timeout", "0"}, {"control", "--raft-timeout", "400"},
		{"control", "--raft-timeout", "1m"},
		{
			"control", "--name", "x", "--data-dir", filepath.Join(t.TempDir(), "d"),
			"--listen", "nonsense", "--admin", "127.0.0.1:0", "--gossip", "127.0.0.1:0",
		},
	} {
		t.Run(strings.Join(args, " "), func(t *testing.T) { pyserve(t, nil, args...).expectOneLine(t) })
	}
}

// TestEnvironmentVariablesSetFlags also checks that the command line takes precedence.
func TestEnvironmentVariablesSetFlags(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	token, err := os.ReadFile(c.joinToken())
	if err != nil {
		t.Fatal(err)
	}
	n := c.addNode("n1")
	n.process = launch(t, command{name: "n1", program: programs.pyserve, dir: c.dir, args: []string{"node", "--name", "n1"}, env: []string{
		"PYSERVE_NAME=overridden", "PYSERVE_CONTROL=127.0.0.1:1," + c.control.listen,
		"PYSERVE_DATA_DIR=" + n.dataDir, "PYSERVE_LISTEN=" + n.listen,
		"PYSERVE_ADMIN=" + n.admin, "PYSERVE_GOSSIP=" + n.gossip,
		"PYSERVE_JOIN_TOKEN=" + strings.TrimSpace(string(token)), "PYSERVE_LOG_FORMAT=json",
	}})
	c.connected("n1")
	c.mustApply(route("/", newBackend(t, "b").port))
	get(t, newClient(t, nil, false), "http://"+n.listen+"/x").received(t)
	n.logs(t, `{"time":`)
	if s := c.status(); len(s.Nodes) != 1 || s.row("n1").Listen != n.listen {
		t.Errorf("%+v", s)
	}
	pyserve(t, []string{"PYSERVE_LOG_LEVEL=loud"}, "control").expectOneLine(t, "--log-level")
	pyserve(t, []string{"PYSERVE_NODES=many"}, "up").expectOneLine(t, "PYSERVE_NODES")
	runToEnd(t, command{
		name: "pyservectl", program: programs.pyservectl, args: []string{"status"}, env: []string{"PYSERVE_CONTEXT=" + c.admin()},
	}, "").
		expect(t, 0, "converged")
	// Without a flag or variable pyservectl searches the home directory and then the working directory.
	runToEnd(t, command{name: "pyservectl", program: programs.pyservectl, args: []string{"status"}}, "").expect(t, 2, "no context")
	workingDir := t.TempDir()
	if err := os.MkdirAll(filepath.Join(workingDir, "data"), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(c.control.dataDir, filepath.Join(workingDir, "data", "control")); err != nil {
		t.Fatal(err)
	}
	runToEnd(t, command{name: "pyservectl", program: programs.pyservectl, args: []string{"status"}, dir: workingDir}, "").
		expect(t, 0, "converged")
}

// TestAdminEndpoints checks the health, readiness and metrics of both daemons, and the control node's
// dashboard.
func TestAdminEndpoints(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	client := newClient(t, nil, false)
	b := newBackend(t, "b")
	c.mustApply(route("/api", b.port))
	n := c.node("n1")
	get(t, client, "http://"+n.listen+"/api/x").received(t)
	for _, admin := range []string{c.control.admin, n.admin} {
		for _, path := range []string{"/healthz", "/readyz", "/metrics"} {
			if r := get(t, client, "http://"+admin+path); r.status != http.StatusOK {
				t.Errorf("%s%s: %d", admin, path, r.status)
			}
		}
		checkMetrics(t, get(t, client, "http://"+admin+"/metrics").body)
		if r := get(t, client, "http://"+admin+"/nonsense"); r.status != http.StatusNotFound {
			t.Errorf("%s/nonsense: %d", admin, r.status)
		}
	}
	if got := metric(t, n.admin, "pyserve_revision"); got != 1 {
		t.Errorf("the node's metrics show revision %v", got)
	}
	if r := get(t, client, "http://"+n.admin+"/metrics"); !strings.Contains(r.body, `route="/api"`) ||
		!strings.Contains(r.body, "go_goroutines") {
		t.Errorf("the node's metrics:\n%s", r.body)
	}
	page := get(t, client, "http://"+c.control.admin+"/")
	if !strings.HasPrefix(page.header.Get("Content-Type"), "text/html") {
		t.Errorf("the dashboard's Content-Type is %q", page.header.Get("Content-Type"))
	}
	if !strings.Contains(page.body, "pyservectl dashboard") || strings.Contains(page.body, b.address()) {
		t.Errorf("without --dashboard open, the page is\n%s", page.body)
	}
}

// checkMetrics checks that all of a daemon's metrics are in the reference and follow Prometheus naming and
// type conventions.
func checkMetrics(t *testing.T, metrics string) {
	t.Helper()
	reference, err := os.ReadFile("../docs/reference/metrics.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range regexp.MustCompile(`(?m)^# TYPE (pyserve_\w+)`).FindAllStringSubmatch(metrics, -1) {
		if !strings.Contains(string(reference), "\n| `"+m[1]+"` | ") {
			t.Errorf("docs/reference/metrics.md does not have %s", m[1])
		}
	}
	problems, err := promlint.New(strings.NewReader(metrics)).Lint()
	if err != nil {
		t.Error(err)
	}
	for _, p := range problems {
		if strings.HasPrefix(p.Metric, "pyserve_") {
			t.Errorf("%s: %s", p.Metric, p.Text)
		}
	}
}
