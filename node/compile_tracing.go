package node

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/url"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/node/telemetry/tracing"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

const fieldTracing = "server.tracing"

// tracer is the resource of server.tracing as compiled.
type tracer struct {
	resource  *resourcev1.Tracing
	policy    *tracing.Policy
	collector *tracing.Collector
}

// readTracing compiles the main listener's tracing. It applies to all listeners.
func (c *compiler) readTracing() {
	resource := c.listeners[0].GetTracing()
	if resource == nil {
		return
	}
	collector, err := otlpCollector(resource)
	if err != nil {
		c.refusals.addf(fieldTracing, "%v", err)
		return
	}
	c.g.tracer = &tracer{resource, tracing.NewPolicy(c.traces, resource.GetPercent()/100, resource.GetContinueTraces()), collector}
}

func otlpCollector(r *resourcev1.Tracing) (*tracing.Collector, error) {
	u, err := url.Parse(r.GetEndpoint())
	if err != nil {
		return nil, fmt.Errorf("endpoint: %w", err)
	}
	c := &tracing.Collector{URL: u, HTTP: r.GetProtocol() == "http", Service: r.GetService(), Headers: make(map[string]string)}
	for _, f := range r.GetHeaders() {
		c.Headers[f.GetName()] = f.GetValue()
	}
	if len(r.GetCaPem()) > 0 {
		authorities := x509.NewCertPool()
		if !authorities.AppendCertsFromPEM(r.GetCaPem()) {
			return nil, errors.New("ca_file: no certificate can be read")
		}
		c.TLS = &tls.Config{RootCAs: authorities}
	}
	return c, nil
}

// Tracing reports whether the configuration has requests traced.
func (n *Node) Tracing() bool {
	live := n.live.Load()
	return live != nil && live.tracer != nil
}

// applyTracing makes the exporter use the generation's collector. An unchanged one keeps its connection.
func (n *Node) applyTracing(g, old *Generation) {
	if g.tracer != nil && (old == nil || old.tracer == nil || !proto.Equal(old.tracer.resource, g.tracer.resource)) {
		n.traces.SetCollector(g.tracer.collector)
	}
}
