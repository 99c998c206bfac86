package tracing

import (
	"context"
	"net"
	"sync/atomic"
	"testing"

	"github.com/pyserve/pyserve/node/nodetest"
)

func TestConnectionsComeFromTheDialer(t *testing.T) {
	for name, overHTTP := range map[string]bool{"gRPC": false, "HTTP": true} {
		t.Run(name, func(t *testing.T) {
			collector := nodetest.NewCollector(t)
			e := newExporter(t, &journal{}, nil)
			var dials atomic.Int32
			e.UseDialer(func(ctx context.Context, network, address string) (net.Conn, error) {
				dials.Add(1)
				return new(net.Dialer).DialContext(ctx, network, address)
			})
			e.SetCollector(collectorAt(t, collector.URL, overHTTP))
			record(e, &RequestSpan{Method: []byte("GET"), Status: 200})
			e.Flush()
			<-collector.Exports
			if got := dials.Load(); got != 1 {
				t.Errorf("got %d dials, want 1", got)
			}
		})
	}
}
