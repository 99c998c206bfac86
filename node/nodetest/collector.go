package nodetest

import (
	"bytes"
	"compress/gzip"
	"encoding/binary"
	"io"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"
	"time"

	collectorv1 "go.opentelemetry.io/proto/slim/otlp/collector/trace/v1"
	commonv1 "go.opentelemetry.io/proto/slim/otlp/common/v1"
	tracev1 "go.opentelemetry.io/proto/slim/otlp/trace/v1"
	"google.golang.org/protobuf/proto"
)

// Collector is an OpenTelemetry collector. It accepts OTLP over HTTP and over gRPC at the same address.
type Collector struct {
	URL string
	// Exports receives each export message, and Headers receives the corresponding request headers.
	Exports chan *collectorv1.ExportTraceServiceRequest
	Headers chan http.Header

	mu      sync.Mutex
	refuse  int // if nonzero, the status of every response
	partial int64
}

// NewCollector starts a collector that runs until the test ends.
func NewCollector(t testing.TB) *Collector {
	t.Helper()
	c := &Collector{Exports: make(chan *collectorv1.ExportTraceServiceRequest, 1000), Headers: make(chan http.Header, 1000)}
	s := httptest.NewUnstartedServer(c)
	s.Config.Protocols = new(http.Protocols)
	s.Config.Protocols.SetHTTP1(true)
	s.Config.Protocols.SetUnencryptedHTTP2(true)
	s.Start()
	t.Cleanup(func() {
		s.CloseClientConnections()
		s.Close()
	})
	c.URL = s.URL
	return c
}

// Refuse makes the collector respond with the given HTTP status. Zero restores normal operation.
func (c *Collector) Refuse(status int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.refuse = status
}

// Reject makes the collector accept each message, but report this number of spans as rejected.
func (c *Collector) Reject(spans int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.partial = spans
}

func (c *Collector) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	c.mu.Lock()
	refuse, partial := c.refuse, c.partial
	c.mu.Unlock()
	body, err := io.ReadAll(r.Body)
	if err != nil || refuse != 0 {
		w.WriteHeader(refuse)
		return
	}
	calls := r.URL.Path == "/opentelemetry.proto.collector.trace.v1.TraceService/Export"
	compressed := r.Header.Get("Content-Encoding") == "gzip"
	if calls && len(body) >= 5 {
		compressed, body = body[0] == 1, body[5:] // the gRPC message prefix
	}
	if compressed {
		z, err := gzip.NewReader(bytes.NewReader(body))
		if err == nil {
			body, err = io.ReadAll(z)
		}
		if err != nil {
			w.WriteHeader(http.StatusBadRequest)
			return
		}
	}
	export := &collectorv1.ExportTraceServiceRequest{}
	if !calls && r.URL.Path != "/v1/traces" || proto.Unmarshal(body, export) != nil {
		w.WriteHeader(http.StatusBadRequest)
		return
	}
	c.Headers <- r.Header
	c.Exports <- export
	response, _ := proto.Marshal(&collectorv1.ExportTraceServiceResponse{
		PartialSuccess: &collectorv1.ExportTracePartialSuccess{RejectedSpans: partial},
	})
	if calls {
		w.Header().Set("Content-Type", "application/grpc")
		w.Header().Set(http.TrailerPrefix+"Grpc-Status", "0")
		response = append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(response))), response...)
	}
	w.Write(response)
}

// Spans waits for count spans and returns them by name, in the order they ended.
func (c *Collector) Spans(t testing.TB, count int) map[string][]*tracev1.Span {
	t.Helper()
	spans := make(map[string][]*tracev1.Span)
	timer := time.NewTimer(30 * time.Second)
	defer timer.Stop()
	for got := 0; got < count; {
		select {
		case export := <-c.Exports:
			for _, resource := range export.ResourceSpans {
				for _, scope := range resource.ScopeSpans {
					got += len(scope.Spans)
					for _, s := range scope.Spans {
						spans[s.Name] = append(spans[s.Name], s)
					}
				}
			}
		case <-timer.C:
			t.Fatalf("the collector got %d spans, want %d: %v", got, count, spans)
		}
	}
	return spans
}

// Attribute returns an attribute as a string or int64, or nil if it is missing.
func Attribute(attributes []*commonv1.KeyValue, key string) any {
	for _, a := range attributes {
		if a.Key != key {
			continue
		}
		switch v := a.Value.Value.(type) {
		case *commonv1.AnyValue_StringValue:
			return v.StringValue
		case *commonv1.AnyValue_IntValue:
			return v.IntValue
		}
	}
	return nil
}
