package node

import (
	"context"
	"crypto/tls"
	"encoding/hex"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/gorilla/websocket"
	tracev1 "go.opentelemetry.io/proto/slim/otlp/trace/v1"
	"google.golang.org/grpc/interop/grpc_testing"

	"github.com/pyserve/pyserve/node/nodetest"
	"github.com/pyserve/pyserve/node/nodetest/certtest"
	"github.com/pyserve/pyserve/node/nodetest/porttest"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// traced makes the node trace all requests.
func traced(b *nodetest.Build, c *nodetest.Collector) *nodetest.Build {
	b.Listener.Tracing = &resourcev1.Tracing{Endpoint: c.URL, Protocol: "grpc", Percent: 100, ContinueTraces: true, Service: "edge"}
	return b
}

// parentOf returns the traceparent header for a child of s.
func parentOf(s *tracev1.Span) string {
	return "00-" + hex.EncodeToString(s.TraceId) + "-" + hex.EncodeToString(s.SpanId) + "-01"
}

// A client sees one request, and the trace shows both attempts. The backend gets the span of its own attempt
// as the parent.
func TestTraceOfARetriedRequest(t *testing.T) {
	parents := make(chan []string, 10)
	backend := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		parents <- append(r.Header["Traceparent"], r.Header["Tracestate"]...)
		if len(parents)%2 == 1 {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}))
	t.Cleanup(backend.Close)
	collector, authority, n := nodetest.NewCollector(t), certtest.New(t), newNode(t, Options{Name: "n1"})
	b := traced(secured(t, nodetest.NewBuild().Route("/shop", portOf(backend)), authority, 0), collector)
	b.Routes["/shop"].Retries = &resourcev1.Retries{Attempts: 1, Statuses: []uint32{503}, BudgetPercent: 1000}
	b.Listener.Http3, b.Listener.Port = true, uint32(porttest.Free(t))
	apply(t, n, 1, b)
	config := &tls.Config{RootCAs: authority.Pool(), ServerName: "a.example"}
	for version, c := range map[string]*http.Client{
		"1.1": clientOver(t, "http/1.1", config.Clone()),
		"2":   clientOver(t, "h2", config.Clone()),
		"3":   clientOfHTTP3(t, config),
	} {
		request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "https://"+n.ListenAddress()+"/shop/cart?key=s3cret", nil)
		if err != nil {
			t.Fatal(err)
		}
		request.Header.Set("traceparent", "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-00") // from an untrusted client
		request.Header.Set("tracestate", "a=b")
		response, err := c.Do(request)
		if err != nil {
			t.Fatal(err)
		}
		response.Body.Close()
		n.traces.Flush()
		spans := collector.Spans(t, 3)
		whole, attempts := spans["GET /shop"], spans["GET"]
		if response.StatusCode != http.StatusOK || len(whole) != 1 || len(attempts) != 2 {
			t.Fatalf("HTTP/%s: status %d, spans %v", version, response.StatusCode, spans)
		}
		for i, attempt := range attempts {
			if got := <-parents; len(got) != 1 || got[0] != parentOf(attempt) || string(attempt.ParentSpanId) != string(whole[0].SpanId) {
				t.Errorf("HTTP/%s: backend got %q at attempt %d, want %q", version, got, i+1, parentOf(attempt))
			}
			if got, want := nodetest.Attribute(attempt.Attributes,
				"http.response.status_code"), []any{int64(503), int64(200)}[i]; got != want {
				t.Errorf("HTTP/%s: attempt %d has status %v", version, i+1, got)
			}
		}
		for key, want := range map[string]any{
			"network.protocol.version": version, "url.path": "/shop/cart",
			"pyserve.route": "/shop", "pyserve.listener": "main", "client.address": "127.0.0.1",
			"http.response.status_code": int64(200), "error.type": nil,
		} {
			if got := nodetest.Attribute(whole[0].Attributes, key); got != want {
				t.Errorf("HTTP/%s: %s is %v, want %v", version, key, got, want)
			}
		}
		if nodetest.Attribute(attempts[1].Attributes, "http.request.resend_count") != int64(1) ||
			strings.Contains(attempts[1].String(), "s3cret") {
			t.Errorf("HTTP/%s: %v", version, attempts[1])
		}
	}
}

func TestTracesOfCallsWebSocketsAndRefusedRequests(t *testing.T) {
	t.Parallel()
	port, _ := grpcBackend(t, new(calls), 0)
	echo := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if c, err := new(websocket.Upgrader).Upgrade(w, r, http.Header{"X-Parent": r.Header["Traceparent"]}); err == nil {
			c.Close()
		}
	}))
	t.Cleanup(echo.Close)
	asked := make(chan http.Header, 1)
	login := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		asked <- r.Header
		w.WriteHeader(http.StatusForbidden)
	}))
	t.Cleanup(login.Close)
	collector, n := nodetest.NewCollector(t), newNode(t, Options{})
	b := nodetest.NewBuild().Route("/grpc.testing.TestService", port).Route("/ws", portOf(echo)).Route("/private", portOf(echo))
	b.Routes["/private"].Auth = &resourcev1.Auth{Method: &resourcev1.Auth_Forward{Forward: &resourcev1.ForwardAuth{Url: login.URL}}}
	apply(t, n, 1, traced(b, collector))

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	_, err := callService(t, n.ListenAddress()).
		UnaryCall(ctx, &grpc_testing.SimpleRequest{ResponseStatus: &grpc_testing.EchoStatus{Code: 5}})
	if err == nil {
		t.Error("the call has no status")
	}
	c, response, err := websocket.DefaultDialer.DialContext(ctx, "ws://"+n.ListenAddress()+"/ws", nil)
	if err != nil {
		t.Fatal(err)
	}
	c.Close()
	for _, path := range []string{"/none", "/private"} {
		refused, err := client(t, nil).Get("http://" + n.ListenAddress() + path)
		if err != nil {
			t.Fatal(err)
		}
		refused.Body.Close()
	}
	stop(n, 10*time.Second) // flushes pending spans
	spans := collector.Spans(t, 6)
	call := spans["POST /grpc.testing.TestService"][0]
	if got := nodetest.Attribute(call.Attributes, "rpc.response.status_code"); got != "NOT_FOUND" {
		t.Errorf("the call has status %v", got)
	}
	if got, want := (<-asked).Get("Traceparent"), parentOf(spans["GET /private"][0]); got != want {
		t.Errorf("the authentication service got the parent %q, want %q", got, want)
	}
	socket := spans["GET /ws"][0]
	if nodetest.Attribute(socket.Attributes, "http.response.status_code") != int64(101) || response.Header.Get("X-Parent") !=
		parentOf(spans["GET"][0]) && response.Header.Get("X-Parent") != parentOf(spans["GET"][len(spans["GET"])-1]) {
		t.Errorf("the WebSocket's parent is %q: %v", response.Header.Get("X-Parent"), spans["GET"])
	}
	for _, s := range spans["GET"] {
		if nodetest.Attribute(s.Attributes, "http.response.status_code") == int64(404) && s.Status != nil {
			t.Errorf("a request without a route is an error of the server: %v", s)
		}
	}
}
