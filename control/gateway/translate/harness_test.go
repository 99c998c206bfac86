package translate

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/utils/ptr"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
	"sigs.k8s.io/yaml"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node"
	"github.com/pyserve/pyserve/node/nodetest/certtest"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

var epoch = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

// fatalT is the common part of testing.T and rapid.T.
type fatalT interface {
	Helper()
	Fatalf(format string, args ...any)
}

// decodeObjects reads YAML documents. They are created in order, in the namespace "app" unless they name another. The
// class "pyserve" always exists. $CERT, $KEY and $CA in Secrets and ConfigMaps stand for PEM data.
func decodeObjects(t testing.TB, text string) *Objects {
	t.Helper()
	ca := certtest.New(t)
	pair := ca.Issue(t, "example.com")
	pem := strings.NewReplacer("$CERT", string(pair.ChainPEM), "$KEY", string(pair.KeyPEM), "$CA", string(ca.PEM))
	o := &Objects{GatewayClasses: []*gatewayv1.GatewayClass{{
		ObjectMeta: metav1.ObjectMeta{Name: "pyserve"}, Spec: gatewayv1.GatewayClassSpec{ControllerName: ControllerName},
	}}}
	for i, document := range strings.Split(text, "\n---\n") {
		var header metav1.TypeMeta
		if err := yaml.Unmarshal([]byte(document), &header); err != nil {
			t.Fatalf("%v in\n%s", err, document)
		}
		object := map[string]func() Object{
			"GatewayClass":     func() Object { return addNew(&o.GatewayClasses) },
			"Gateway":          func() Object { return addNew(&o.Gateways) },
			"ListenerSet":      func() Object { return addNew(&o.ListenerSets) },
			"HTTPRoute":        func() Object { return addNew(&o.HTTPRoutes) },
			"GRPCRoute":        func() Object { return addNew(&o.GRPCRoutes) },
			"TLSRoute":         func() Object { return addNew(&o.TLSRoutes) },
			"TCPRoute":         func() Object { return addNew(&o.TCPRoutes) },
			"ReferenceGrant":   func() Object { return addNew(&o.ReferenceGrants) },
			"BackendTLSPolicy": func() Object { return addNew(&o.BackendTLSPolicies) },
			"Namespace":        func() Object { return addNew(&o.Namespaces) },
			"Service":          func() Object { return addNew(&o.Services) },
			"Secret":           func() Object { return addNew(&o.Secrets) },
			"ConfigMap":        func() Object { return addNew(&o.ConfigMaps) },
		}[header.Kind]()
		if err := yaml.UnmarshalStrict([]byte(document), object); err != nil {
			t.Fatalf("%v in\n%s", err, document)
		}
		object.SetCreationTimestamp(metav1.NewTime(epoch.Add(time.Duration(i) * time.Second)))
		if object.GetNamespace() == "" && header.Kind != "Namespace" && header.Kind != "GatewayClass" {
			object.SetNamespace("app")
		}
	}
	for _, secret := range o.Secrets {
		secret.Data = map[string][]byte{}
		for key, value := range secret.StringData {
			secret.Data[key] = []byte(pem.Replace(value))
		}
	}
	for _, cm := range o.ConfigMaps {
		for key, value := range cm.Data {
			cm.Data[key] = pem.Replace(value)
		}
	}
	return o
}

func addNew[T any](list *[]*T) *T {
	*list = append(*list, new(T))
	return (*list)[len(*list)-1]
}

func newService(namespace, name string) *corev1.Service {
	return &corev1.Service{
		ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: name},
		Spec:       corev1.ServiceSpec{Ports: []corev1.ServicePort{{Name: "http", Port: 80}}},
	}
}

func serving(*Gateway) State {
	return State{Serving: true, Addresses: []gatewayv1.GatewayStatusAddress{{Type: ptr.To(gatewayv1.IPAddressType), Value: "192.0.2.1"}}}
}

// testNode is a real node that serves translated configs on loopback ports.
type testNode struct {
	*node.Node
	revision uint64
}

// newTestNode starts a node whose additional listeners use the given address.
func newTestNode(t *testing.T, address string) *testNode {
	n, err := node.New(node.Options{Listen: "127.0.0.1:0", OwnPort: func(string) string { return address }})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithCancel(context.Background())
		cancel() // skips shutdown_delay
		n.Stop(ctx)
	})
	return &testNode{Node: n}
}

// encode returns the Gateway's bundle, after checking that its config is equivalent.
func encode(t fatalT, g *Gateway) *bundle.Bundle {
	t.Helper()
	text := g.Config()
	parsed, problems := parseWith(string(text), fileIn(g.Files()))
	if parsed == nil || g.Err != nil {
		t.Fatalf("invalid config: %v, %.3000v\n%.9000s", g.Err, problems, text)
	}
	if diff := cmp.Diff(regexesByHost(parsed), regexesByHost(g.Resources)); diff != "" {
		t.Fatalf("the order of regexes differs (-config +resources):\n%s\n%.9000s", diff, text)
	}
	for name, route := range parsed.Routes {
		route.Order = g.Resources.Routes[name].GetOrder()
	}
	if !maps.Equal(parsed.Secrets, g.Resources.Secrets) {
		t.Fatalf("secrets = %v, want %v\n%.9000s", g.Resources.Secrets, parsed.Secrets, text)
	}

	want, wantErr := bundle.Encode(parsed)
	got, gotErr := bundle.Encode(g.Resources)
	if err := errors.Join(wantErr, gotErr); err != nil {
		t.Fatalf("%v\n%.9000s", err, text)
	}
	if got.Digest() != want.Digest() {
		t.Fatalf("the resources differ from the config by %.3000q\n%.9000s", bundle.Between(want, got), text)
	}
	return got
}

// regexesByHost returns the names of the regex routes of each listener and host, in order.
func regexesByHost(r *model.Resources) map[string][]string {
	names := slices.Sorted(maps.Keys(r.Routes))
	slices.SortStableFunc(names, func(a, b string) int { return int(r.Routes[a].Order) - int(r.Routes[b].Order) })
	all := map[string][]string{}
	for _, name := range names {
		if route := r.Routes[name]; route.Order > 0 {
			for _, listener := range route.Listeners {
				for _, host := range model.HostsOf(route) {
					all[listener+" "+host] = append(all[listener+" "+host], name)
				}
			}
		}
	}
	return all
}

func (n *testNode) serve(t fatalT, g *Gateway) {
	t.Helper()
	n.revision++
	generation, err := n.Prepare(&fleetv1.Release{Revision: n.revision}, encode(t, g))
	if err != nil {
		t.Fatalf("the node rejects the config: %v\n%.9000s", err, g.Config())
	}
	n.Apply(generation)
}

var location = regexp.MustCompile(`https?://\S+`)

// explain describes how the node routes "METHOD URL [NAME:VALUE]...".
func (n *testNode) explain(t fatalT, request string) string {
	t.Helper()
	words := strings.Fields(request)
	u, err := url.Parse(words[1])
	if err != nil {
		t.Fatalf("%v", err)
	}
	port, _ := strconv.Atoi(u.Port())
	if port == 0 {
		port = int(defaultPorts[u.Scheme])
	}
	head := append([]string{words[0] + " " + u.RequestURI() + " HTTP/1.1", "Host: " + u.Host}, words[2:]...)
	result := n.Explain(&fleetv1.NodeCommand{
		Head: []byte(strings.Join(head, "\r\n") + "\r\n\r\n"), Tls: u.Scheme == "https", Tcp: u.Scheme == "tls", Port: uint32(port),
	})
	if f := result.GetForward(); f != nil {
		return fmt.Sprintf("%s forwards %s%s", result.GetRoute(), f.GetHost(), f.GetPath())
	}
	if u.Scheme == "tls" {
		return result.GetRoute()
	}
	return strings.TrimSpace(fmt.Sprintf("%s responds %d %s", result.GetRoute(), result.GetStatus(), location.FindString(result.GetReason())))
}
