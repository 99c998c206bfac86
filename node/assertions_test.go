package node

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gorilla/websocket"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/node/nodetest/certtest"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

const assertedKey = "3f2a9b1c77d04e5f3f2a9b1c"

// assertedApp is a backend whose paths respond in different ways.
type assertedApp struct {
	address  string
	requests atomic.Int32
}

func newAssertedApp(t *testing.T) *assertedApp {
	a := &assertedApp{}
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		count := a.requests.Add(1)
		switch r.URL.Path {
		case "/fail":
			w.WriteHeader(http.StatusInternalServerError)
		case "/go":
			http.Redirect(w, r, r.URL.Query().Get("to"), http.StatusFound)
		case "/loop":
			http.Redirect(w, r, "/loop", http.StatusMovedPermanently)
		case "/large":
			io.WriteString(w, strings.Repeat("x", 1<<20-5)+"early late")
		case "/stream":
			io.WriteString(w, "first event")
			http.NewResponseController(w).Flush()
			<-r.Context().Done()
		case "/live":
			if conn, err := (&websocket.Upgrader{}).Upgrade(w, r, nil); err == nil {
				conn.ReadMessage()
				conn.Close()
			}
		default:
			w.Header().Set("X-Echo", r.Header.Get("X-Token"))
			fmt.Fprintf(w, "request %d, agent %s, client %s, proto %s, token [%s]", count, r.UserAgent(),
				r.Header.Get("X-Forwarded-For"), r.Header.Get("X-Forwarded-Proto"), r.Header.Get("X-Token"))
		}
	}))
	t.Cleanup(s.Close)
	a.address = s.Listener.Addr().String()
	return a
}

func newAssertingNode(t *testing.T) *Node {
	return newNode(t, Options{Listen: "127.0.0.1:0", OwnPort: func(string) string { return "127.0.0.1:0" }})
}

// stageAssertions prepares a config, and returns a run of all its assertions.
func stageAssertions(t *testing.T, n *Node, document string) (*Generation, *fleetv1.AssertionRun) {
	t.Helper()
	pair := certtest.New(t).Issue(t, "shop.test", "www.test")
	files := map[string][]byte{
		"cert.pem": pair.ChainPEM, "key.pem": pair.KeyPEM,
		"keys": []byte("ann:" + assertedKey), "key": []byte(assertedKey),
	}
	resources, problems := config.Parse([]byte(document), func(name string) ([]byte, error) {
		return files[name], nil
	})
	if resources == nil {
		t.Fatalf("%v\n%s", problems, document)
	}
	b, err := bundle.Encode(resources)
	if err != nil {
		t.Fatal(err)
	}
	digest := b.Digest()
	g, err := n.Prepare(&fleetv1.Release{Revision: 1, Digest: digest[:]}, b)
	if err != nil {
		t.Fatal(err)
	}

	run := &fleetv1.AssertionRun{
		Assertions: resources.Assertions, Prepared: digest[:], Timeout: durationpb.New(time.Minute),
	}
	for i := range run.Assertions {
		run.Jobs = append(run.Jobs, &fleetv1.AssertionJob{Assertion: uint32(i)})
	}
	return g, run
}

func runAssertions(t *testing.T, n *Node, run *fleetv1.AssertionRun) (outcomes []*fleetv1.AssertionOutcome) {
	n.RunAssertions(t.Context(), &fleetv1.NodeCommand{Assertions: run}, func(r *fleetv1.NodeResult) {
		outcomes = r.GetAssertions().GetOutcomes()
	})
	return outcomes
}

func TestAssertionsOnAStagedGeneration(t *testing.T) {
	tests := []struct{ assertion, failure string }{
		{"{url: 'https://shop.test/', contains: 'agent PyServe-Assertion, client 192.0.2.1, proto https'}", ""},
		{"{url: 'https://shop.test/', contains: blog}", `contains "blog", got 200 with another body`},
		{"https://shop.test/fail", "expected status 2xx, got 500"},
		{"{url: 'https://shop.test/fail', status: [404, 5xx]}", ""},
		{"https://shop.test:1/", "no listener serves https on port 1"},
		{"https://shop.test/down", "got 50"},

		{"http://shop.test/", ""},
		{"{url: 'http://shop.test/a', status: 308, response_headers: {Location: 'https://shop.test/a'}}", ""},
		{"{url: 'http://shop.test/a', status: 308, response_headers: {Location: /b}}", `expected Location: "/b"`},
		{"https://shop.test/go?to=https://www.test/fail", "redirected to https://www.test/fail: expected"},
		{"https://shop.test/go?to=https://other.test/", "which is not followed"},
		{"https://shop.test/loop", "redirect loop"},

		{"{url: 'https://shop.test/admin', status: 401}", ""},
		{"{url: 'https://shop.test/admin', headers: {X-API-Key: {file: key}}}", ""},
		{"{url: 'https://shop.test/wiki', status: 401}", ""},
		{"https://shop.test/office", "got 403"},
		{"{url: 'https://shop.test/office', client: 10.0.0.7}", ""},
		{"{url: 'https://shop.test/office', headers: {X-Forwarded-For: 10.0.0.7}}", "got 403"},
		{"{url: 'https://shop.test/go?to=/', headers: {X-Token: a}, contains: 'token [a]'}", ""},
		{"{url: 'https://shop.test/go?to=//www.test/', headers: {X-Token: a}, contains: 'token []'}", ""},
		{"{url: 'https://shop.test/', headers: {X-Token: {file: key}}, response_headers: {X-Echo: a}}",
			"another value"},

		{"{url: 'https://shop.test/large', contains: early}", ""},
		{"{url: 'https://shop.test/large', contains: late}", "another body"},
		{"{url: 'https://shop.test/large', contains: early, headers: {Accept-Encoding: gzip}}", ""},
		{"{url: 'https://shop.test/large', contains: early, headers: {Accept-Encoding: br}}", ""},
		{"{url: 'https://shop.test/large', contains: early, headers: {Accept-Encoding: zstd}}", ""},
		{"{url: 'https://shop.test/stream', contains: first event}", ""},
		{"wss://shop.test/live", ""},
		{"wss://shop.test/", "expected status 101, got 200"},
	}
	document := fmt.Sprintf(`ssl: {enabled: true, cert_file: cert.pem, key_file: key.pem}
server:
  port: 8443
  http_port: 80
  https_port: 443
  reverse_proxy:
    - {name: shop, hosts: [shop.test, www.test, new.test], backends: ['%[1]s'], compression: true}
    - {hosts: [shop.test], path: /admin, backends: ['%[1]s'], auth: {api_key: {keys_file: keys}}}
    - {hosts: [shop.test], path: /office, backends: ['%[1]s'], ip: {allow: [10.0.0.0/8]}}
    - {hosts: [shop.test], path: /down, backends: ['127.0.0.1:1']}
    - hosts: [shop.test]
      path: /wiki
      backends: ['%[1]s']
      auth: {oidc: {discovery_url: 'https://127.0.0.1:1/', client_id: a, client_secret_file: key}}
  assertions:
    - https://new.test/
`, newAssertedApp(t).address)
	for _, test := range tests {
		document += "    - " + test.assertion + "\n"
	}

	n := newAssertingNode(t)
	g, run := stageAssertions(t, n, document)
	outcomes := runAssertions(t, n, run)
	if o := outcomes[0]; o.GetRoute() != "shop" || o.GetBackend() == "" || len(o.GetUncertified()) != 1 {
		t.Errorf("a host without a certificate: got %v", o)
	}
	for i, test := range tests {
		o := outcomes[i+1]
		if !strings.Contains(o.GetFailure(), test.failure) || test.failure == "" && o.GetFailure() != "" ||
			len(o.GetUncertified()) > 0 || strings.Contains(o.String(), assertedKey) {
			t.Errorf("%s: got %v, want failure %q", test.assertion, o, test.failure)
		}
	}

	n.Discard(g)
	if got := runAssertions(t, n, run); len(got) > 0 {
		t.Errorf("a discarded generation: got %d outcomes, want none", len(got))
	}
}

func TestAssertionsDoNotDisturbTheSite(t *testing.T) {
	app, mirror, n := newAssertedApp(t), newAssertedApp(t), newAssertingNode(t)
	g, run := stageAssertions(t, n, fmt.Sprintf(`server:
  reverse_proxy:
    - {path: /cached, backends: ['%[1]s'], cache: {default_ttl: 1h}}
    - {path: /limited, backends: ['%[1]s'], rate_limit: {requests: 1, per: 1h, key: route}}
    - {path: /mirrored, backends: ['%[1]s'], mirror: {host: 127.0.0.1, port: %[2]s}}
    - path: /
      backends: ['%[1]s']
      outlier_detection: {consecutive_failures: 2, max_ejection_percent: 100}
  assertions:
    - {url: 'http://shop.test/cached', contains: PyServe-Assertion}
    - http://shop.test/limited
    - http://shop.test/mirrored
    - {url: 'http://shop.test/fail', status: 500}
`, app.address, strings.TrimPrefix(mirror.address, "127.0.0.1:")))
	n.Apply(g)
	runAll := func() {
		for range 30 {
			for i, o := range runAssertions(t, n, run) {
				if o.GetFailure() != "" {
					t.Fatalf("%s: %s", run.Assertions[i].GetUrl(), o.GetFailure())
				}
			}
		}
	}

	before := n.Sample(10).GetAll()
	runAll()
	if got := n.Sample(10); !proto.Equal(got.GetAll(), before) || len(got.GetRoutes()) > 0 {
		t.Errorf("got the counters %v, want none", got)
	}
	for _, path := range []string{"/cached", "/limited", "/"} {
		request, _ := http.NewRequest(http.MethodGet, "http://"+n.ListenAddress()+path, nil)
		request.Host = "shop.test"
		response, err := client(t, nil).Do(request)
		if err != nil {
			t.Fatal(err)
		}
		body, _ := io.ReadAll(response.Body)
		response.Body.Close()
		if !strings.Contains(string(body), "agent Go-http-client") {
			t.Errorf("%s: got %d %q, want the response to the visitor's request", path,
				response.StatusCode, body)
		}
	}

	runAll() // with a full cache and an exhausted limit
	if got := mirror.requests.Load(); got > 0 {
		t.Errorf("the mirror got %d requests, want none", got)
	}
}

func TestAssertionsStayWithTheirOwner(t *testing.T) {
	team, cluster, n := newAssertedApp(t), newAssertedApp(t), newAssertingNode(t)
	_, run := stageAssertions(t, n, fmt.Sprintf(`server:
  reverse_proxy:
    - {name: shop/web, hosts: [shop.test], backends: ['%s']}
    - {name: admin, hosts: [shop.test], path: /admin, backends: ['%s']}
  assertions:
    - {url: 'http://shop.test/', headers: {X-Token: {file: key}}, contains: 'token []'}
    - http://shop.test/admin
    - http://shop.test/x/../admin
    - http://shop.test/go?to=/admin
    - {url: 'http://other.test/', status: 404}
`, team.address, cluster.address))
	run.Teams = []string{"shop"}

	run.Team = "shop"
	for i, o := range runAssertions(t, n, run)[1:] {
		if !strings.Contains(o.GetFailure(), "none of the routes of team shop") || o.GetStatus() != 0 {
			t.Errorf("%s: got %v, want a failure without a response", run.Assertions[i+1].GetUrl(), o)
		}
	}
	if got := cluster.requests.Load(); got > 0 {
		t.Errorf("the cluster's backend got %d requests from the team, want none", got)
	}

	run.Team = "" // the team's backend must not see the cluster's secret
	for i, o := range runAssertions(t, n, run) {
		if o.GetFailure() != "" {
			t.Errorf("%s: %s", run.Assertions[i].GetUrl(), o.GetFailure())
		}
	}
}
