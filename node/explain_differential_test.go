package node

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/node/nodetest"
	"github.com/pyserve/pyserve/node/nodetest/certtest"
	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/upstream"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

const explainedConfig = `
server:
  defaults: {health_check: {type: none}}
  reverse_proxy:
    - {path: /plain, BACKEND}
    - {path: /small, BACKEND, max_body_bytes: 10}
    - {path: /buffered, BACKEND, buffering: {max_bytes: 2048}}
    - {path: /web, BACKEND, grpc_web: true}
    - {path: /cors, BACKEND, cors: {origins: ["https://a.example"]}, max_body_bytes: 10}
    - {path: /denied, BACKEND, ip: {deny: [127.0.0.0/8]}}
    - {path: /limited, BACKEND, rate_limit: {requests: 1000, per: 1s}, max_body_bytes: 10}
    - {path: /key, BACKEND, auth: {api_key: {keys_file: keys}}}
    - {path: /grown, BACKEND, request_headers: {set: {A: "{query}{query}{query}{query}{query}{query}"}}}
    - {path: /closed, BACKEND}
    - {path: /drained, host: 127.0.0.1, port: 1}
    - {path: /fixed, respond: {status: 418, body: tea}}
    - {path: /moved, redirect: {to: "https://{host}/new"}}
`

// reached is the backend's status code, which the proxy never generates.
const reached = 299

func startExplainedNode(t *testing.T) *Node {
	backend := nodetest.NewRawBackend(t, func(c net.Conn) {
		if _, err := nodetest.ReadHead(bufio.NewReader(c)); err == nil {
			fmt.Fprintf(c, "HTTP/1.1 %d Reached\r\nContent-Length: 0\r\nConnection: close\r\n\r\n", reached)
			io.Copy(io.Discard, c)
		}
	})
	text := strings.ReplaceAll(explainedConfig, "BACKEND", fmt.Sprintf("host: 127.0.0.1, port: %d", backend.Port()))
	resources, problems := config.Parse([]byte(text), func(string) ([]byte, error) {
		return []byte("ci:0123456789abcdef0123456789abcdef\n"), nil
	})
	if resources == nil {
		t.Fatal(problems)
	}
	b, err := bundle.Encode(resources)
	if err != nil {
		t.Fatal(err)
	}
	n := newNode(t, Options{Listen: "127.0.0.1:0"})
	g, err := n.Prepare(release(1), b)
	if err != nil {
		t.Fatal(err)
	}
	n.Apply(g)
	n.SetMaintenance(map[string]proxy.Maintenance{"/closed": {Until: time.Now().Add(time.Hour)}})
	n.SetDrained(map[string]upstream.Drain{"127.0.0.1:1": {}})
	return n
}

// realStatus sends a request head without a body, and returns the status of the response.
func realStatus(t *testing.T, n *Node, head string) int {
	t.Helper()
	c := nodetest.Dial(t, n.ListenAddress())
	defer c.Close()
	if _, err := io.WriteString(c, head); err != nil {
		t.Fatal(err)
	}
	response, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		t.Fatalf("%.80q: %v", head, err)
	}
	return response.StatusCode
}

func TestExplainAgreesWithRealRequests(t *testing.T) {
	n := startExplainedNode(t)
	const preflight = "Access-Control-Request-Method: PUT\r\nOrigin: https://"
	for _, tt := range []struct {
		line, headers string
		want          int
	}{
		{"GET /plain", "", reached},
		{"GET /plain", strings.Repeat("A: b\r\n", 1020), reached}, // more than the parser's limit with the proxy's headers
		{"GET /plain", "A: " + strings.Repeat("b", 65400) + "\r\n", reached},
		{"GET /plain", strings.Repeat("A: b\r\n", 1100), 431},
		{"GET /none", "", 404},
		{"GET /plain/%zz", "", 400},
		{"GET /plain?" + strings.Repeat("q", 33000), "", 414},
		{"GET https://a/plain", "", 421},
		{"OPTIONS *", "", 200},
		{"CONNECT a:1", "", 501},
		{"TRACE /plain", "Content-Length: 1\r\n", 400},
		{"TRACE /plain", "Max-Forwards: 0\r\n", 501},
		{"GET /plain", "Via: 1.1 pyserve" + strings.Repeat(", 1.1 pyserve", 16) + "\r\n", 508},
		{"POST /plain", "Transfer-Encoding: gzip, chunked\r\n", 501},
		{"POST /plain", "Expect: nothing\r\n", 417},
		{"POST /small", "Content-Length: 10\r\n", reached},
		{"POST /small", "Content-Length: 11\r\n", 413},
		{"POST /small", "Content-Length: 11\r\nExpect: 100-continue\r\n", 413},
		{"POST /limited", "Content-Length: 11\r\n", 413},
		{"POST /buffered", "Content-Length: 0\r\n", reached},
		{"POST /buffered", "Content-Length: 2049\r\n", 413},
		{"GET /buffered", "Content-Length: 2049\r\nConnection: upgrade\r\nUpgrade: other\r\n", reached},
		{"GET /web/a.B/C?connect=v1&encoding=proto&message=", "", 405},
		{"OPTIONS /web/a.B/C", preflight + "a.example\r\n", 403},
		{
			"POST /web/a.B/C",
			"Content-Type: application/proto\r\nConnect-Protocol-Version: 1\r\nConnect-Timeout-Ms: x\r\nContent-Length: 0\r\n",
			400,
		},
		{"OPTIONS /cors", preflight + "a.example\r\nContent-Length: 11\r\n", 204},
		{"OPTIONS /cors", preflight + "b.example\r\n", 403},
		{"GET /denied", "", 403},
		{"GET /key", "", 401},
		{"GET /grown?" + strings.Repeat("q", 30000), "", 431},
		{"GET /closed", "", 503},
		{"GET /drained", "", 503},
		{"GET /fixed", "", 418},
		{"GET /moved", "", 308},
	} {
		head := tt.line + " HTTP/1.1\r\nHost: a\r\nX-Forwarded-For: 127.0.0.1\r\n" + tt.headers + "\r\n"
		if got := realStatus(t, n, head); got != tt.want {
			t.Errorf("%.120q: the node responds with %d, want %d", head, got, tt.want)
		}
		e := n.Explain(&fleetv1.NodeCommand{Head: []byte(head)})
		got := int(e.GetStatus())
		if got == 0 && e.GetForward() != nil {
			got = reached
		}
		if got != tt.want {
			t.Errorf("%.120q: Explain predicts %d, want %d: %s", head, got, tt.want, e.GetReason())
		}
	}
}

func TestExplainReportsUnknowns(t *testing.T) {
	n := startExplainedNode(t)
	for _, tt := range []struct{ line, headers, want string }{
		{"POST /limited", "Content-Length: 11\r\n", "rate_limit was not applied"},
		{"POST /small", "Transfer-Encoding: chunked\r\n", "a body larger than 10 bytes is rejected with 413"},
		{"POST /buffered", "Transfer-Encoding: chunked\r\n", "a body larger than 2048 bytes is rejected with 413"},
		{"POST /closed", "Content-Type: application/grpc\r\n", "gRPC status 14"},
	} {
		head := tt.line + " HTTP/1.1\r\nHost: a\r\n" + tt.headers + "\r\n"
		if got := n.Explain(&fleetv1.NodeCommand{Head: []byte(head)}).GetReason(); !strings.Contains(got, tt.want) {
			t.Errorf("%q: the reason is %q, want %q in it", head, got, tt.want)
		}
	}
}

func TestExplainPlainHTTPAtATLSPort(t *testing.T) {
	n := newNode(t, Options{})
	pair := certtest.New(t).Issue(t, "a")
	apply(t, n, 1, nodetest.NewBuild().Route("/", 1).Serve(pair.ChainPEM, pair.KeyPEM))
	_, text, _ := net.SplitHostPort(n.ListenAddress())
	port, _ := strconv.Atoi(text)
	const head = "GET / HTTP/1.1\r\nHost: a\r\n\r\n"
	got := n.Explain(&fleetv1.NodeCommand{Head: []byte(head), Port: uint32(port)}).GetStatus()
	if want := realStatus(t, n, head); int(got) != want {
		t.Errorf("Explain predicts %d, want %d", got, want)
	}
}
