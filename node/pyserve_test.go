package node

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/node/nodetest"
)

// exchange is a request to a node and its expected result.
type exchange struct {
	request string // request line and headers, separated by "|"
	status  string
	// has lists expected lines of the response and the forwarded head. Lines prefixed with "-" must be
	// absent.
	has []string
}

const casesOfPyServe = "../config/testdata/cases/"

// Each config is served as the Python server would.
func TestPyServeConfigs(t *testing.T) {
	documents := map[string][]exchange{
		"redirects": {
			{"GET /home?a=1", "302", []string{"Location: /index.html?a=1"}},
			{"GET /home/", "404", nil},
			{"GET /docs", "302", []string{"Location: https://docs.example.com/"}},
			{"GET /proxied/old", "200", []string{"GET /old HTTP/1.1"}},
			{"GET /index.html", "200", nil},
		},
		"passwords": {
			{"GET /docs.html", "401", []string{`WWW-Authenticate: Basic realm="Restricted Area", charset="UTF-8"`}},
			{"GET /docs.html|Authorization: Basic YWRtaW46YWRtaW4=", "404", nil}, // nodes serve no files
			{"GET /files/plan.html|Authorization: Basic YWRtaW46YWRtaW4=", "401", nil},
			{
				"GET /files/plan.html|Authorization: Basic YW5uOnBhc3Mgd29yZA==", "200",
				[]string{"GET /plan.html HTTP/1.1", "X-Forwarded-Prefix: /files"},
			},
			{"GET /files/plan", "200", []string{"GET /plan HTTP/1.1"}},
		},
		"source": {
			{"GET /health", "200", []string{"Content-Type: text/plain", "X-Frame-Options: DENY"}},
			{"GET /api/v2/users", "200", []string{
				"GET /api/v2/users HTTP/1.1", "API-Version: 2", "X-Client: 127.0.0.1",
				"Access-Control-Allow-Origin: *", "X-XSS-Protection: 1; mode=block",
			}},
			{"GET /spaced/a", "200", []string{"GET /spaced/a HTTP/1.1"}},
			{"GET /star/a", "200", []string{"GET /new/a HTTP/1.1"}},
			{"GET /to/a?b", "301", []string{"Location: https://shop.example/to/a?b"}},
			{"GET /web/a", "200", []string{"GET /a HTTP/1.1", "RateLimit: \"default\";r=9;t=1"}},
			{"GET /web/auth/a", "200", []string{"GET /auth/a HTTP/1.1", "X-Forwarded-Prefix: /web", "RateLimit: \"default\";r=1;t=6"}},
			{"GET /web/auth/b", "200", nil},
			{"GET /web/auth/c", "429", nil},
			{"GET /web/b", "200", nil},
			{"GET /other", "404", nil},
			{
				"OPTIONS /web/auth/a|Origin: https://mydomain.com|Access-Control-Request-Method: PUT", "204",
				[]string{"Access-Control-Allow-Origin: https://mydomain.com", "Access-Control-Max-Age: 86400"},
			},
		},
	}
	found, err := filepath.Glob(casesOfPyServe + "*.yaml")
	if err != nil || len(found) != len(documents) {
		t.Fatalf("%d documents on disk, %d in the table (%v)", len(found), len(documents), err)
	}
	b := nodetest.NewRecorder(t, "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
	n := newNode(t, Options{Listen: "127.0.0.1:0"})
	for i, name := range slices.Sorted(maps.Keys(documents)) {
		document, err := os.ReadFile(casesOfPyServe + name + ".yaml")
		if err != nil {
			t.Fatal(err)
		}
		serveDocument(t, n, document, uint64(i+1), b.Port())
		for _, e := range documents[name] {
			e.check(t, n, b)
		}
	}
}

// check sends the request to n, whose backend is b.
func (e exchange) check(t *testing.T, n *Node, b *nodetest.Recorder) {
	t.Helper()
	request, fields, _ := strings.Cut(e.request, "|")
	if fields != "" {
		fields = strings.ReplaceAll(fields, "|", "\r\n") + "\r\n"
	}
	got := nodetest.Exchange(t, n.ListenAddress(), request+" HTTP/1.1\r\nHost: shop.example\r\nConnection: close\r\n"+fields+"\r\n")
	for b.Requests() > 0 {
		got += b.Head(t)
	}
	if !strings.HasPrefix(got, "HTTP/1.1 "+e.status+" ") {
		t.Errorf("%s has no status %s:\n%s", e.request, e.status, got)
	}
	for _, line := range e.has {
		line, absent := strings.CutPrefix(line, "-")
		if strings.Contains("\n"+got, "\n"+line+"\r\n") == absent {
			t.Errorf("%s: %q, absent must be %t:\n%s", e.request, line, absent, got)
		}
	}
}

// serveDocument applies a config, with one server in place of all backends.
func serveDocument(t *testing.T, n *Node, document []byte, revision uint64, port uint32) {
	t.Helper()
	resources, problems := config.Parse(document, func(name string) ([]byte, error) { return os.ReadFile(casesOfPyServe + name) })
	if resources == nil {
		t.Fatalf("%v\n%s", problems, document)
	}
	for _, pool := range resources.Pools {
		for _, backend := range pool.Backends {
			backend.Host, backend.Port = "127.0.0.1", port
		}
	}
	made, err := bundle.Encode(resources)
	if err != nil {
		t.Fatal(err)
	}
	g, err := n.Prepare(release(revision), made)
	if err != nil {
		t.Fatalf("%v\n%s", err, document)
	}
	n.Apply(g)
}
