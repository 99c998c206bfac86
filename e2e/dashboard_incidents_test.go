package e2e

import (
	"flag"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pyserve/pyserve/node/nodetest/certtest"
	"github.com/pyserve/pyserve/node/nodetest/porttest"
)

// The default leaves room for an overloaded machine.
var incidentLimit = flag.Duration("incident-limit", patience, "time limit for naming an incident; the target is 5s")

// TestDashboardNamesIncidents stages five incidents while the overview is open.
func TestDashboardNamesIncidents(t *testing.T) {
	t.Parallel()
	b := startBrowser(t)
	var failing atomic.Bool
	var requests atomic.Int64
	flaky := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if requests.Add(1)%10 < 3 && failing.Load() {
			w.WriteHeader(http.StatusInternalServerError)
		}
	}))
	t.Cleanup(flaky.Close)
	stable, doomedPort := newBackend(t, "stable"), freePort(t)
	doomed := backendProcess(t, "doomed", doomedPort)
	consul := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.FormValue("index") == "7" { // a blocking query
			<-r.Context().Done()
			return
		}
		w.Header().Set("X-Consul-Index", "7")
		fmt.Fprintf(w, `[{"Node": {"Address": "127.0.0.1"}, "Service": {"Address": "127.0.0.1", "Port": %d}}]`, stable.port)
	}))
	consul.Listener.Close()
	consul.Listener = porttest.Listen(t) // must refuse connections once it is closed
	consul.Start()
	t.Cleanup(consul.Close)

	c := &cluster{t: t, dir: t.TempDir(), controlFlags: []string{"--consul", consul.URL}}
	c.quickFailover = true
	c.begin("n1")
	document := route("/flaky", flaky.Listener.Addr().(*net.TCPAddr).Port) +
		fmt.Sprintf("    - {path: /pair, backends: [%s, %s]}\n", stable.address(), local(doomedPort)) +
		"    - {path: /found, backends: [{consul: api}]}\n"
	c.mustApply(document)
	node := "http://" + c.node("n1").listen
	trickle(t, node+"/flaky/x", node+"/pair/x")
	_, address := openDashboard(t, c.dir, "--context", c.admin())
	d := showDashboard(b, address)
	d.shows("#verdict", "No problems detected", "Requests are succeeding")

	// names checks that a problem appears on the first screen, and that it links to its cause.
	names := func(incident, text, cause string) {
		t.Helper()
		began := time.Now()
		d.holds(fmt.Sprintf(`[...document.querySelectorAll("#verdict a")]`+
			`.some(a => a.innerText.includes(%q) && a.getBoundingClientRect().bottom < innerHeight)`, text))
		took := time.Since(began).Round(100 * time.Millisecond)
		if t.Logf("%s: named after %v", incident, took); took > *incidentLimit {
			t.Errorf("%s: named after %v, want at most %v", incident, took, *incidentLimit)
		}
		d.click("#verdict a", text)
		d.holds(`location.pathname !== "/"`)
		d.shows("main", cause)
		d.click(".sidebar a", "Overview")
	}

	doomed.kill()
	names("dead endpoint", "Endpoint "+local(doomedPort)+" is un", "/pair")
	c.mustApply(strings.Replace(document, ", "+local(doomedPort), "", 1))

	failing.Store(true)
	names("30% errors", "of requests to /flaky are failing", "GET /flaky/x")
	failing.Store(false)

	consul.Listener.Close()
	consul.CloseClientConnections()
	names("stale discovery", "is stale", "consul:api")

	pair := certtest.New(t).IssueUntil(t, time.Now().Add(-time.Minute), "shop.example.com")
	c.write("cert.pem", string(pair.ChainPEM))
	c.write("key.pem", string(pair.KeyPEM))
	c.mustApply(route("/", stable.port) + "ssl: {enabled: true, cert_file: cert.pem, key_file: key.pem}\n")
	names("expired certificate", "The certificate for shop.example.com has expired", "expired")

	second := c.addControl("c2", c.control)
	c.controlsShow("c2", "control")
	second.kill()
	names("no leader", "The control nodes have no leader", "unreachable")
	d.checkErrors()
}
