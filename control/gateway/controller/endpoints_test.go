package controller

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"

	discoveryv1 "k8s.io/api/discovery/v1"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

func endpointSlice(name, service, family, ports, endpoints string) string {
	return fmt.Sprintf(`{kind: EndpointSlice, metadata: {name: %s, labels: {kubernetes.io/service-name: %s}},
		addressType: %s, ports: [%s], endpoints: [%s]}`, name, service, family, ports, endpoints)
}

func formatEndpoints(endpoints []model.Endpoint) string {
	var list []string
	for _, e := range endpoints {
		if e.State == model.EndpointTerminating {
			e.Address += "(terminating)"
		}
		if e.IsPending() {
			e.Address += "(pending)"
		}
		list = append(list, e.Address)
	}
	return fmt.Sprint(list)
}

func TestEndpointsOf(t *testing.T) {
	const one, two, http = `{addresses: [10.0.0.1]}`, `{addresses: [10.0.0.2]}`, `{name: http, port: 8080}`
	v4 := func(name, ports, endpoints string) string {
		return endpointSlice(name, "web", "IPv4", ports, endpoints)
	}
	v6 := endpointSlice("six", "web", "IPv6", http, `{addresses: ["fd00::1"]}`)
	for _, c := range []struct {
		name, port string
		slices     []string
		want       string
	}{
		{"by name", "http", []string{v4("a", `{name: admin, port: 9}, `+http, one)}, "[10.0.0.1:8080]"},
		{"unnamed", "", []string{v4("a", `{port: 81}`, one)}, "[10.0.0.1:81]"},
		{"a name is not a number", "80", []string{v4("a", `{name: admin, port: 80}, {name: "80", port: 81}`, one)}, "[10.0.0.1:81]"},
		{"another port", "http", []string{v4("a", `{name: admin, port: 9}`, one)}, "[]"},
		{"UDP", "http", []string{v4("a", `{name: http, port: 53, protocol: UDP}`, one)}, "[]"},
		{"several slices", "http", []string{v4("a", http, one), v4("b", http, one), v4("c", `{name: http, port: 1}`, two)},
			"[10.0.0.1:8080 10.0.0.2:1]"},
		{"dual stack", "http", []string{v4("a", http, one), v6}, "[10.0.0.1:8080]"},
		{"IPv6", "http", []string{v6}, "[[fd00::1]:8080]"},
		{"conditions", "http", []string{v4("a", http, `{addresses: [10.0.0.1], conditions: {ready: false}},
			{addresses: [10.0.0.2], conditions: {ready: false, serving: true, terminating: true}},
			{addresses: [10.0.0.3], conditions: {ready: false, serving: false, terminating: true}}`)},
			"[10.0.0.1:8080(pending) 10.0.0.2:8080(terminating) 10.0.0.3:8080(pending)]"},
	} {
		got := formatEndpoints(endpointsOf(list[*discoveryv1.EndpointSlice](cachesWith(t, c.slices...)), c.port))
		if got != c.want {
			t.Errorf("%s: got %s, want %s", c.name, got, c.want)
		}
	}
}

func TestWatchReportsOnlyItsService(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := cachesWith(t)
		source := &term{endpoints: newEndpointSource(c)}
		ctx, cancel := context.WithCancel(t.Context())
		backend := &resourcev1.Backend{Kubernetes: &resourcev1.KubernetesService{Namespace: "ns", Name: "web"}}
		var got []string
		go source.endpoints.Watch(ctx, backend, func(list []model.Endpoint, _ error) { got = append(got, formatEndpoints(list)) })
		synctest.Wait()

		slice := put(t, c, endpointSlice("a", "web", "IPv4", `{port: 1}`, `{addresses: [10.0.0.1]}`))
		source.handleEvent(nil, slice)
		synctest.Wait()
		source.handleEvent(nil, put(t, c, endpointSlice("b", "other", "IPv4", `{port: 1}`, `{addresses: [10.0.0.2]}`)))
		synctest.Wait()
		moved := put(t, c, endpointSlice("a", "other", "IPv4", `{port: 1}`, `{addresses: [10.0.0.1]}`))
		moved.SetResourceVersion("2")
		source.handleEvent(slice, moved)
		synctest.Wait()
		cancel()
		synctest.Wait()

		if want := []string{"[]", "[10.0.0.1:1]", "[]"}; !slices.Equal(got, want) {
			t.Errorf("updates = %q, want %q", got, want)
		}
		if len(source.endpoints.watches) != 0 {
			t.Errorf("watches after the end = %v, want none", source.endpoints.watches)
		}
	})
}
