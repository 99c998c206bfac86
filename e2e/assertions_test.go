package e2e

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

const assertionAgent = "PyServe-Assertion"

// asserting returns a config with one route per line of routes. The first assertion is on line 3.
func asserting(routes string, assertions ...string) string {
	text := "server:\n  assertions:\n"
	for _, a := range assertions {
		text += "    - " + a + "\n"
	}
	text += "  reverse_proxy:\n"
	for line := range strings.Lines(routes) {
		text += "    - {" + strings.TrimSpace(line) + "}\n"
	}
	return text
}

func (b *backend) route(name string) string {
	return fmt.Sprintf("name: %s, hosts: [%[1]s.test], backends: ['%s']", name, b.address())
}

// asserted returns the requests that assertions have sent to the backend.
func (b *backend) asserted() []receivedRequest {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(b.requests), func(r receivedRequest) bool {
		return r.Header.Get("User-Agent") != assertionAgent
	})
}

func (r result) lacks(t *testing.T, text string) {
	t.Helper()
	if strings.Contains(r.stdout+r.stderr, text) {
		t.Errorf("the output contains %q:\n%s%s", text, r.stdout, r.stderr)
	}
}

func wantShop(t *testing.T, address string) {
	t.Helper()
	got := get(t, newClient(t, nil, false), "http://"+address+"/", "Host", "shop.test").received(t)
	if got.Backend != "the-shop" {
		t.Errorf("got a response from %s, want one from the-shop", got.Backend)
	}
}

func TestAssertionsRefuseAChange(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1", "n2")
	shop, blog := newBackend(t, "the-shop"), newBackend(t, "the-blog")
	assertions := []string{"{url: 'http://shop.test/cart', contains: the-shop}", "ws://shop.test/live"}
	good, bad := asserting(shop.route("shop"), assertions...), asserting(blog.route("shop"), assertions...)
	c.ctl("test").expect(t, 0, "no assertions")
	c.apply(bad).must(t, 0, "warning", "accepted for the first config")
	c.ctl("test").expect(t, 1, "FAIL", "1 of 2 assertions failed")
	c.apply(good).must(t, 0, "2 assertions passed", "revision 2")
	c.ctl("get", "config").expect(t, 0, good)

	file := c.write("bad.yaml", bad)
	for _, command := range [][]string{
		{"apply"}, {"apply", "--strategy", "safe"}, {"apply", "--strategy", "waves"},
		{"plan"}, {"plan", "-o", "markdown"}, {"test"},
	} {
		r := c.ctl(append(command, file)...)
		r.expect(t, 1, "bad.yaml:3", "http://shop.test/cart", "the-shop", "route shop", blog.address(),
			"node n")
		r.lacks(t, "the-blog")
	}
	if s := c.converged(); s.Revision != 2 {
		t.Errorf("after the refusals: got revision %d, want 2", s.Revision)
	}

	var tested struct {
		Assertions []struct {
			URL, Reason string
			OK          bool
			Status      int
		}
	}
	if err := json.Unmarshal([]byte(c.ctl("test", file, "-o", "json").must(t, 1).stdout), &tested); err != nil {
		t.Fatal(err)
	}
	if a := tested.Assertions; len(a) != 2 || a[0].OK || a[0].Status != 200 || a[0].Reason == "" ||
		a[0].URL != "http://shop.test/cart" || !a[1].OK || a[1].Status != 101 {
		t.Errorf("test -o json: got %+v", a)
	}

	c.ctl("apply", file, "--yes").must(t, 0, "accepted with --yes", "revision 3")
	c.apply(bad+"    - {path: /other, respond: {status: 200}}\n").must(t, 0, "the active config fails it too")
	c.apply(good, "--strategy", "waves", "--detach").must(t, 0, "2 assertions passed")
	c.ctl("rollout", "abort").must(t, 0)

	before := len(blog.asserted())
	c.ctl("rollback", "1").must(t, 0)
	c.start(c.addNode("n3"))
	c.connected("n3")
	c.converged()
	if got := len(blog.asserted()) - before; got > 0 {
		t.Errorf("a rollback and a joining node sent %d assertions, want none", got)
	}
}

func TestChangeOfOnlyTheAssertions(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1", "n2")
	b := newBackend(t, "b")
	c.mustApply("server: {reverse_proxy: [{" + b.route("shop") + "}]}\n")

	for i, strategy := range []string{"all", "safe", "waves"} {
		url := "http://shop.test/" + strategy
		c.apply(asserting(b.route("shop"), "{url: '"+url+"', status: 401}"), "--strategy", strategy).
			expect(t, 1, "expected status 401, got 200")
		c.apply(asserting(b.route("shop"), url), "--strategy", strategy).
			must(t, 0, "+ assertion", fmt.Sprint("revision ", i+2))
		c.ctl("test").expect(t, 0, url, "1 assertion passed")
	}

	c.ctl("rollback").must(t, 0)
	backup := c.dir + "/backup"
	c.ctl("backup", backup).must(t, 0)
	c.mustApply("server: {reverse_proxy: [{" + b.route("shop") + "}]}\n")
	c.ctl("test").expect(t, 0, "no assertions")
	c.ctl("restore", backup, "--yes").must(t, 0)
	c.converged()
	c.ctl("test").expect(t, 0, "http://shop.test/safe")
}

func TestAssertionsDuringAPartialOutage(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	up, down := newAppVersion(t, "up"), newAppVersion(t, "down")
	document := func(weight, change int) string {
		routes := fmt.Sprintf("hosts: [shop.test], backends: ['%s', {host: 127.0.0.1, port: %d, weight: %d}]\n"+
			"hosts: [blog.test], respond: {body: v%d}", up.address, port(down.address), weight, change)
		return asserting(routes, slices.Repeat([]string{"http://shop.test/"}, 40)...)
	}
	c.mustApply(document(1, 0))

	down.broken.Store(true)
	for change := range 3 {
		c.apply(document(1, change+1)).expect(t, 0)
	}
	c.mustApply(document(0, 0))
	c.apply(document(100, 0)).expect(t, 1, "got 503")
}

func TestAssertionsOfTeams(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	own, admin := newBackend(t, "own"), newBackend(t, "admin")
	const key = "the-key-of-the-administrator"
	c.write("keys", "ann:"+key+"\n")
	c.write("admin.key", key+"\n")
	routes := fmt.Sprintf("name: admin, path: /admin, backends: ['%s'], auth: {api_key: {keys_file: keys}}",
		admin.address())
	routes += "\n" + strings.Replace(routes, "name: admin, path: /admin", "hosts: [shop.test], path: /ops", 1)
	secret := "headers: {X-API-Key: {file: admin.key}}"
	c.mustApply(asserting(routes, "{url: 'http://other.test/admin', "+secret+"}"))

	shop := c.addTeam("shop")
	file := func(options string, assertions ...string) string {
		return c.write("shop.yaml", asserting(own.route("shop")+options, assertions...))
	}
	sent := len(admin.asserted())
	shop("apply", file("", "http://shop.test/")).must(t, 0, "1 assertion passed")
	c.ctl("test", "--team", "shop").expect(t, 0, "http://shop.test/")
	shop("test").expect(t, 0, "http://shop.test/").lacks(t, "other.test")

	redirect := "\nhosts: [shop.test], path: /go, redirect: 'http://other.test/admin'"
	for _, test := range []struct{ options, assertion, want string }{
		{"", "{url: 'http://other.test/admin', status: 401}", "none of the routes of team shop"},
		{"", "{url: 'http://shop.test/ops', status: 401}", "none of the routes of team shop"},
		{"\nhosts: [shop.test], path: /go, redirect: /ops", "http://shop.test/go",
			"none of the routes of team shop"},
		{"", "http://shop.test/admin", "got 401"}, // the team's route inherits the cluster's auth
		{redirect, "http://shop.test/go", "not followed"},
		{"", "{url: 'http://shop.test/', client: 10.0.0.1}", "reserved for the cluster's config"},
		{"", "{url: 'http://shop.test/', headers: {Host: other.test}}", "reserved for the cluster's config"},
		{"", "{url: 'http://shop.test/', headers: {X-Forwarded-For: 10.0.0.1}}", "reserved for the cluster's"},
	} {
		for _, command := range []string{"apply", "test"} {
			shop(command, file(test.options, test.assertion)).expect(t, 1, test.want)
		}
	}
	if got := len(admin.asserted()) - sent; got > 0 {
		t.Errorf("the team's commands sent %d requests to the cluster's backend, want none", got)
	}

	// Each failure makes three guesses.
	const limit = ", rate_limit: {requests: 7, per: 1h}"
	shop("apply", file(limit, "http://shop.test/")).must(t, 0)
	guess := file(limit, "{url: 'http://shop.test/admin', headers: {X-API-Key: guess}}")
	shop("test", guess).expect(t, 1, "got 401")
	shop("test", guess).expect(t, 1)
	shop("test", guess).expect(t, 1, "got 429")

	c.ctl("test", c.write("leak.yaml", asserting(routes,
		"{url: 'http://shop.test/', "+secret+"}"))).lacks(t, key)
	for _, r := range own.asserted() {
		if r.Header.Get("X-API-Key") != "" {
			t.Errorf("the team's backend received the cluster's secret for %s", r.URI)
		}
	}
	c.ctl("get", "config").expect(t, 0, "admin.key").lacks(t, key)
}

func TestAssertionsNeedTheRoleEditor(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	b := newBackend(t, "b")
	c.mustApply(route("/", b.port))
	file := c.write("next.yaml", asserting(b.route("shop"), "http://shop.test/"))
	as := func(role string, args ...string) result {
		context := c.write(role+".context",
			c.ctl("context", "create", role+args[0], "--role", role).must(t, 0).stdout)
		return c.ctl(append(args, "--context", context)...)
	}

	as("viewer", "test").expect(t, 2, "needs the role editor")
	as("planner", "test", file).expect(t, 2, "needs the role editor")
	as("planner", "plan", file).expect(t, 1, "assertions were not run")
	c.ctl("plan", "--untrusted", file).expect(t, 1, "assertions were not run")
	c.ctl("diff", file).expect(t, 1, "+ assertion")
	if got := len(b.asserted()); got > 0 {
		t.Fatalf("got %d requests, want none", got)
	}

	as("editor", "test", file).expect(t, 0, "1 assertion passed")
	as("editor", "plan", file).expect(t, 1, "1 assertion passed")
	audit := c.ctl("audit").expect(t, 0, "editortest", "editorplan").stdout
	if got := strings.Count(audit, "1 assertion of a staged config"); got != 2 {
		t.Errorf("got %d audit entries for assertions, want 2:\n%s", got, audit)
	}
}

func TestAssertionsOfANewServiceAndSite(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	b := newBackend(t, "member")
	c.mustApply("server: {reverse_proxy: [{" + b.route("shop") + "}]}\n")
	c.ctl("service", "add", "api", b.address()).must(t, 0)
	buildSite(t, c.dir, 1)

	routes := b.route("shop") + "\nhosts: [api.test], backends: [{service: api}]\nhosts: [www.test], files: {dir: dist}"
	assertions := []string{
		"{url: 'http://api.test/', contains: member}", "{url: 'http://www.test/', contains: app-1}",
	}
	file := c.write("next.yaml", asserting(routes, assertions...))
	c.ctl("test", file).expect(t, 0, "2 assertions passed")
	c.ctl("plan", file).expect(t, 1, "2 assertions passed")
	c.ctl("apply", file).expect(t, 0, "2 assertions passed")

	buildSite(t, c.dir, 2)
	c.ctl("apply", file).expect(t, 1, "next.yaml:4", "app-1")
}

func TestDeployRunsAssertions(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	v1, v2, wrong := newBackend(t, "shop-1"), newBackend(t, "shop-2"), newBackend(t, "blog")
	other := newBackend(t, "other")
	routes := "hosts: [shop.test], backends: [{service: api}]\n" + other.route("other")
	c.mustApply(asserting(routes, "{url: 'http://shop.test/', contains: shop-}", "http://other.test/"))
	deploy := func(members ...string) result {
		return c.ctl(append([]string{"deploy", "api", "--watch", "0s", "--wait", "5s"}, members...)...)
	}
	sent := len(other.asserted())

	first := newBackend(t, "first")
	deploy(first.address()).must(t, 0, "accepted for the first members")
	deploy(newBackend(t, "second").address()).must(t, 0, "the old members fail it too")
	deploy(v1.address()).must(t, 0, "1 assertion passed on 1 new member")

	traffic := keepRequestingHost(t, c.node("n1"), "shop.test")
	deploy(v2.address(), wrong.address()).expect(t, 1, "line 3", wrong.address(), `contains "shop-"`)
	traffic()
	wrong.mu.Lock()
	total := len(wrong.requests)
	wrong.mu.Unlock()
	if asserted := len(wrong.asserted()); asserted < 3 || asserted != total {
		t.Errorf("the wrong member got %d requests, of which %d were assertions; want only assertions",
			total, asserted)
	}
	if got := len(other.asserted()) - sent; got > 0 {
		t.Errorf("deploys sent %d requests to another application, want none", got)
	}
}

// keepRequestingHost requests / from a node until stop is called.
func keepRequestingHost(t *testing.T, n *daemon, host string) (stop func()) {
	client, done, ended := newClient(t, nil, false), make(chan struct{}), make(chan struct{})
	request, _ := http.NewRequest(http.MethodGet, "http://"+n.listen+"/", nil)
	request.Host = host
	go func() {
		defer close(ended)
		for ticker := time.Tick(10 * time.Millisecond); ; {
			select {
			case <-done:
				return
			case <-ticker:
			}
			if response, err := client.Do(request); err == nil {
				response.Body.Close()
			}
		}
	}()
	return func() { close(done); <-ended }
}

func TestAssertionsWithoutACapableNode(t *testing.T) {
	t.Parallel()
	old := released(t, "0.4.0")
	c := newCluster(t)
	b := newBackend(t, "b")
	failing := func(path string) string {
		return asserting(b.route("shop"), "{url: 'http://shop.test"+path+"', status: 401}")
	}
	c.apply(failing("/1")).must(t, 0, "the assertions were not run")
	c.ctl("test").expect(t, 2, "no node of version 0.5.0 or later")

	n := c.addNode("a-old")
	n.program = old.pyserve
	c.start(n)
	c.connected(n.name)
	c.apply(failing("/2")).must(t, 0, "the assertions were not run")
	get(t, newClient(t, nil, false), "http://"+n.listen+"/", "Host", "shop.test").received(t)

	c.start(c.addNode("new"))
	c.connected("new")
	c.apply(failing("/3")).expect(t, 1, "node new")
	c.apply(asserting(b.route("shop"), "http://shop.test/")).expect(t, 0, "1 assertion passed")

	// An older leader would drop the assertions.
	c = newCluster(t)
	c.addControlOf("older", c.control, old.pyserve)
	c.controlsShow("control", "older")
	c.apply(failing("/1")).expect(t, 1, "`assertions` requires version 0.5.0 on every control node")
}

func TestLeaderChangeDuringAssertions(t *testing.T) {
	t.Parallel()
	c := newFailoverCluster(t, "n1")
	controls := []*daemon{c.control, c.addControl("c2", c.control), c.addControl("c3", c.control)}
	c.controlsShow("c2", "c3", "control")
	shop, blog := newBackend(t, "the-shop"), newBackend(t, "the-blog")
	c.mustApply(asserting(shop.route("shop"), "http://shop.test/"))

	file := c.write("bad.yaml", asserting(blog.route("shop"),
		"{url: 'http://shop.test/held', contains: the-shop}"))
	leader := c.leads(controls...)
	apply := launch(t, command{
		name: "pyservectl", program: programs.pyservectl, args: []string{"--context", c.admin(), "apply", file},
	})
	blog.awaitHeld(t, 1)
	leader.kill()
	close(blog.release)

	if code := apply.wait(t); code == 0 {
		t.Errorf("the apply exited 0:\n%s", apply.stdout.String())
	}
	c.leads(controls...)
	c.connected("n1")
	wantShop(t, c.node("n1").listen)
	eventually(t, "the new leader runs the stored assertions", func() string {
		return c.ctl("test").problem(0, []string{"1 assertion passed"})
	})
}

func TestReloadsRunAssertions(t *testing.T) {
	t.Parallel()
	shop, blog := newBackend(t, "the-shop"), newBackend(t, "the-blog")
	const assertion = "{url: 'http://shop.test/', contains: the-shop}"
	good, bad := asserting(shop.route("shop"), assertion), asserting(blog.route("shop"), assertion)

	a := startStandalone(t, good)
	if got := len(shop.asserted()); got > 0 {
		t.Errorf("a starting node sent %d assertions, want none", got)
	}
	a.write(t, bad)
	a.signal(t, syscall.SIGHUP)
	a.logs(t, "config.yaml:3: server.assertions[0]")
	wantShop(t, a.listen)

	m := newRunDir(t)
	const quick = "  rollout: {watch: 0s}\n  timeouts: {shutdown_delay: 0s}\n"
	m.write("config.yaml", good+quick)
	m.start("config.yaml")
	m.write("config.yaml", bad+quick)
	m.runReload().expect(t, 1, "config.yaml:3", "1 assertion failed")
	m.runReload("--yes").expect(t, 0, "revision 2")
}
