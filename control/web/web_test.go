package web

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/pyserve/pyserve/control"
	"github.com/pyserve/pyserve/control/access/identity"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	"github.com/pyserve/pyserve/node/nodetest/certtest"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func startControl(t *testing.T) (*control.Control, string) {
	t.Helper()
	dir := t.TempDir()
	c, err := control.New(control.Options{DataDir: dir, Name: "c1", Endpoint: "127.0.0.1:7400", Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := c.Stop(); err != nil {
			t.Error(err)
		}
	})
	return c, dir
}

// join connects a node that applies every revision.
func join(t *testing.T, c *control.Control, dir, name string) *fleettest.Node {
	t.Helper()
	token, err := os.ReadFile(filepath.Join(dir, control.JoinTokenFile))
	if err != nil {
		t.Fatal(err)
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	request, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)
	if err != nil {
		t.Fatal(err)
	}
	issued, err := c.Nodes.Enroll(t.Context(), strings.TrimSpace(string(token)), name, request)
	if err != nil {
		t.Fatal(err)
	}
	hash, err := identity.KeyHash(issued.GetCertificate())
	if err != nil {
		t.Fatal(err)
	}
	n := &fleettest.Node{Name: name}
	n.Connect(func(s fleettest.Stream) error {
		return c.Nodes.Serve(identity.Peer{Role: identity.RoleNode, Name: name, KeyHash: hash}, s)
	})
	t.Cleanup(func() { n.Close() })
	return n
}

func apply(t *testing.T, c *control.Control, document string) {
	t.Helper()
	result, err := c.Rollouts.Apply(t.Context(), "admin", control.Document{Data: []byte(document)}, nil, func(e *operatorv1.ApplyEvent) {
		if p := e.GetProblem(); p != nil {
			t.Log(p)
		}
	})
	if err != nil || result.GetOutcome() != operatorv1.ApplyOutcome_APPLY_OUTCOME_APPLIED {
		t.Fatalf("got %v, %v", result, err)
	}
}

func get(t *testing.T, c *control.Control, method, path string) (*http.Response, string) {
	t.Helper()
	w := httptest.NewRecorder()
	Handler(c, slog.New(slog.DiscardHandler)).ServeHTTP(w, httptest.NewRequest(method, path, nil))
	body, err := io.ReadAll(w.Result().Body)
	if err != nil {
		t.Fatal(err)
	}
	return w.Result(), string(body)
}

// checkContains fails the test unless the page contains all texts.
func checkContains(t *testing.T, page string, texts ...string) {
	t.Helper()
	for _, text := range texts {
		if !strings.Contains(page, text) {
			t.Errorf("the page does not contain %q:\n%s", text, page[:min(len(page), 6000)])
		}
	}
}

// awaitText waits until the page contains text.
func awaitText(t *testing.T, c *control.Control, text string) string {
	t.Helper()
	changed, stop := c.Status.Watch()
	defer stop()
	limit := time.NewTimer(time.Minute)
	defer limit.Stop()
	for {
		_, page := get(t, c, "GET", "/")
		if strings.Contains(page, text) {
			return page
		}
		select {
		case <-changed:
		case <-limit.C:
			t.Fatalf("the page did not show %q:\n%s", text, page)
		}
	}
}

func TestPageOfANewControl(t *testing.T) {
	c, _ := startControl(t)
	r, page := get(t, c, "GET", "/")
	if r.StatusCode != 200 {
		t.Fatalf("status %d", r.StatusCode)
	}
	checkContains(t, page, "No config has been applied yet", "No node has enrolled yet", "None.", "</html>")
	for name, want := range map[string]string{
		"Content-Type": "text/html; charset=utf-8", "Cache-Control": "no-store", "X-Content-Type-Options": "nosniff",
		"Content-Security-Policy": "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'",
	} {
		if got := r.Header.Get(name); got != want {
			t.Errorf("%s is %q, want %q", name, got, want)
		}
	}
}

func TestPageShowsNodesRoutesAndBackends(t *testing.T) {
	c, dir := startControl(t)
	n := join(t, c, dir, "n1")
	awaitText(t, c, ">joining<")
	apply(t, c, "server:\n  reverse_proxy:\n    - {path: /api, hosts: [a.example.com], host: 127.0.0.1, port: 3000}\n    - {path: /b, host: 127.0.0.1, port: 3001, strip_path: true}\n")
	n.Send(fleettest.Status(&fleetv1.Status{Applied: n.Applied(), Listen: "127.0.0.1:8080", Listeners: []*fleetv1.ListenerStatus{
		{Name: "main", Listen: "127.0.0.1:8080"}, {Name: "internal", Listen: "127.0.0.1:8081"},
	}, BackendsFull: true, Backends: []*fleetv1.BackendStatus{
		{Route: "/b", Address: "127.0.0.1:3001", State: fleetv1.BackendState_BACKEND_STATE_UNHEALTHY, Reason: "connection refused", FailOpen: true},
	}}))
	page := awaitText(t, c, "127.0.0.1:8080")
	checkContains(t, page, "Revision <b>1</b>", "every node serves it", `<td>n1</td><td class="ready">ready</td>`, "127.0.0.1:3000", "unknown",
		`class="unhealthy">unhealthy</td><td class="text">connection refused`, "Still used", "a.example.com", ">any<", "127.0.0.1:8080<br>internal 127.0.0.1:8081</td>")
}

func TestLongNamesAreShortened(t *testing.T) {
	c, _ := startControl(t)
	const long = "orders.production.svc.cluster.internal.example.com"
	apply(t, c, "server:\n  reverse_proxy: [{path: /, host: "+long+", port: 8080}, {path: /a, host: 127.0.0.1, port: 1}]\n")
	_, page := get(t, c, "GET", "/")
	checkContains(t, page, `title="`+long+`:8080">orders.production.sv…al.example.com:8080</td>`, ">127.0.0.1:1</td>")
}

func TestPageEscapesTextFromNodes(t *testing.T) {
	c, dir := startControl(t)
	n := join(t, c, dir, "n1")
	apply(t, c, "server:\n  reverse_proxy: [{path: /, host: 127.0.0.1, port: 1}]\n")
	const evil = `"><script>alert(1)</script>` + "\u202e\u009b"
	n.Send(fleettest.Status(&fleetv1.Status{Listen: evil, Refusals: []*fleetv1.Refusal{fleettest.Refusal(evil, evil)}, BackendsFull: true, Backends: []*fleetv1.BackendStatus{
		{Route: "/", Address: "127.0.0.1:1", State: fleetv1.BackendState_BACKEND_STATE_UNHEALTHY, Reason: evil},
	}}))
	awaitText(t, c, "alert(1)")
	_, page := get(t, c, "GET", "/") // the first page may have been rendered while the status was arriving
	if strings.Contains(page, "<script") || strings.Count(page, "&lt;script&gt;") < 2 {
		t.Errorf("the page holds a script:\n%s", page)
	}
	if strings.ContainsAny(page, "\u202e\u009b") || !strings.Contains(page, `\u202e\x9b`) {
		t.Errorf("the page has control characters:\n%s", page)
	}
}

func TestPageLimitsItsRows(t *testing.T) {
	const many = 20_000
	c, _ := startControl(t)
	var document strings.Builder
	document.WriteString("server:\n  reverse_proxy:\n")
	for i := range many {
		fmt.Fprintf(&document, "    - {path: /%d, host: 127.0.0.1, port: 3000}\n", i)
	}
	apply(t, c, document.String())
	r, page := get(t, c, "GET", "/")
	if r.StatusCode != 200 || len(page) > 1<<20 {
		t.Errorf("status %d, %d bytes", r.StatusCode, len(page))
	}
	checkContains(t, page, fmt.Sprintf("and %d more: <code>pyservectl get routes</code>", many-maxRows), fmt.Sprintf("and %d more: <code>pyservectl get backends</code>", many-maxRows))
}

func TestPageIsReadOnlyAndHasOnePath(t *testing.T) {
	c, _ := startControl(t)
	for _, tt := range []struct {
		method, path string
		want         int
	}{
		{"GET", "/", 200}, {"HEAD", "/", 200}, {"POST", "/", 405}, {"DELETE", "/", 405},
		{"GET", "/index.html", 404}, {"GET", "/admin.yaml", 404}, {"POST", "/x", 404}, {"GET", "//", 404},
	} {
		r, _ := get(t, c, tt.method, tt.path)
		if r.StatusCode != tt.want {
			t.Errorf("%s %s is %d, want %d", tt.method, tt.path, r.StatusCode, tt.want)
		}
		if tt.want == 405 && r.Header.Get("Allow") != "GET, HEAD" {
			t.Errorf("%s %s allows %q", tt.method, tt.path, r.Header.Get("Allow"))
		}
	}
}

func TestCertificatesAreShown(t *testing.T) {
	c, dir := startControl(t)
	join(t, c, dir, "n1")
	pair := certtest.New(t).IssueUntil(t, time.Now().Add(24*time.Hour), "shop.example.com")
	d := control.Document{
		Data:  []byte("server: {reverse_proxy: [{path: /}]}\nssl: {enabled: true, cert_file: a.pem, key_file: a.key}\n"),
		Files: map[string][]byte{"a.pem": pair.ChainPEM, "a.key": pair.KeyPEM},
	}
	if _, err := c.Rollouts.Apply(t.Context(), "admin", d, nil, func(*operatorv1.ApplyEvent) {}); err != nil {
		t.Fatal(err)
	}
	_, page := get(t, c, "GET", "/")
	checkContains(t, page, `<td class="mono">shop.example.com</td><td>test authority</td>`, `<td class="expiring">expiring</td><td>1</td>`,
		"shop.example.com: the certificate expires on ")
}
