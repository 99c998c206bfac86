package ingress_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"testing"

	"go.uber.org/goleak"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
	"sigs.k8s.io/yaml"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/gateway/ingress"
	"github.com/pyserve/pyserve/control/gateway/translate"
	"github.com/pyserve/pyserve/node"
	"github.com/pyserve/pyserve/node/nodetest/certtest"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// cluster holds the chart's objects, and runs the node of its Gateway.
type cluster struct {
	t          *testing.T
	objects    translate.Objects
	classes    []*networkingv1.IngressClass
	ingresses  []*networkingv1.Ingress
	converter  ingress.Converter
	translator translate.Translator
	result     *translate.Result
	reports    []ingress.Report
	node       *node.Node
	resources  *model.Resources // that the node serves
	revision   uint64
	clock      int64

	servers map[string][]*httptest.Server // by Service, and port unless that is http
	client  *tls.Config                   // of requests; nil for no certificate, and the URL's host as SNI
}

func newCluster(t *testing.T) *cluster {
	c := &cluster{t: t, servers: map[string][]*httptest.Server{}}
	c.objects.Proxies = map[types.NamespacedName]translate.Proxies{}
	c.objects.GatewayClasses = append(c.objects.GatewayClasses,
		object[gatewayv1.GatewayClass](c, "/pyserve", `spec: {controllerName: pyserve.io/gateway}`))
	c.objects.Gateways = append(c.objects.Gateways, object[gatewayv1.Gateway](c, "system/ingress", `
spec:
  gatewayClassName: pyserve
  listeners:
    - {name: http, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}
    - {name: https, port: 443, protocol: HTTPS, allowedRoutes: {namespaces: {from: All}},
       tls: {mode: Terminate, options: {pyserve.io/ingress-certificates: "true"}}}`))
	c.classes = append(c.classes, object[networkingv1.IngressClass](c, "/pyserve", `
spec:
  controller: pyserve.io/gateway
  parameters: {apiGroup: gateway.networking.k8s.io, kind: Gateway, scope: Namespace, namespace: system, name: ingress}`))
	return c
}

// object decodes the object NAMESPACE/NAME, which is newer than all earlier objects.
func object[T any, P interface {
	*T
	metav1.Object
}](c *cluster, name, text string) P {
	c.t.Helper()
	o := P(new(T))
	if err := yaml.UnmarshalStrict([]byte(text), o); err != nil {
		c.t.Fatalf("%s: %v", name, err)
	}
	namespace, name, _ := strings.Cut(name, "/")
	c.clock++
	o.SetNamespace(namespace)
	o.SetName(name)
	o.SetUID(types.UID(strconv.FormatInt(c.clock, 10)))
	o.SetCreationTimestamp(metav1.Unix(c.clock, 0))
	return o
}

// ingress adds an Ingress of the class pyserve. annotations are pairs of names and values.
func (c *cluster) ingress(name, spec string, annotations ...string) *networkingv1.Ingress {
	c.t.Helper()
	in := object[networkingv1.Ingress](c, name, "spec: {ingressClassName: pyserve, "+spec+"}")
	for pair := range slices.Chunk(annotations, 2) {
		metav1.SetMetaDataAnnotation(&in.ObjectMeta, pair[0], pair[1])
	}
	c.ingresses = append(c.ingresses, in)
	return in
}

// services adds Services with the ports 80 (http) and 8080 (admin).
func (c *cluster) services(names ...string) {
	for _, name := range names {
		c.objects.Services = append(c.objects.Services, object[corev1.Service](c, name,
			`spec: {ports: [{name: http, port: 80, protocol: TCP}, {name: admin, port: 8080, protocol: TCP}]}`))
	}
}

func (c *cluster) secret(name string, pair certtest.Pair) {
	s := object[corev1.Secret](c, name, "type: kubernetes.io/tls")
	s.Data = map[string][]byte{"tls.crt": pair.ChainPEM, "tls.key": pair.KeyPEM}
	c.objects.Secrets = append(c.objects.Secrets, s)
}

// route adds an HTTPRoute to the Gateway.
func (c *cluster) route(name, text string) {
	c.t.Helper()
	r := object[gatewayv1.HTTPRoute](c, name, text)
	r.Spec.ParentRefs = []gatewayv1.ParentReference{{Namespace: new(gatewayv1.Namespace("system")), Name: "ingress"}}
	c.objects.HTTPRoutes = append(c.objects.HTTPRoutes, r)
}

// users adds a Secret with the user ann, whose password is "secret".
func (c *cluster) users(name, key string) {
	s := object[corev1.Secret](c, name, "{}")
	s.Data = map[string][]byte{
		key: []byte("ann:$2b$04$Rux53Sy1ocFfQ4ICMvCIgu1hEi.afp.07XUyq9Boxo5p9Mdo5p0Ti"),
	}
	c.objects.Secrets = append(c.objects.Secrets, s)
}

// policy adds a ConfigMap with route options, and returns the filters of a rule that uses it.
func (c *cluster) policy(name, options string) string {
	cm := object[corev1.ConfigMap](c, name, "data: {policy.yaml: "+strconv.Quote(options)+"}")
	c.objects.ConfigMaps = append(c.objects.ConfigMaps, cm)
	return "filters: [{type: ExtensionRef, extensionRef: {group: '', kind: ConfigMap, name: " + cm.Name + "}}]"
}

func backend(service string) string { return "{service: {name: " + service + ", port: {number: 80}}}" }

// rule returns a rule whose paths have the form "TYPE PATH SERVICE".
func rule(host string, paths ...string) string {
	items := make([]string, len(paths))
	for i, path := range paths {
		f := strings.Split(path, " ")
		items[i] = fmt.Sprintf("{pathType: %s, path: %q, backend: %s}", f[0], f[1], backend(f[2]))
	}
	return fmt.Sprintf("{host: %q, http: {paths: [%s]}}", host, strings.Join(items, ", "))
}

func rules(rules ...string) string { return "rules: [" + strings.Join(rules, ", ") + "]" }

func (c *cluster) lookup(kind, namespace, name string) metav1.Object {
	switch kind {
	case "Service":
		return find(c.objects.Services, namespace, name)
	case "Secret":
		return find(c.objects.Secrets, namespace, name)
	}
	return find(c.objects.ConfigMaps, namespace, name)
}

func find[T metav1.Object](objects []T, namespace, name string) metav1.Object {
	for _, o := range objects {
		if o.GetNamespace() == namespace && o.GetName() == name {
			return o
		}
	}
	return nil
}

func (c *cluster) translate() {
	c.reports = c.converter.Convert(&c.objects, c.classes, c.ingresses, c.lookup)
	c.result = c.translator.Translate(&c.objects)
}

// serve applies the current objects to the node. Each Service port gets a backend that responds with the Service's
// name, followed by the port's name unless that is http.
func (c *cluster) serve() {
	t := c.t
	t.Helper()
	c.translate()
	gateway := c.result.Gateways[0]
	resources := gateway.Resources
	expectEquivalentConfig(t, gateway)
	if c.node == nil {
		n, err := node.New(node.Options{Listen: "127.0.0.1:0", OwnPort: func(string) string { return "127.0.0.1:0" }})
		if err != nil {
			t.Fatal(err)
		}
		c.node = n
		t.Cleanup(func() {
			ctx, cancel := context.WithCancel(context.Background())
			cancel() // skips the shutdown delay
			n.Stop(ctx)
		})
	}
	c.resources = resources
	resources = c.connect(resources)
	encoded, err := bundle.Encode(resources)
	if err != nil {
		t.Fatal(err)
	}
	c.revision++
	generation, err := c.node.Prepare(&fleetv1.Release{Revision: c.revision}, encoded)
	if err != nil {
		t.Fatal(err)
	}
	c.node.Apply(generation)
}

// expect checks requests of the form "URL RESULT", with a result as in get. The default scheme is http.
func (c *cluster) expect(requests ...string) {
	c.t.Helper()
	for _, request := range requests {
		url, want, _ := strings.Cut(request, " ")
		if !strings.Contains(url, "://") {
			url = "http://" + url
		}
		if got, _ := c.get(url); got != want {
			c.t.Errorf("%s: got %s, want %s", url, got, want)
		}
	}
}

func (c *cluster) expectCertificate(host string, want certtest.Pair) {
	c.t.Helper()
	_, response := c.get("https://" + host)
	if got := response.TLS.PeerCertificates[0]; !slices.Equal(got.Raw, want.TLS.Certificate[0]) {
		c.t.Errorf("%s: got another certificate, for %v", host, got.DNSNames)
	}
}

// expectWarnings checks all warnings. Each has the form "INGRESS REASON PART OF THE MESSAGE".
func (c *cluster) expectWarnings(want ...string) {
	c.t.Helper()
	var got []string
	for _, r := range c.reports {
		for _, w := range r.Warnings(c.result) {
			got = append(got, fmt.Sprintf("%s/%s %s %s", r.Ingress.Namespace, r.Ingress.Name, w.Reason, w.Message))
		}
	}
	if !slices.EqualFunc(got, want, func(got, want string) bool {
		f := strings.SplitN(want, " ", 3)
		return strings.HasPrefix(got, f[0]+" "+f[1]+" ") && strings.Contains(got, f[2])
	}) {
		c.t.Errorf("got warnings\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

// expectEquivalentConfig checks that the config yields the Gateway's resources, apart from the
// numbering of regexes.
func expectEquivalentConfig(t *testing.T, g *translate.Gateway) {
	t.Helper()
	files := g.Files()
	read := func(name string) ([]byte, error) { return files[name], nil }
	parsed, problems := config.Parse(g.Config(), read, config.AllowEmpty)
	if parsed == nil || g.Err != nil {
		t.Fatalf("invalid config: %v, %v\n%s", g.Err, problems, g.Config())
	}
	for name, route := range parsed.Routes {
		route.Order = g.Resources.Routes[name].GetOrder()
	}

	want, wantErr := bundle.Encode(parsed)
	got, gotErr := bundle.Encode(g.Resources)
	if wantErr != nil || gotErr != nil {
		t.Fatal(wantErr, gotErr)
	}
	if got.Digest() != want.Digest() {
		t.Fatalf("the resources differ from the config by %.3000q\n%s", bundle.Between(want, got), g.Config())
	}
}
