package e2e

import (
	"encoding/json"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
)

// deployConfig retries errors, which hides a broken version from clients and from the routes' counters.
const deployConfig = serviceConfig + `      retries: {attempts: 2, on: [5xx]}
      timeouts: {response_header: 1h}
    - {path: /cached, backends: [{service: api}], cache: {default_ttl: 1h}}
`

// appVersion is a version of an application. It responds with its name.
type appVersion struct {
	address           string
	broken, unhealthy atomic.Bool
}

func newAppVersion(t *testing.T, name string) *appVersion {
	v := &appVersion{}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-Backend", name)
		if r.URL.Path == "/healthz" && v.unhealthy.Load() || r.URL.Path == "/" && v.broken.Load() {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
		io.WriteString(w, name)
	}))
	t.Cleanup(server.Close)
	v.address = server.Listener.Addr().String()
	return v
}

// startDeploy starts a deploy of the service api, and waits until it prints a text.
func (c *cluster) startDeploy(until string, args ...string) *process {
	c.t.Helper()
	p := launch(c.t, command{
		name: "pyservectl", program: programs.pyservectl, args: append([]string{"--context", c.admin(), "deploy", "api"}, args...),
	})
	p.logs(c.t, until)
	return p
}

// deploysIn formats the output of `history --service NAME -o json` as "MEMBERS RESULT" strings.
func deploysIn(t *testing.T, r result) (deploys []string) {
	t.Helper()
	var history struct {
		Deploys []struct {
			Members []string
			Result  string
		}
	}
	if err := json.Unmarshal([]byte(r.must(t, 0).stdout), &history); err != nil {
		t.Fatalf("history: %v\n%s", err, r.stdout)
	}
	for _, d := range history.Deploys {
		deploys = append(deploys, strings.Join(d.Members, ",")+" "+d.Result)
	}
	return deploys
}

func wantDeploys(t *testing.T, ctl func(...string) result, want ...string) {
	t.Helper()
	if got := deploysIn(t, ctl("history", "--service", "api", "-o", "json")); !slices.Equal(got, want) {
		t.Errorf("history: got %q, want %q", got, want)
	}
}

// cachedBy requests a cached path through a node, and returns the version that produced the response.
func cachedBy(t *testing.T, client *http.Client, n *daemon, path string) string {
	t.Helper()
	return get(t, client, "http://"+n.listen+"/cached/"+path).header.Get("X-Backend")
}

// cacheCanary requests new cached paths until the named version responds, and returns that path.
func cacheCanary(t *testing.T, client *http.Client, n *daemon, name string) (path string) {
	t.Helper()
	eventually(t, name+" gets a request", func() string {
		path += "x"
		return strings.TrimPrefix(cachedBy(t, client, n, name+path), name)
	})
	return name + path
}

// startHeld requests /held through a node. The channel receives the status, or 0 after an error.
func startHeld(n *daemon) <-chan int {
	held := make(chan int, 1)
	go func() {
		response, err := http.Get("http://" + n.listen + "/held")
		if err != nil {
			held <- 0
			return
		}
		response.Body.Close()
		held <- response.StatusCode
	}()
	return held
}

func TestDeploy(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	n, client := c.node("n1"), newClient(t, nil, false)
	v1, v2, v3 := newAppVersion(t, "v1"), newAppVersion(t, "v2"), newAppVersion(t, "v3")
	c.ctl("deploy", "api", v1.address).must(t, 1, "no route uses service api")
	c.mustApply(deployConfig)
	c.ctl("deploy", "api", v1.address, "--watch", "1h", "-m", "first").must(t, 0, "api: deployed")
	c.ctl("deploy", "api", "--rollback").must(t, 1, "no previous members")

	bad := c.startDeploy("sending 50%", v2.address, "--canary", "50", "--watch", "1h")
	hasMembers(t, c.ctl, v1.address+"/command", v2.address+"/command/canary")
	c.ctl("deploy", "api", v3.address).must(t, 1, "in progress")
	path := cacheCanary(t, client, n, "v2")
	v2.broken.Store(true)
	traffic := startLoad(t, c.listens(), "/", 1, 0)
	if code := bad.wait(t); code != 1 || !strings.Contains(bad.stdout.String(), "rolled back") {
		t.Errorf("a broken version: got exit code %d and %q, want 1 and a rollback", code, bad.stdout.String())
	}
	traffic.stop()
	if got := cachedBy(t, client, n, path); got != "v1" {
		t.Errorf("after the rollback, the cache has a response of %q, want v1", got)
	}

	c.ctl("deploy", "api", v3.address, "--watch", "100ms").must(t, 0, "too little traffic")
	if got := cachedBy(t, client, n, path); got != "v3" {
		t.Errorf("after the switch, the cache has a response of %q, want v3", got)
	}
	c.ctl("deploy", "api", v3.address, "--watch", "1h").must(t, 0)
	c.ctl("deploy", "api", "--rollback").must(t, 0, "deployed "+v1.address)
	c.ctl("service", "replace", "api", v3.address).must(t, 0)
	wantDeploys(t, c.ctl, v3.address+" deployed", v1.address+" deployed", v3.address+" deployed", v3.address+" deployed",
		v2.address+" rolled_back", v1.address+" deployed")
	c.ctl("history", "--service", "api").expect(t, 0, "first", "rollback", "replace")
	c.ctl("audit").expect(t, 0, "Deploy", "rolled back: ")
}

// TestInterruptedDeploy kills the command, and then the leader, in each phase of a deploy.
func TestInterruptedDeploy(t *testing.T) {
	t.Parallel()
	c := newFailoverCluster(t, "n1")
	controls := []*daemon{c.control, c.addControl("c2", c.control), c.addControl("c3", c.control)}
	c.controlsShow("c2", "c3", "control")
	n, client := c.node("n1"), newClient(t, nil, false)
	c.mustApply(deployConfig)
	killLeader := func(*process) {
		leader := c.leads(controls...)
		leader.kill()
		c.leads(controls...)
		if c.start(leader); !c.up(leader) {
			t.Fatalf("%s did not start:\n%s", leader.name, tail(leader.stderr.String()))
		}
	}
	for _, interrupt := range []func(*process){func(p *process) { p.signal(t, syscall.SIGKILL) }, killLeader} {
		old, next := newBackend(t, "old"), newAppVersion(t, "next")
		c.ctl("deploy", "api", old.address(), "--watch", "0s").must(t, 0)
		endsWith := func(p *process, name, address string) {
			t.Helper()
			if interrupt(p); p.wait(t) != 2 && p.cmd.ProcessState.Exited() {
				t.Errorf("got exit code %d, want 2", p.cmd.ProcessState.ExitCode())
			}
			hasMembers(t, c.ctl, address+"/command")
			servedBy(t, n.listen, name)
		}

		next.unhealthy.Store(true)
		p := c.startDeploy("waiting for", next.address, "--wait", "1h")
		hasMembers(t, c.ctl, old.address()+"/command", next.address+"/command/pending")
		endsWith(p, "old", old.address())

		next.unhealthy.Store(false)
		p = c.startDeploy("sending 100%", next.address, "--canary", "0", "--watch", "1h")
		path := cacheCanary(t, client, n, "next")
		endsWith(p, "old", old.address())
		eventually(t, "the cache is purged", func() string { return strings.TrimPrefix(cachedBy(t, client, n, path), "old") })

		// A repeated rollback must not return to the members that it replaced.
		c.ctl("deploy", "api", next.address, "--watch", "0s").must(t, 0)
		c.ctl("deploy", "api", "--rollback").must(t, 0)
		held := startHeld(n)
		old.awaitHeld(t, 1)
		endsWith(c.startDeploy("draining", "--rollback", "--drain", "1h"), "next", next.address)
		p = c.startDeploy("draining "+old.address(), "--rollback", "--drain", "1h")
		close(old.release)
		if code, status := p.wait(t), <-held; code != 0 || status != http.StatusOK {
			t.Errorf("the repeated command: got exit code %d and status %d, want 0 and 200", code, status)
		}
		got := deploysIn(t, c.ctl("history", "--service", "api", "-o", "json"))
		if want := next.address + " rolled_back"; got[4] != want || got[5] != want {
			t.Errorf("got the history %q, want %q for both interrupted deploys", got, want)
		}
	}
}

func TestDeployWithOnlyStickyClients(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	v1, v2, address := newAppVersion(t, "v1"), newAppVersion(t, "v2"), "http://"+c.node("n1").listen+"/"
	v2.broken.Store(true)
	c.mustApply("server: {reverse_proxy: [{sticky: true, backends: [{service: api}]}]}")
	c.ctl("deploy", "api", v1.address).must(t, 0)
	client := newClient(t, nil, false)
	client.Jar, _ = cookiejar.New(nil) // never fails
	get(t, client, address)

	deploy := c.startDeploy("sending 10%", v2.address, "--watch", "5s")
	eventually(t, "the deploy ends", func() string {
		if get(t, client, address); deploy.hasEnded() {
			return ""
		}
		return deploy.stderr.String()
	})
	if code := deploy.wait(t); code != 1 {
		t.Errorf("got exit code %d, want 1:\n%s", code, deploy.stderr.String())
	}
	if got := get(t, client, address).body; got != "v1" {
		t.Errorf("after the deploy: got a response of %s, want v1", got)
	}
}

func TestRollbackDuringTheDrain(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	old, next := newBackend(t, "old"), newAppVersion(t, "next")
	c.mustApply(serviceConfig)
	c.ctl("deploy", "api", old.address()).must(t, 0)
	held := startHeld(c.node("n1"))
	old.awaitHeld(t, 1)
	p := c.startDeploy("draining", next.address, "--watch", "0s", "--drain", "1h")
	c.ctl("deploy", "api", "--rollback").must(t, 0)
	close(old.release)
	if code, status := p.wait(t), <-held; code != 1 || status != http.StatusOK {
		t.Errorf("got exit code %d and status %d, want 1 and 200", code, status)
	}
}

func TestTeamDeploys(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	v1, v2 := newAppVersion(t, "v1"), newAppVersion(t, "v2")
	shop, blog := c.addTeam("shop", "--backends", "127.0.0.0/8"), c.addTeam("blog")
	shop("apply", c.teamFile("shop", "backends: [{service: api}], cache: {default_ttl: 1h}")).must(t, 0)
	shop("deploy", "api", v1.address).must(t, 0, "api: deployed")
	shop("deploy", "api", v2.address, "--watch", "0s").must(t, 0)
	shop("deploy", "api", "10.0.0.1:80").expect(t, 1, "outside the team's backends")
	blog("deploy", "shop/api", "--rollback").expect(t, 2, "outside")
	blog("history", "--service", "shop/api").expect(t, 2, "outside")
	wantDeploys(t, shop, v2.address+" deployed", v1.address+" deployed")
	wantDeploys(t, blog)
	c.ctl("history", "--service", "shop/api").expect(t, 0, v1.address)

	shop("service", "remove", "api", v2.address).must(t, 0)
	c.ctl("team", "update", "shop", "--backends", "10.0.0.0/8").must(t, 0)
	shop("deploy", "api", "--rollback").expect(t, 1, "outside the team's backends")
	c.ctl("team", "delete", "shop").must(t, 0)
	shop = c.addTeam("shop")
	wantDeploys(t, shop)
	shop("deploy", "api", "--rollback").expect(t, 1, "no previous members")
}

func TestDeployWithOlderRelease(t *testing.T) {
	t.Parallel()
	old := released(t, "0.3.0")
	c := newCluster(t)
	n := c.addNode("old")
	n.program = old.pyserve
	c.start(n)
	c.connected("old")
	v1, v2 := newAppVersion(t, "v1"), newAppVersion(t, "v2")
	c.mustApply(deployConfig)
	c.ctl("deploy", "api", v1.address).must(t, 0)
	v2.broken.Store(true)
	traffic := startLoad(t, c.listens(), "/", 1, 0)
	c.ctl("deploy", "api", v2.address, "--watch", "1h").must(t, 1, "requests failed")
	traffic.stop()

	c = &cluster{t: t, dir: t.TempDir(), version: binaries{pyserve: old.pyserve}}
	c.begin("n1")
	c.mustApply(deployConfig)
	c.ctl("deploy", "api", v1.address).expect(t, 2, "version 0.4.0 on every control node")
}
