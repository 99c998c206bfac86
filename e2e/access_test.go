package e2e

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/node/nodetest/certtest"
	"net/http"
)

func TestOpensWarning(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	const open = "server: {reverse_proxy: [{name: admin, respond: {body: secret}}]}"
	closed := strings.Replace(open, "name: admin", "name: admin, ip: {allow: [10.0.0.0/8]}", 1)
	c.mustApply(open)
	c.write("closed.yaml", closed)
	c.write("open.yaml", open)

	check := func(code int, want string, args ...string) {
		t.Helper()
		r := c.ctl(append(args, "-o", "json")...)
		r.must(t, code)
		var out struct {
			Opens []struct{ Route, Reason string }
		}
		if err := json.Unmarshal([]byte(r.stdout), &out); err != nil || fmt.Sprint(out.Opens) != want {
			t.Errorf("%v: got %s and %v, want the openings %s", args, r.stdout, err, want)
		}
	}
	const opened = "[{admin ip removed}]"
	check(0, "[]", "apply", "closed.yaml")
	check(1, opened, "diff", "open.yaml")
	check(1, opened, "plan", "open.yaml")
	check(0, opened, "rollback")
	check(0, "[]", "apply", "closed.yaml")
	if r := c.ctl("apply", "open.yaml"); !strings.Contains(r.stderr, "warning: this opens route admin: ip removed") {
		t.Errorf("apply: got %+v, want a warning", r)
	}
}

func TestDashboardOfRunChecksTheHost(t *testing.T) {
	t.Parallel()
	m, admin := newRunDir(t), local(freePort(t))
	m.write("config.yaml", responding("one"))
	m.start("config.yaml", "--control-admin", admin)

	for path, want := range map[string]int{"/": http.StatusForbidden, "/metrics": http.StatusOK} {
		request, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+admin+path, nil)
		request.Host = "rebound.test"
		response, err := newClient(t, nil, false).Do(request)
		if err != nil {
			t.Fatal(err)
		}
		response.Body.Close()
		if response.StatusCode != want {
			t.Errorf("%s: got %d, want %d", path, response.StatusCode, want)
		}
	}
}

func TestFailedHandshakesAreCounted(t *testing.T) {
	t.Parallel()
	c, pair := newCluster(t, "n1"), certtest.New(t).Issue(t, "a.test")
	c.write("site.pem", string(pair.ChainPEM)+string(pair.KeyPEM))
	c.mustApply("{server: {reverse_proxy: [{respond: {body: a}}]}, " +
		"ssl: {enabled: true, cert_file: site.pem, key_file: site.pem}}")

	n, client := c.node("n1"), newClient(t, nil, false)
	if _, err := client.Get("https://" + n.listen); err == nil {
		t.Fatal("the client accepts an unknown CA")
	}
	const want = `pyserve_tls_handshake_failures_total{listener="main",reason="rejected_by_client"} 1`
	eventually(t, "the failure is counted", func() string {
		if !strings.Contains(get(t, client, "http://"+n.admin+"/metrics").body, want) {
			return "the metrics lack " + want
		}
		return ""
	})
}
