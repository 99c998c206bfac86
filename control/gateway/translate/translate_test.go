package translate

import (
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/utils/ptr"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/node/nodetest/porttest"
)

const openGateway = `
kind: Gateway
metadata: {name: edge}
spec:
  gatewayClassName: pyserve
  listeners: [{name: http, protocol: HTTP, port: 80, allowedRoutes: {namespaces: {from: All}}}]`

// addNumberedRoute adds a route that is newer than the others, with its own hostname and Service.
func addNumberedRoute(o *Objects, namespace string) *gatewayv1.HTTPRoute {
	n := len(o.HTTPRoutes)
	name := fmt.Sprint("route-", n)
	r := &gatewayv1.HTTPRoute{ObjectMeta: metav1.ObjectMeta{
		Namespace: namespace, Name: name, CreationTimestamp: metav1.NewTime(epoch.Add(time.Duration(n) * time.Second)),
	}}
	r.Spec.ParentRefs = []gatewayv1.ParentReference{{Namespace: ptr.To[gatewayv1.Namespace]("app"), Name: "edge"}}
	r.Spec.Hostnames = []gatewayv1.Hostname{gatewayv1.Hostname(name + ".example.com")}
	r.Spec.Rules = []gatewayv1.HTTPRouteRule{{BackendRefs: make([]gatewayv1.HTTPBackendRef, 1)}}
	r.Spec.Rules[0].BackendRefs[0].BackendObjectReference = gatewayv1.BackendObjectReference{Name: gatewayv1.ObjectName(name), Port: ptr.To[int32](80)}
	o.HTTPRoutes, o.Services = append(o.HTTPRoutes, r), append(o.Services, newService(namespace, name))
	return r
}

func headerMatch(value string) gatewayv1.HTTPRouteMatch {
	return gatewayv1.HTTPRouteMatch{Headers: []gatewayv1.HTTPHeaderMatch{{Name: "X-A", Value: value}}}
}

func acceptedReason(r *Result, route *gatewayv1.HTTPRoute) string {
	return meta.FindStatusCondition(routeStatus(r.StatusUpdate(route, serving, epoch)).Parents[0].Conditions, accepted).Reason
}

func TestStatusIsWrittenOnlyIfItDiffers(t *testing.T) {
	o := decodeObjects(t, sharedGateway)
	r := new(Translator).Translate(o)
	for _, update := range r.StatusUpdates(serving, epoch) {
		if again := r.StatusUpdate(update, serving, epoch.Add(time.Hour)); again != nil {
			t.Errorf("%s is updated twice", keyOf(update))
		}
	}
	if len(o.HTTPRoutes[0].Status.Parents) > 0 || len(o.Gateways[0].Status.Conditions) > 0 {
		t.Error("the snapshot was modified")
	}
	newer := o.HTTPRoutes[0].DeepCopy()
	if newer.Generation++; r.StatusUpdate(newer, serving, epoch) != nil {
		t.Error("a generation that was not translated got a status")
	}
}

func TestProgrammedFollowsTheNodes(t *testing.T) {
	o := decodeObjects(t, openGateway)
	r := new(Translator).Translate(o)
	before, later := r.StatusUpdate(o.Gateways[0], serving, epoch), epoch.Add(time.Hour)
	for want, state := range map[string]State{
		"Pending":            {Addresses: serving(nil).Addresses},
		"AddressNotAssigned": {Serving: true},
		"NoResources":        {Serving: true, Reason: gatewayv1.GatewayReasonNoResources},
	} {
		conditions := r.StatusUpdate(before, func(*Gateway) State { return state }, later).(*gatewayv1.Gateway).Status.Conditions
		if c := meta.FindStatusCondition(conditions, programmed); c.Status != metav1.ConditionFalse || c.Reason != want || !c.LastTransitionTime.Time.Equal(later) {
			t.Errorf("got %v, want False with the reason %s since %v", c, want, later)
		}
		if c := meta.FindStatusCondition(conditions, accepted); !c.LastTransitionTime.Time.Equal(epoch) {
			t.Errorf("Accepted changed at %v, want %v", c.LastTransitionTime, epoch)
		}
	}
}

func TestInvalidParametersKeepTheRoutes(t *testing.T) {
	o := decodeObjects(t, openGateway)
	addNumberedRoute(o, "app")
	want := new(Translator).Translate(o).Gateways[0]
	o.ParameterErrors = map[types.NamespacedName]string{{Name: "pyserve"}: "no ConfigMap"}
	r := new(Translator).Translate(o)
	if got := r.Gateways[0]; got.Accepted || got.Digest != want.Digest {
		t.Errorf("accepted: %t, want false; config:\n%s\nwant:\n%s", got.Accepted, got.Config(), want.Config())
	}
	if got, want := describe(r), "Accepted=False InvalidParameters: GatewayClass pyserve: no ConfigMap"; !strings.Contains(got, want) {
		t.Errorf("got\n%s\nwant %q", got, want)
	}
}

func TestCacheFollowsReferences(t *testing.T) {
	o := decodeObjects(t, sharedGateway)
	route := addNumberedRoute(o, "other")
	route.Spec.Rules[0].BackendRefs[0].Namespace, route.Spec.Rules[0].BackendRefs[0].Name = ptr.To[gatewayv1.Namespace]("app"), "web"
	renewed := decodeObjects(t, sharedGateway)
	var translator Translator
	for _, step := range []struct {
		name   string
		change func()
	}{
		{"a new grant", func() {
			o.ReferenceGrants = decodeObjects(t, `{kind: ReferenceGrant, spec: {to: [{group: "", kind: Service}],
				from: [{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: other}]}}`).ReferenceGrants
		}},
		{"a revoked grant", func() { o.ReferenceGrants = nil }},
		{"a renewed certificate", func() { o.Secrets = renewed.Secrets }},
		{"a new BackendTLSPolicy", func() {
			o.BackendTLSPolicies = decodeObjects(t, `{kind: BackendTLSPolicy, spec: {targetRefs: [{group: "", kind: Service, name: web}],
				validation: {hostname: web, caCertificateRefs: [{group: "", kind: ConfigMap, name: ca}]}}}`).BackendTLSPolicies
		}},
		{"a new CA", func() { o.ConfigMaps = renewed.ConfigMaps }},
		{"a deleted policy", func() {
			o.ConfigMaps = slices.DeleteFunc(o.ConfigMaps, func(c *corev1.ConfigMap) bool { return c.Name == "private" })
		}},
		{"a deleted Service", func() { o.Services = nil }},
	} {
		before := translator.Translate(o).Gateways[0]
		step.change()
		got, want := translator.Translate(o), new(Translator).Translate(o).Gateways[0]
		if digest := got.Gateways[0].Digest; digest != want.Digest || digest == before.Digest {
			t.Errorf("after %s: got\n%s\nwant\n%s\nwhich must differ from\n%s", step.name, got.Gateways[0].Config(), want.Config(), before.Config())
		}
	}

	var used []string
	o.Lookup = func(kind, namespace, name string) metav1.Object {
		used = append(used, kind+" "+namespace+"/"+name)
		return nil
	}
	translator.Translate(o)
	used = nil
	translator.Translate(o)
	slices.Sort(used)
	used = slices.Compact(used)
	want := []string{"ConfigMap app/ca", "ConfigMap app/private", "Secret app/cert", "Service app/web"}
	if !slices.Equal(used, want) {
		t.Errorf("a cached translation looks up %q, want %q", used, want)
	}
}

func TestCachesForgetDeletedObjects(t *testing.T) {
	var translator Translator
	translator.Translate(objectsWithWarnings(t))
	if len(translator.cache.entries) == 0 || len(translator.parts.entries) == 0 {
		t.Fatal("nothing was cached")
	}

	translator.Translate(&Objects{})
	if n := len(translator.cache.entries) + len(translator.parts.entries); n > 0 {
		t.Errorf("%d entries remain without any object", n)
	}
}

func TestUnchangedResourcesAreShared(t *testing.T) {
	o := decodeObjects(t, sharedGateway)
	addRegexRoute := func() *gatewayv1.HTTPRoute {
		r := addNumberedRoute(o, "app")
		path := &gatewayv1.HTTPPathMatch{Type: new(gatewayv1.PathMatchRegularExpression), Value: new("/a+")}
		r.Spec.Rules[0].Matches = []gatewayv1.HTTPRouteMatch{{Path: path}}
		return r
	}
	addRegexRoute()
	var translator Translator
	before := translator.Translate(o).Gateways[0].Resources

	addRegexRoute().CreationTimestamp = metav1.NewTime(epoch) // it precedes the other regexes
	g := translator.Translate(o).Gateways[0]
	encode(t, g)
	for name, route := range before.Routes {
		if g.Resources.Routes[name] != route {
			t.Errorf("route %s was parsed again", name)
		}
	}
	if !maps.Equal(g.Resources.Certificates, before.Certificates) {
		t.Error("the certificates were built again")
	}
}

func TestNewRouteChangesOnlyItsOwnResources(t *testing.T) {
	o := decodeObjects(t, openGateway)
	add := func(m gatewayv1.HTTPRouteMatch) {
		r := addNumberedRoute(o, fmt.Sprint("team-", 9-len(o.HTTPRoutes)))
		r.Spec.Hostnames, r.Spec.Rules[0].Matches = nil, []gatewayv1.HTTPRouteMatch{m}
	}
	add(gatewayv1.HTTPRouteMatch{})
	add(headerMatch("c"))
	for _, m := range []gatewayv1.HTTPRouteMatch{headerMatch("b"), headerMatch("a"), {Method: ptr.To(gatewayv1.HTTPMethodGet)}} {
		before := encode(t, new(Translator).Translate(o).Gateways[0])
		add(m)
		if delta := bundle.Between(before, encode(t, new(Translator).Translate(o).Gateways[0])); len(delta.Upserted) != 2 {
			t.Errorf("got the changes %q, want one route and one pool", delta.Upserted)
		}
	}
}

// A port's listener has a different name in the config for each protocol and TCPRoute, yet must keep its socket.
func TestPortChangesItsProtocol(t *testing.T) {
	address := fmt.Sprint("127.0.0.1:", porttest.Free(t))
	n := newTestNode(t, address)
	const passthrough = "{name: a, port: 1, protocol: TLS, hostname: a.example, tls: {mode: Passthrough}}"
	for _, step := range []struct{ listeners, route string }{
		{"{name: a, port: 1, protocol: TCP}", "unattached"},
		{"{name: b, port: 1, protocol: TCP}", "first"},
		{"{name: b, port: 1, protocol: TCP}", "second"},
		{passthrough, "unattached"},
		{passthrough + ", {name: b, port: 1, protocol: HTTPS, tls: {certificateRefs: [{name: cert}]}}", "unattached"},
		{"{name: a, port: 1, protocol: HTTP}", "unattached"},
	} {
		n.serve(t, new(Translator).Translate(decodeObjects(t, fmt.Sprintf(`
{kind: Gateway, metadata: {name: edge}, spec: {gatewayClassName: pyserve, listeners: [%s]}}
---
{kind: Secret, metadata: {name: cert}, stringData: {tls.crt: $CERT, tls.key: $KEY}}
---
{kind: TCPRoute, metadata: {name: %s}, spec: {parentRefs: [{name: edge, sectionName: b}], rules: [{}]}}`, step.listeners, step.route))).Gateways[0])
		conn, err := net.Dial("tcp", address)
		if err != nil {
			t.Fatalf("with the listeners %s: %v", step.listeners, err)
		}
		conn.Close()
	}
}

func TestLargestNamespaceLosesAtALimit(t *testing.T) {
	o := decodeObjects(t, openGateway)
	for range 8 { // each route has 135,000 regex instructions
		r := addNumberedRoute(o, "large")
		for i := range 15 {
			m := headerMatch(strings.Repeat("a{1000}", 9) + fmt.Sprint(i))
			m.Headers[0].Type = ptr.To(gatewayv1.HeaderMatchRegularExpression)
			r.Spec.Rules[0].Matches = append(r.Spec.Rules[0].Matches, m)
		}
	}
	o.HTTPRoutes[7].Namespace = "small"
	r := new(Translator).Translate(o)
	encode(t, r.Gateways[0])
	var got []string
	for _, route := range o.HTTPRoutes {
		got = append(got, acceptedReason(r, route))
	}
	want := slices.Concat(slices.Repeat([]string{accepted}, 3), slices.Repeat([]string{reasonLimitExceeded}, 4), []string{accepted})
	if !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestMatchesPerPathAreLimited(t *testing.T) {
	o := decodeObjects(t, openGateway)
	for i := range 9 {
		r := addNumberedRoute(o, "app")
		r.Spec.Hostnames = nil
		for j := range []int{125, 1}[i/8] {
			r.Spec.Rules[0].Matches = append(r.Spec.Rules[0].Matches, headerMatch(fmt.Sprint(i, j)))
		}
	}
	r := new(Translator).Translate(o)
	encode(t, r.Gateways[0])
	for i, want := range map[int]string{6: accepted, 7: reasonLimitExceeded, 8: accepted} {
		if got := acceptedReason(r, o.HTTPRoutes[i]); got != want {
			t.Errorf("route %d: got %s, want %s", i, got, want)
		}
	}
}

func TestMessagesContainNoSecrets(t *testing.T) {
	const secret = "hunter2hunter2"
	text := strings.NewReplacer("$KEY", secret, "$CERT", secret, "$CA", secret).Replace(sharedGateway)
	if got := describe(new(Translator).Translate(decodeObjects(t, text))); strings.Contains(got, secret) || !strings.Contains(got, "InvalidCertificateRef") {
		t.Errorf("want InvalidCertificateRef without the Secret's content:\n%s", got)
	}
}

// BenchmarkChangeOneRoute measures a translation and its status updates after one route has changed.
func BenchmarkChangeOneRoute(b *testing.B) {
	for _, routes := range []int{100, 5000} {
		b.Run(fmt.Sprint(routes), func(b *testing.B) {
			o := decodeObjects(b, openGateway)
			for i := range routes {
				addNumberedRoute(o, fmt.Sprint("team-", i%50))
			}
			var translator Translator
			r := translator.Translate(o)
			for i, route := range o.HTTPRoutes {
				o.HTTPRoutes[i] = r.StatusUpdate(route, serving, epoch).(*gatewayv1.HTTPRoute)
			}
			translator.Translate(o)
			b.Run("translate", func(b *testing.B) {
				for b.Loop() {
					o.HTTPRoutes[0] = o.HTTPRoutes[0].DeepCopy()
					r = translator.Translate(o)
				}
			})
			b.Run("statuses", func(b *testing.B) {
				for b.Loop() {
					r.StatusUpdates(serving, epoch)
				}
			})
		})
	}
}
