package e2e

import (
	"encoding/json"
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/gorilla/websocket"

	"github.com/pyserve/pyserve/node/agent/docker/dockertest"
)

const serviceConfig = `server:
  reverse_proxy:
    - path: /
      backends: [{service: api}]
      health_check: {type: http, path: /healthz, interval: 500ms, timeout: 500ms, unhealthy_threshold: 20}
`

// membersIn formats the output of `get services -o json` as "ADDRESS/SOURCE[/STATE] ...".
func membersIn(t *testing.T, r result) string {
	t.Helper()
	var list struct {
		Services []struct {
			Members []struct{ Address, Source, State string }
		}
	}
	if err := json.Unmarshal([]byte(r.must(t, 0).stdout), &list); err != nil {
		t.Fatalf("get services: %v\n%s", err, r.stdout)
	}
	var words []string
	for _, s := range list.Services {
		for _, m := range s.Members {
			words = append(words, strings.TrimSuffix(m.Address+"/"+m.Source+"/"+m.State, "/"))
		}
	}
	return strings.Join(words, " ")
}

// hasMembers waits until the services have exactly the given members, in any order.
func hasMembers(t *testing.T, ctl func(...string) result, want ...string) {
	t.Helper()
	slices.Sort(want)
	eventually(t, fmt.Sprint("the members are ", want), func() string {
		got := strings.Fields(membersIn(t, ctl("get", "services", "-o", "json")))
		if slices.Sort(got); !slices.Equal(got, want) {
			return fmt.Sprint("got ", got)
		}
		return ""
	})
}

// statusMentions waits until the JSON status contains all texts.
func statusMentions(t *testing.T, ctl func(...string) result, texts ...string) {
	t.Helper()
	eventually(t, fmt.Sprint("status mentions ", texts), func() string {
		r := ctl("status", "-o", "json")
		if slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(r.stdout, text) }) {
			return r.stdout + r.stderr
		}
		return ""
	})
}

// servedBy waits until a node forwards to the named backend.
func servedBy(t *testing.T, listen, name string) {
	t.Helper()
	client := newClient(t, nil, false)
	eventually(t, listen+" forwards to "+name, func() string {
		if r := get(t, client, "http://"+listen+"/"); r.header.Get("X-Backend") != name {
			return fmt.Sprintf("status %d: %s", r.status, r.body)
		}
		return ""
	})
}

// TestServiceReplace deploys repeatedly under load, and kills the old process as soon as each command returns.
func TestServiceReplace(t *testing.T) {
	t.Parallel()
	deploys := 20
	if testing.Short() {
		deploys = 3
	}
	c := newCluster(t, "n1", "n2", "n3")
	c.mustApply(serviceConfig).expect(t, 0, "service:api has no members")
	if got := probe(c.nodes[0].listen, "/"); got != http.StatusServiceUnavailable {
		t.Errorf("empty service: got status %d, want 503", got)
	}
	var old *process
	var traffic *load
	address := ""
	for i := range deploys + 1 {
		name, port := fmt.Sprint("v", i), freePort(t)
		next := backendProcess(t, name, port)
		address = local(port)
		c.ctl("service", "replace", "api", address).must(t, 0, "on 3 nodes")
		if old == nil {
			traffic = startLoad(t, c.listens(), "/", 1, 0)
		} else {
			old.kill()
		}
		traffic.reaches(t, 30)
		if old = next; traffic.responsesFrom(name) == 0 {
			t.Fatalf("%s has served no request", name)
		}
	}
	c.ctl("service", "replace", "api", local(freePort(t)), "--wait", "1s").must(t, 1, "did not become healthy within 1s",
		"nothing was changed")
	hasMembers(t, c.ctl, address+"/command")
	traffic.finish(t)
	t.Logf("%d requests during %d deploys", traffic.good.Load(), deploys)
	if s := c.status(); s.Revision != 1 {
		t.Errorf("revision = %d, want 1", s.Revision)
	}
	c.ctl("events").must(t, 0, "service-changed", "added "+address)
	c.ctl("audit").must(t, 0, "ReplaceMembers", "service api: "+address, "did not become healthy")
}

func TestServiceReplaceDrains(t *testing.T) {
	t.Parallel()
	c, blue, green := newCluster(t, "n1"), newBackend(t, "blue"), newBackend(t, "green")
	c.ctl("service", "add", "api", blue.address()).must(t, 0, "no route uses service:api")
	c.mustApply(serviceConfig)
	listen := c.nodes[0].listen
	socket := dialWebSocket(t, "ws://"+listen+"/", nil)
	held := make(chan int, 1)
	go func() { held <- probe(listen, "/held") }()
	blue.awaitHeld(t, 1)

	c.ctl("service", "replace", "api", green.address(), "--drain", "1s").must(t, 0, "still have", "removed "+blue.address())
	if got := get(t, newClient(t, nil, false), "http://"+listen+"/").received(t).Backend; got != "green" {
		t.Errorf("a new request went to %s, want green", got)
	}
	if _, _, err := socket.ReadMessage(); !websocket.IsCloseError(err, websocket.CloseGoingAway) {
		t.Errorf("WebSocket of the old member: got %v, want close code 1001", err)
	}
	close(blue.release)
	if got := <-held; got != http.StatusOK {
		t.Errorf("request in flight: got status %d, want 200", got)
	}

	c.ctl("service", "remove", "api", blue.address()).must(t, 1, "is not a member")
	c.ctl("service", "add", "api", "http://"+blue.address()).must(t, 2, "must be HOST:PORT")
	c.ctl("service", "remove", "api", green.address()).must(t, 0, "no members left")
	if got := probe(listen, "/"); got != http.StatusServiceUnavailable {
		t.Errorf("empty service: got status %d, want 503", got)
	}
}

func container(b *backend) dockertest.Container {
	return dockertest.Container{
		Labels: map[string]string{"pyserve.service": "api"},
		Ports:  map[string][]string{"80/tcp": {fmt.Sprint("0.0.0.0:", b.port)}},
	}
}

// TestDockerInCluster uses one node's containers on another node, also after a leader change. Finally it kills Docker and
// all control nodes, and restarts a node.
func TestDockerInCluster(t *testing.T) {
	t.Parallel()
	c, docker, a, b := newCluster(t, "n1"), dockertest.Start(t, "1.41"), newBackend(t, "a"), newBackend(t, "b")
	controls := []*daemon{c.control, c.addControl("c2", c.control), c.addControl("c3", c.control)}
	c.controlsShow("c2", "c3", "control")
	docker.Set("a", "start", container(a))
	unpublished := container(a)
	unpublished.Ports, unpublished.Networks = map[string][]string{"80/tcp": nil}, map[string]string{"bridge": "192.0.2.1"}
	docker.Set("unpublished", "start", unpublished)
	user, host := c.nodes[0], c.addNode("n2", "--docker", docker.URL(), "--control", controls[1].listen)
	c.start(host)
	hasMembers(t, c.ctl, a.address()+"/docker")
	statusMentions(t, c.ctl, "container unpublished on node n2 is ignored")
	c.apply("server: {reverse_proxy: [{path: /, host: 'unix:"+docker.Socket+"'}]}").must(t, 1, "Docker socket")
	c.mustApply(serviceConfig)
	traffic := startLoad(t, []string{user.listen}, "/", 1, 0)

	leader := c.leads(controls...)
	leader.kill()
	c.leads(controls...)
	docker.Set("b", "start", container(b))
	servedBy(t, user.listen, "b")
	docker.Kill("a", "15")
	hasMembers(t, c.ctl, a.address()+"/docker/terminating", b.address()+"/docker")
	docker.Die("a")
	hasMembers(t, c.ctl, b.address()+"/docker")
	docker.Stop()
	statusMentions(t, c.ctl, "discovery_stale", "docker:n2")
	host.kill()
	statusMentions(t, c.ctl, "discovery_stale", "the node is not connected")
	hasMembers(t, c.ctl, b.address()+"/docker")

	for _, d := range controls {
		d.kill()
	}
	traffic.reaches(t, 20)
	traffic.finish(t)
	user.kill()
	c.start(user)
	c.ready(user)
	get(t, newClient(t, nil, false), "http://"+user.listen+"/").received(t)
	atNode := func(args ...string) result { return c.ctl(append(args, "--control", user.gossip)...) }
	statusMentions(t, atNode, "discovery_stale", "service:api", "no control node is reachable")
}

func TestDockerStandalone(t *testing.T) {
	t.Parallel()
	docker, a, b := dockertest.Start(t, "1.52"), newBackend(t, "a"), newBackend(t, "b")
	docker.Set("a", "start", container(a))
	n := &standalone{file: filepath.Join(t.TempDir(), "config.yaml"), admin: local(freePort(t)), listen: local(freePort(t))}
	n.write(t, serviceConfig)
	args := []string{"node", "--config", n.file, "--admin", n.admin, "--listen", n.listen}
	runToEnd(t, command{name: "without", program: programs.pyserve, args: args}, "").expect(t, 2, "requires --docker")
	n.process = launch(t, command{name: "alone", program: programs.pyserve, args: append(args, "--docker", docker.URL())})
	n.logs(t, "serving")
	get(t, newClient(t, nil, false), "http://"+n.listen+"/").received(t)

	n.write(t, "server: {reverse_proxy: [{path: /, host: 'unix:"+docker.Socket+"'}]}")
	n.signal(t, syscall.SIGHUP)
	n.logs(t, "is the node's Docker socket")
	docker.Die("a")
	docker.Set("b", "start", container(b))
	servedBy(t, n.listen, "b")
	n.stop(t)
}
