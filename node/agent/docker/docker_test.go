package docker

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/agent/docker/dockertest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func newWatcher(t *testing.T, d *dockertest.Daemon, standalone bool) *Watcher {
	t.Helper()
	w, err := New(d.URL(), standalone, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(w.client.transport.CloseIdleConnections)
	return w
}

func run(t *testing.T, w *Watcher) {
	ctx, cancel := context.WithCancel(context.Background())
	var group sync.WaitGroup
	group.Go(func() { w.Run(ctx) })
	t.Cleanup(func() {
		cancel()
		group.Wait()
	})
}

// summary formats the report as "NAME=ADDRESS/STATE ...", preceded by "stale" after an error.
func summary(w *Watcher) string {
	var words []string
	if w.Report().GetError() != "" {
		words = append(words, "stale")
	}
	for _, c := range w.Report().GetContainers() {
		words = append(words, fmt.Sprintf("%s=%s/%d", c.GetName(), cmp.Or(c.GetProblem(), c.GetAddress()), c.GetState()))
	}
	return strings.Join(words, " ")
}

func reports(t *testing.T, w *Watcher, want string) {
	t.Helper()
	testenv.Poll(t, time.Minute, 10*time.Millisecond, "the report is "+want, func() string {
		if got := summary(w); got != want || !w.Report().GetListed() {
			return fmt.Sprintf("got %q", got)
		}
		return ""
	})
}

func api(port string) dockertest.Container {
	return dockertest.Container{
		Labels: map[string]string{serviceLabel: "api"}, Ports: map[string][]string{"80/tcp": {"0.0.0.0:" + port, "[::]:" + port}},
	}
}

// listOnce lists and inspects the containers without Run.
func listOnce(t *testing.T, w *Watcher) {
	t.Helper()
	w.inspector = newInspector(w.client)
	defer w.inspector.stop()
	if err := cmp.Or(w.client.negotiate(t.Context()), w.resync(t.Context())); err != nil {
		t.Fatal(err)
	}
	for len(w.inspector.running) > 0 {
		if i := <-w.inspector.results; w.inspector.finish(i) {
			w.update(i)
		}
	}
}

func TestStuckContainerDoesNotDelayOthers(t *testing.T) {
	d := dockertest.Start(t, "1.41")
	d.Set("a", "start", api("1"))
	d.Set("b", "start", api("2"))
	w := newWatcher(t, d, false)
	run(t, w)
	reports(t, w, "a=:1/0 b=:2/0")
	stuck := api("1")
	stuck.Stuck = true
	d.Set("a", "update", stuck)
	d.Kill("b", "15")
	d.Set("c", "start", api("3"))
	testenv.Eventually(t, "the other containers change", func() bool {
		return strings.TrimPrefix(summary(w), "stale ") == "a=:1/0 b=:2/2 c=:3/0"
	})
	d.Die("a")
	reports(t, w, "b=:2/2 c=:3/0")
}

func TestStopSignalDuringFirstInspection(t *testing.T) {
	d := dockertest.Start(t, "1.41")
	w := newWatcher(t, d, false)
	run(t, w)
	reports(t, w, "")
	stuck := api("1")
	stuck.Stuck = true
	d.Set("a", "start", stuck)
	d.Kill("a", "15")
	d.Set("a", "update", api("1"))
	reports(t, w, "a=:1/2")
}

func TestLifecycle(t *testing.T) {
	d := dockertest.Start(t, "1.41")
	a, b := api("1"), api("2")
	a.StopSignal, b.Health = "SIGQUIT", "starting"
	d.Set("a", "start", a)
	d.Set("unlabeled", "start", dockertest.Container{Ports: a.Ports})
	w := newWatcher(t, d, false)
	run(t, w)
	reports(t, w, "a=:1/0")

	// Events are handled in order, so c shows that the signal had no effect.
	d.Set("b", "start", b)
	d.Kill("a", "1")
	d.Set("c", "start", api("3"))
	reports(t, w, "a=:1/0 c=:3/0")
	d.Die("c")
	b.Health = "healthy"
	d.Set("b", "health_status: healthy", b)
	reports(t, w, "a=:1/0 b=:2/0")

	d.Kill("a", "3")
	reports(t, w, "a=:1/2 b=:2/0")
	d.Set("a", "health_status: healthy", a)
	b.Paused = true
	d.Set("b", "pause", b)
	reports(t, w, "a=:1/2")
	d.Die("a")
	reports(t, w, "")
}

func TestDaemonUpgradeKeepsContainers(t *testing.T) {
	d := dockertest.Start(t, "1.41")
	d.Set("a", "start", api("1"))
	w := newWatcher(t, d, false)
	run(t, w)
	reports(t, w, "a=:1/0")
	d.Stop()
	reports(t, w, "stale a=:1/0")
	d.Set("b", "start", api("2"))
	d.Restart("1.52")
	reports(t, w, "a=:1/0 b=:2/0")
}

func TestSuddenlyEmptyDaemon(t *testing.T) {
	d := dockertest.Start(t, "1.41")
	d.Set("a", "start", api("1"))
	w := newWatcher(t, d, false)
	resync := func(want string) {
		t.Helper()
		listOnce(t, w)
		if w.publish(nil); summary(w) != want {
			t.Fatalf("got %q, want %q", summary(w), want)
		}
	}
	resync("a=:1/0")
	d.Die("a")
	resync("a=:1/3")
	d.Set("a", "start", api("1"))
	resync("a=:1/0")
	d.Die("a")
	resync("a=:1/3")
	w.members["a"].missingSince = time.Now().Add(-model.EmptySourceGrace)
	resync("")
}

func TestAddresses(t *testing.T) {
	type labels = map[string]string
	type ports = map[string][]string
	one, two := labels{"bridge": "172.17.0.2"}, labels{"front": "172.18.0.2", "back": "172.19.0.2"}
	for _, c := range []struct {
		name                string
		labels              labels
		ports               ports
		networks            labels
		cluster, standalone string
	}{
		{"published", nil, ports{"80/tcp": {"0.0.0.0:1"}, "81/tcp": nil, "53/udp": {":2"}}, one, ":1", ":1"},
		{"one address", nil, ports{"80/tcp": {"127.0.0.1:1", "10.0.0.1:2"}}, one, "10.0.0.1:2", "10.0.0.1:2"},
		{"exposed", nil, ports{"80/tcp": nil}, one, "172.17.0.2:80", "172.17.0.2:80"},
		{"port label", labels{portLabel: "81"}, ports{"80/tcp": {":1"}, "81/tcp": {":2"}}, one, ":2", ":2"},
		{"two ports", nil, ports{"80/tcp": {":1"}, "81/tcp": {":2"}}, one, "multiple ports (80, 81)", "multiple ports"},
		{"no port", nil, nil, one, "no TCP port", "no TCP port"},
		{"bad port", labels{portLabel: "http"}, nil, one, "invalid label", "invalid label"},
		{"bad name", labels{serviceLabel: "a b"}, ports{"80/tcp": {":1"}}, one, "invalid service name", "invalid service name"},
		{"host network", labels{portLabel: "81"}, nil, labels{"host": ""}, ":81", ":81"},
		{"two networks", nil, ports{"80/tcp": nil}, two, "port 80 is not published", "multiple networks (back, front)"},
		{"network label", labels{networkLabel: "back"}, ports{"80/tcp": {":1"}}, two, ":1", "172.19.0.2:80"},
		{"wrong network", labels{networkLabel: "x"}, ports{"80/tcp": nil}, two, "not published", `no address in network "x"`},
	} {
		t.Run(c.name, func(t *testing.T) {
			d := dockertest.Start(t, "1.41")
			all := labels{serviceLabel: "api"}
			for name, value := range c.labels {
				all[name] = value
			}
			d.Set("a", "start", dockertest.Container{Labels: all, Ports: c.ports, Networks: c.networks})
			for standalone, want := range map[bool]string{false: c.cluster, true: c.standalone} {
				w := newWatcher(t, d, standalone)
				listOnce(t, w)
				if got := w.describe(w.members["a"]); got.GetAddress() != want && !strings.Contains(got.GetProblem(), want) {
					t.Errorf("standalone %v: got %v, want %q", standalone, got, want)
				}
			}
		})
	}
}

func FuzzContainer(f *testing.F) {
	f.Add(`{"Config":{"Labels":{"pyserve.service":"a"}},"NetworkSettings":{"Ports":{"80/tcp":[{"HostIp":"::","HostPort":"1"}]}}}`)
	f.Add(`{"Config":{"Labels":{"pyserve.port":"1"}},"NetworkSettings":{"Ports":{"1/tcp":null},"Networks":{"a":null}}}`)
	f.Fuzz(func(t *testing.T, text string) {
		c := &container{}
		if json.Unmarshal([]byte(text), c) != nil {
			return
		}
		if got := new(Watcher).describe(&member{container: c}); (got.GetAddress() == "") == (got.GetProblem() == "") {
			t.Errorf("%s: got %v, want either an address or a problem", text, got)
		}
	})
}

func TestSameSocket(t *testing.T) {
	dir := t.TempDir()
	at := func(name string) string { return dir + "/" + name }
	for _, err := range []error{
		os.MkdirAll(at("run/sub"), 0o700), os.Symlink("run", at("var")), os.Symlink(at("var/docker.sock"), at("alias")),
		os.Symlink("run/sub", at("deep")), os.Symlink("loop", at("loop")),
	} {
		if err != nil {
			t.Fatal(err)
		}
	}
	paths := map[string]bool{
		"run/docker.sock": true, "run//./docker.sock": true, "alias": true, "deep/../docker.sock": true,
		"run/app.sock": false, "loop": false,
	}
	check := func() {
		t.Helper()
		for path, want := range paths {
			if got := sameSocket(at(path), at("var/docker.sock")); got != want {
				t.Errorf("sameSocket(%q) = %v, want %v", path, got, want)
			}
		}
	}
	check() // before the daemon has started
	socket := filepath.Join(dir, "run", "docker.sock")
	if err := cmp.Or(os.WriteFile(socket, nil, 0o600), os.Link(socket, at("hard"))); err != nil {
		t.Fatal(err)
	}
	paths["hard"] = true
	check()
}

func TestUnhealthyContainerIsPending(t *testing.T) {
	d := dockertest.Start(t, "1.41")
	a := api("1")
	a.Health = "healthy"
	d.Set("a", "start", a)
	w := newWatcher(t, d, false)
	run(t, w)
	reports(t, w, "a=:1/0")

	a.Health = "unhealthy"
	d.Set("a", "health_status: unhealthy", a)
	reports(t, w, "a=:1/1")

	// It must not become the last resort. Events are handled in order, so b shows the effect of the signal.
	d.Kill("a", "15")
	d.Set("b", "start", api("2"))
	reports(t, w, "a=:1/1 b=:2/0")
}
