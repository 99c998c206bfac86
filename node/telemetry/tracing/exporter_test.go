package tracing

import (
	"bytes"
	"log/slog"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pyserve/pyserve/node/nodetest"
)

var begun = time.Unix(1_800_000_000, 0)

// journal is a log that is safe for concurrent use.
type journal struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (j *journal) Write(p []byte) (int, error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.text.Write(p)
}

func (j *journal) count(text string) int {
	j.mu.Lock()
	defer j.mu.Unlock()
	return strings.Count(j.text.String(), text)
}

func collectorAt(t *testing.T, address string, overHTTP bool) *Collector {
	t.Helper()
	u, err := url.Parse(address)
	if err != nil {
		t.Fatal(err)
	}
	if overHTTP {
		u.Path = "/v1/traces"
	}
	return &Collector{URL: u, HTTP: overHTTP, Headers: map[string]string{"x-key": "secret"}, Service: "edge"}
}

func newExporter(t *testing.T, log *journal, c *Collector) *Exporter {
	e := NewExporter("n1", slog.New(slog.NewTextHandler(log, nil)))
	t.Cleanup(e.Close)
	if c != nil {
		e.SetCollector(c)
	}
	return e
}

// record records the trace of a request that succeeds on the second attempt.
func record(e *Exporter, request *RequestSpan) {
	r := NewPolicy(e, 1, true).Begin(begun, []byte(parent), false)
	r.BeginAttempt()
	r.EndAttempt(&AttemptSpan{
		Number:  1,
		Method:  []byte("GET"),
		Path:    []byte("/x"),
		Address: "a:1",
		Host:    "a",
		Port:    1,
		Failure: "timeout",
		Message: "no response",
	})
	r.BeginAttempt()
	r.EndAttempt(&AttemptSpan{Number: 2, Method: []byte("GET"), Path: []byte("/x"), Address: "b:1", Host: "b", Port: 1, Status: 200})
	r.End(request)
}

func TestSpansReachTheCollector(t *testing.T) {
	for name, overHTTP := range map[string]bool{"gRPC": false, "HTTP": true} {
		t.Run(name, func(t *testing.T) {
			collector := nodetest.NewCollector(t)
			e := newExporter(t, &journal{}, collectorAt(t, collector.URL, overHTTP))
			record(e, &RequestSpan{
				Method:    []byte("GET"),
				Path:      []byte("/a/x\xff"),
				Rule:      "/a",
				Route:     "api",
				Status:    200,
				UserAgent: bytes.Repeat([]byte("é"), maxText),
			})
			e.Flush()
			export := <-collector.Exports
			if got := (<-collector.Headers).Get("X-Key"); got != "secret" {
				t.Errorf("X-Key: %q", got)
			}
			resource := export.ResourceSpans[0]
			for key, want := range map[string]any{"service.name": "edge", "service.instance.id": "n1"} {
				if got := nodetest.Attribute(resource.Resource.Attributes, key); got != want {
					t.Errorf("%s: %v", key, got)
				}
			}
			spans := resource.ScopeSpans[0].Spans
			if len(spans) != 3 {
				t.Fatalf("%d spans", len(spans))
			}
			first, second, request := spans[0], spans[1], spans[2]
			for _, attempt := range spans[:2] {
				if !bytes.Equal(attempt.ParentSpanId, request.SpanId) || !bytes.Equal(attempt.TraceId, request.TraceId) {
					t.Error("the attempt is not a child of the request", attempt)
				}
			}
			if first.Status.GetMessage() != "no response" ||
				nodetest.Attribute(first.Attributes, "error.type") != "timeout" || second.Status != nil {
				t.Error(first, second)
			}
			if request.Name != "GET /a" || request.StartTimeUnixNano != uint64(begun.UnixNano()) ||
				len(request.ParentSpanId) != 0 || len(request.Links) != 1 {
				t.Error(request)
			}
			for key, want := range map[string]any{
				"url.path": "/a/x\uFFFD", "http.response.status_code": int64(200), "pyserve.route": "api",
			} {
				if got := nodetest.Attribute(request.Attributes, key); got != want {
					t.Errorf("%s: %v, want %v", key, got, want)
				}
			}
		})
	}
}

func TestFailureIsLoggedOnce(t *testing.T) {
	collector, log := nodetest.NewCollector(t), &journal{}
	collector.Refuse(http.StatusUnauthorized)
	e := newExporter(t, log, collectorAt(t, collector.URL, true))
	c := batchSender{exporter: NewExporter("", e.logger)} // no goroutine, so there is no delay to wait for
	c.exporter.to = e.to
	defer c.setDestination(nil)
	for range 3 {
		record(c.exporter, &RequestSpan{Method: []byte("GET")})
		c.retryAt = time.Time{}
		c.sendNext(t.Context())
	}
	if _, dropped := c.exporter.Counts(); dropped != 9 || log.count("cannot export") != 1 {
		t.Errorf("dropped %d spans, logged %d times", dropped, log.count("cannot export"))
	}
	collector.Refuse(0)
	collector.Reject(2)
	record(c.exporter, &RequestSpan{Method: []byte("GET")})
	c.retryAt = time.Time{}
	c.sendNext(t.Context())
	if sent, dropped := c.exporter.Counts(); sent != 1 || dropped != 11 {
		t.Errorf("sent %d and dropped %d spans after a partial success, want 1 and 11", sent, dropped)
	}
}

func TestSpansWaitForUnavailableCollector(t *testing.T) {
	collector := nodetest.NewCollector(t)
	collector.Refuse(http.StatusServiceUnavailable)
	e := NewExporter("", slog.New(slog.DiscardHandler))
	e.to = &destination{Collector: collectorAt(t, collector.URL, true)}
	c := batchSender{exporter: e}
	defer c.setDestination(nil)
	record(e, &RequestSpan{Method: []byte("GET")})
	c.sendNext(t.Context())
	if c.sendNext(t.Context()); len(collector.Exports) != 0 || c.held.count != 3 || !c.retryAt.After(time.Now()) {
		t.Error("the spans are not held for a pause")
	}
	collector.Refuse(0)
	c.retryAt = time.Time{}
	c.sendNext(t.Context())
	if sent, dropped := e.Counts(); sent != 3 || dropped != 0 {
		t.Errorf("sent %d, dropped %d", sent, dropped)
	}
	collector.Refuse(http.StatusBadGateway)
	record(e, &RequestSpan{Method: []byte("GET")})
	c.sendNext(t.Context())
	c.held.taken, c.retryAt = time.Now().Add(-maxBatchAge), time.Time{}
	c.sendNext(t.Context())
	if _, dropped := e.Counts(); dropped != 3 || c.held.count != 0 {
		t.Errorf("dropped %d spans that the collector does not accept, and holds %d", dropped, c.held.count)
	}
}

// Another apply corrects a wrong address while spans are queued for it.
func TestUnavailableCollectorIsReplaced(t *testing.T) {
	away, collector := nodetest.NewCollector(t), nodetest.NewCollector(t)
	away.Refuse(http.StatusServiceUnavailable)
	e := NewExporter("", slog.New(slog.DiscardHandler))
	e.to = &destination{Collector: collectorAt(t, away.URL, true)}
	c := batchSender{exporter: e}
	defer c.setDestination(nil)
	record(e, &RequestSpan{Method: []byte("GET")})
	c.sendNext(t.Context())
	e.to = &destination{Collector: collectorAt(t, collector.URL, true)}
	record(e, &RequestSpan{Method: []byte("GET")})
	for c.sendNext(t.Context()) {
	}
	if sent, dropped := e.Counts(); sent != 6 || dropped != 0 || len(collector.Exports) != 2 {
		t.Errorf("sent %d spans in %d messages, dropped %d", sent, len(collector.Exports), dropped)
	}
}

func TestQueueIsBounded(t *testing.T) {
	e := NewExporter("", slog.New(slog.DiscardHandler))
	e.to = &destination{} // with no sender
	span, added := make([]byte, 1000), uint64(3000)
	for range added {
		e.add(span, 1)
	}
	if _, dropped := e.Counts(); len(e.queue) > maxQueued || dropped != added-uint64(e.count) || dropped == 0 {
		t.Errorf("%d bytes are waiting, %d spans dropped", len(e.queue), dropped)
	}
}

func TestCloseFlushesQueue(t *testing.T) {
	collector := nodetest.NewCollector(t)
	e := NewExporter("n1", slog.New(slog.DiscardHandler))
	e.SetCollector(collectorAt(t, collector.URL, false))
	record(e, &RequestSpan{Method: []byte("GET")})
	e.Close()
	if len(collector.Exports) != 1 {
		t.Errorf("%d messages", len(collector.Exports))
	}
}

func BenchmarkSampledRequest(b *testing.B) {
	e := NewExporter("n1", slog.New(slog.DiscardHandler))
	e.to = &destination{}
	p, request := NewPolicy(e, 1, true), &RequestSpan{
		Method: []byte("GET"), Scheme: []byte("https"), Host: []byte("example.com"),
		Path: []byte("/api/users"), UserAgent: []byte("curl/8.9"),
		RequestID: []byte("0f1e2d3c4b5a69788796a5b4c3d2e1f0"), Version: "1.1",
		Client: "192.0.2.7", Rule: "/api", Route: "/api", Listener: "main", Status: 200,
	}
	attempt := &AttemptSpan{
		Number:  1,
		Method:  []byte("GET"),
		Path:    []byte("/users"),
		Address: "10.0.0.1:3000",
		Host:    "10.0.0.1",
		Port:    3000,
		Status:  200,
	}
	b.ReportAllocs()
	for b.Loop() {
		r := p.Begin(begun, nil, false)
		r.BeginAttempt()
		r.EndAttempt(attempt)
		r.End(request)
		if e.count > 1000 {
			e.queue, e.count = e.queue[:0], 0
		}
	}
}
