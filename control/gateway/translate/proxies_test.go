package translate

import (
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/types"
)

func TestOffloadedPortAndDrain(t *testing.T) {
	o := decodeObjects(t, `kind: Gateway
metadata: {name: edge}
spec:
  gatewayClassName: pyserve
  listeners: [{name: http, protocol: HTTP, port: 80}, {name: https, protocol: HTTP, port: 443}]
---
kind: HTTPRoute
metadata: {name: move}
spec:
  parentRefs: [{name: edge}]
  rules: [{filters: [{type: RequestRedirect, requestRedirect: {hostname: b.example}}]}]`)
	o.Proxies = map[types.NamespacedName]Proxies{
		nameOf(o.Gateways[0]): {OffloadedPorts: []int32{443, 8443}, DrainSeconds: new(int32(300))},
	}
	g := new(Translator).Translate(o).Gateways[0]
	for _, want := range []string{"tls_offloaded: true", "drain: 300s"} {
		if strings.Count(string(g.Config()), want) != 1 {
			t.Errorf("want %q once in:\n%s", want, g.Config())
		}
	}

	n := newTestNode(t, "127.0.0.1:0")
	n.serve(t, g)
	for _, scheme := range []string{"http", "https"} {
		if got := n.explain(t, "GET "+scheme+"://a.example/x"); !strings.HasSuffix(got, " "+scheme+"://b.example/x") {
			t.Errorf("%s: got %q, want a redirect with the same scheme", scheme, got)
		}
	}
}
