package e2e

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
)

// addTeam creates a team that owns NAME.test, and returns a function that runs pyservectl as its editor.
func (c *cluster) addTeam(name string, flags ...string) func(args ...string) result {
	c.t.Helper()
	c.ctl(append([]string{"team", "create", name, "--hosts", name + ".test"}, flags...)...).must(c.t, 0, "created")
	created := c.ctl("context", "create", name+"-ci", "--role", "editor", "--team", name).must(c.t, 0)
	context := c.write(name+".context", created.stdout)
	return func(args ...string) result {
		c.t.Helper()
		return runToEnd(c.t, command{
			name: "pyservectl", program: programs.pyservectl, args: append([]string{"--context", context}, args...), dir: c.dir,
		}, "")
	}
}

// teamFile writes a config with one route for NAME.test.
func (c *cluster) teamFile(name, options string) string {
	return c.write(name+".yaml", fmt.Sprintf("server:\n  reverse_proxy:\n    - {hosts: [%s.test], %s}\n", name, options))
}

func backendOptions(port int) string { return fmt.Sprintf("host: 127.0.0.1, port: %d", port) }

func TestTeams(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	b, n, client := newBackend(t, "b"), c.node("n1"), newClient(t, nil, false)
	c.mustApply(route("/", b.port) + "    - {path: /internal, respond: {status: 200}, ip: {allow: [10.0.0.0/8]}}\n")
	shop, blog := c.addTeam("shop"), c.addTeam("blog", "--backends", "127.0.0.0/8")
	shop("apply", c.teamFile("shop", "name: web, "+backendOptions(b.port))).must(t, 0, "shop/web")
	down := freePort(t)
	blog("apply", c.teamFile("blog", "name: web, "+backendOptions(down)), "--message", "blog launch").must(t, 0)

	if got := get(t, client, "http://"+n.listen+"/x", "Host", "shop.test").status; got != http.StatusOK {
		t.Errorf("the team's route: got %d, want 200", got)
	}
	if got := get(t, client, "http://"+n.listen+"/internal/x", "Host", "shop.test").status; got != http.StatusForbidden {
		t.Errorf("a path that the admin protects: got %d, want 403", got)
	}

	for document, want := range map[string]string{
		"server:\n  reverse_proxy:\n    - {hosts: [blog.test], host: a}\n":          ":3: server.reverse_proxy[0]: host blog",
		"server:\n  port: 1\n  reverse_proxy: [{hosts: [shop.test], host: a}]\n":    ":2: server.port: is reserved",
		"server: {reverse_proxy: [{hosts: [shop.test], host: 'unix:/run/a.sock'}]}": "not granted",
	} {
		for _, command := range []string{"apply", "plan", "diff"} {
			shop(command, c.write("bad.yaml", document)).expect(t, 1, want)
		}
	}
	for _, own := range []string{n.listen, n.admin, n.gossip, c.control.listen, c.control.admin} {
		shop("apply", c.teamFile("shop", backendOptions(port(own)))).expect(t, 1, "reserved for the cluster")
	}
	blog("apply", c.teamFile("blog", "host: 10.0.0.1")).expect(t, 1, "outside the team's backends")
	shop("get", "config", "--team", "blog").expect(t, 2, "belongs to team shop")
	shop("team", "update", "shop", "--hosts", "blog.test").expect(t, 2, "needs the role admin")
	shop("get", "routes", "--control", n.gossip).expect(t, 2) // a node would show every owner's routes
	c.ctl("apply", "--team", "nobody", c.teamFile("shop", "host: a")).expect(t, 2, `team "nobody" not found`)
	c.ctl("context", "create", "root", "--role", "admin", "--team", "shop").expect(t, 2, "viewer, planner or editor")

	// An admin sees the owner in each listing, and another team sees nothing of it.
	id := get(t, client, "http://"+n.listen+"/", "Host", "blog.test").header.Get("X-Request-ID")
	for _, command := range [][]string{
		{"history"}, {"events"}, {"get", "routes"}, {"get", "backends"}, {"get", "teams"}, {"audit"},
		{"why", id}, {"why", local(down)}, {"explain", "GET", "http://blog.test/"}, {"get", "config", "--team", "blog"},
	} {
		command = append(command, "-o", "json")
		c.ctl(command...).expect(t, 0, "blog")
		if r := shop(command...); strings.Contains(r.stdout, "blog") {
			t.Errorf("%v shows another team's objects:\n%s", command, r.stdout)
		}
	}
	blog("why", id).expect(t, 0, "blog/web")
	for _, command := range [][]string{{"history"}, {"get", "routes"}, {"audit"}} {
		c.ctl(append(command, "-o", "json")...).expect(t, 0, `"team": "shop"`)
	}

	shop("maintenance", "blog/web", "--for", "1h").expect(t, 2, "outside the team's grant")
	shop("maintenance", "web", "--for", "1h").must(t, 0, "shop/web: closed")
	if got := get(t, client, "http://"+n.listen+"/x", "Host", "shop.test").status; got != http.StatusServiceUnavailable {
		t.Errorf("the team's route in maintenance: got %d, want 503", got)
	}
	c.ctl("maintenance", "end", "web", "--team", "shop").must(t, 0, "shop/web: open")

	c.ctl("team", "update", "shop", "--hosts", "blog.test,shop.test").expect(t, 1, "overlaps")
	c.ctl("team", "delete", "blog").must(t, 0, "1 route")
	blog("get", "routes").expect(t, 2, "revoked")
	get(t, client, "http://"+n.listen+"/", "Host", "blog.test").received(t)
}

func TestTeamsHaveTheirOwnServicesAndCaches(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	b, n, client := newBackend(t, "b"), c.node("n1"), newClient(t, nil, false)
	shop, blog := c.addTeam("shop", "--backends", "127.0.0.1"), c.addTeam("blog")
	const options = "backends: [{service: api}], cache: {default_ttl: 1h}"
	shop("apply", c.teamFile("shop", options)).must(t, 0)
	blog("apply", c.teamFile("blog", options)).must(t, 0)
	fetch := func(host string) reply { return get(t, client, "http://"+n.listen+"/", "Host", host) }

	shop("service", "add", "api", b.address()).must(t, 0)
	shop("service", "add", "api", "127.0.0.2:80").expect(t, 1, "outside the team's backends")
	shop("service", "replace", "api", n.admin).expect(t, 1, "reserved for the cluster")
	blog("service", "remove", "shop/api", b.address()).expect(t, 2, "outside the team's grant")
	if r := blog("get", "services").must(t, 0, "api"); strings.Contains(r.stdout, b.address()) {
		t.Errorf("get services shows another team's member:\n%s", r.stdout)
	}
	shop("why", "service:api").expect(t, 0, b.address())
	shop("service", "list").expect(t, 2, "use pyservectl get services")
	fetch("shop.test").received(t)
	if got := fetch("blog.test").status; got != http.StatusServiceUnavailable {
		t.Errorf("the other team's service of the same name: got %d, want 503", got)
	}

	cached := func() bool { return strings.Contains(fetch("shop.test").header.Get("Cache-Status"), "hit") }
	eventually(t, "the response is cached", func() string { return map[bool]string{false: "no hit"}[cached()] })
	for _, args := range [][]string{{"--all"}, {"http://shop.test/"}, {"--prefix", "http://shop.test/"}} {
		if blog(append([]string{"purge"}, args...)...).must(t, 0); !cached() {
			t.Errorf("purge %v removed another team's response", args)
		}
	}
	if shop("purge", "--all").must(t, 0); cached() {
		t.Error("purge --all kept the team's own response")
	}

	c.ctl("team", "update", "shop", "--backends", "10.0.0.0/8").expect(t, 1, "service shop/api")
	c.ctl("team", "delete", "shop").must(t, 0)
	if r := c.ctl("get", "services").must(t, 0, "blog/api"); strings.Contains(r.stdout, "shop") {
		t.Errorf("the deleted team's service remains:\n%s", r.stdout)
	}
}

// TestTeamsApplyWhileTheLeaderIsKilled has each team add one route with each apply. make teams-chaos runs it with ten
// teams and 100 applies each.
func TestTeamsApplyWhileTheLeaderIsKilled(t *testing.T) {
	t.Parallel()
	teams, applies := 4, 6
	if os.Getenv("PYSERVE_TEAMS_CHAOS") != "" {
		teams, applies = 10, 100
	}
	c := newFailoverCluster(t, "n1")
	controls := []*daemon{c.control, c.addControl("c2", c.control), c.addControl("c3", c.control)}
	c.controlsShow("c2", "c3", "control")
	var editors []func(...string) result
	for team := range teams {
		editors = append(editors, c.addTeam(fmt.Sprint("t", team)))
	}
	var group sync.WaitGroup
	defer group.Wait()
	done := make(chan struct{}, teams*applies)
	for team, editor := range editors {
		group.Go(func() {
			document := "server:\n  reverse_proxy:\n"
			for i := range applies {
				document += fmt.Sprintf("    - {hosts: [t%d.test], path: /%d, respond: {body: '%[1]d-%[2]d'}}\n", team, i)
				editor("apply", c.write(fmt.Sprintf("t%d.yaml", team), document), "--message", strconv.Itoa(i)).expect(t, 0)
				done <- struct{}{}
			}
		})
	}
	kills := 0
	for i := 1; i < teams*applies; i++ {
		if <-done; i%min(teams*applies/3, 100) == 0 {
			leader := c.leads(controls...)
			leader.kill()
			kills++
			if c.start(leader); !c.up(leader) {
				t.Fatalf("%s did not restart:\n%s", leader.name, leader.stderr.String())
			}
		}
	}
	group.Wait()
	t.Logf("%d teams applied %d times each; the leader was killed %d times", teams, applies, kills)

	c.converged()
	client := newClient(t, nil, false)
	for team, editor := range editors {
		var history struct{ Revisions []struct{ Message string } }
		if err := json.Unmarshal([]byte(editor("history", "-o", "json").must(t, 0).stdout), &history); err != nil {
			t.Fatal(err)
		}
		if slices.Reverse(history.Revisions); len(history.Revisions) != applies {
			t.Fatalf("team %d has %d revisions, want %d", team, len(history.Revisions), applies)
		}
		for i, revision := range history.Revisions {
			got := get(t, client, fmt.Sprintf("http://%s/%d", c.nodes[0].listen, i), "Host", fmt.Sprintf("t%d.test", team)).body
			if want := fmt.Sprintf("%d-%d", team, i); got != want || revision.Message != strconv.Itoa(i) {
				t.Errorf("got the response %q and the message %q, want %q and %d", got, revision.Message, want, i)
			}
		}
	}
}

func TestReleasedNodeServesTeams(t *testing.T) {
	t.Parallel()
	old := released(t, "0.2.0")
	c := newCluster(t)
	b, n, client := newBackend(t, "b"), c.addNode("old"), newClient(t, nil, false)
	n.program = old.pyserve
	c.start(n)
	c.connected("old")
	c.mustApply(route("/", b.port) + "    - {path: /internal, respond: {status: 200}, ip: {allow: [10.0.0.0/8]}}\n")
	c.addTeam("shop")("apply", c.teamFile("shop", "respond: {body: shop}")).must(t, 0)
	c.addTeam("blog")("apply", c.teamFile("blog", backendOptions(b.port))).must(t, 0)
	if got := get(t, client, "http://"+n.listen+"/", "Host", "shop.test").body; got != "shop" {
		t.Errorf("got %q, want shop", got)
	}
	for path, want := range map[string]int{"/": http.StatusOK, "/internal": http.StatusForbidden} {
		if got := get(t, client, "http://"+n.listen+path, "Host", "blog.test").status; got != want {
			t.Errorf("%s: got %d, want %d", path, got, want)
		}
	}
}

func TestReleasedControlRefusesTeams(t *testing.T) {
	t.Parallel()
	old := released(t, "0.2.0")
	c := &cluster{t: t, dir: t.TempDir(), version: binaries{pyserve: old.pyserve}}
	c.begin()
	c.ctl("apply", "--team", "shop", c.teamFile("shop", "host: a")).expect(t, 2, "does not support teams")
	r := c.ctl("context", "create", "alice", "--role", "editor", "--team", "shop").expect(t, 2, "does not support teams")
	if r.stdout != "" {
		t.Error("context create printed a context that is not confined to the team")
	}

	newer := c.addControl("c2", c.control)
	c.controlsShow("c2", "control")
	c.ctl("team", "create", "shop", "--hosts", "shop.test", "--control", newer.listen).expect(t, 2)

	c.control.stop(t)
	c.control.program = ""
	c.restartControl()
	eventually(t, "a team can be created after the upgrade", func() string {
		return c.ctl("team", "create", "shop", "--hosts", "shop.test").problem(0, nil)
	})
}
