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

// tracer is the compiled form of server.tracing.
type tracer struct {
	resource  *resourcev1.Tracing
	policy    *tracing.Policy
	collector *tracing.Collector
}

// readTracing compiles the main listener's tracing settings, which apply to all listeners.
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
		roots := x509.NewCertPool()
		if !roots.AppendCertsFromPEM(r.GetCaPem()) {
			return nil, errors.New("ca_file: no valid certificate found")
		}
		c.TLS = &tls.Config{RootCAs: roots}
	}
	return c, nil
}

// Tracing reports whether tracing is enabled.
func (n *Node) Tracing() bool {
	live := n.live.Load()
	return live != nil && live.tracer != nil
}

// configureTracing points the exporter at the generation's collector. An unchanged collector keeps its
// connection.
func (g *Generation) configureTracing(old *Generation) {
	if g.tracer != nil && (old == nil || old.tracer == nil || !proto.Equal(old.tracer.resource, g.tracer.resource)) {
		g.node.traces.SetCollector(g.tracer.collector)
	}
}
