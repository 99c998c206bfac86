package translate

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/utils/ptr"
	"pgregory.net/rapid"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
)

// sharedGateway has the routes of the namespace "app", and the objects that the namespace "tenant" references.
const sharedGateway = `
kind: Gateway
metadata: {name: edge}
spec:
  gatewayClassName: pyserve
  allowedListeners: {namespaces: {from: All}}
  tls: {frontend: {default: {validation: {caCertificateRefs: [{group: "", kind: ConfigMap, name: ca}]}}}}
  listeners:
    - {name: own, protocol: HTTP, port: 80, hostname: app.example.com}
    - {name: http, protocol: HTTP, port: 80, allowedRoutes: {namespaces: {from: All}}}
    - {name: https, protocol: HTTPS, port: 443, allowedRoutes: {namespaces: {from: All}}, tls: {certificateRefs: [{name: cert}]}}
    - {name: tls, protocol: TLS, port: 8443, allowedRoutes: {namespaces: {from: All}}, tls: {mode: Passthrough}}
    - {name: tcp, protocol: TCP, port: 5432, allowedRoutes: {namespaces: {from: All}}}
---
{kind: Secret, metadata: {name: cert}, stringData: {tls.crt: $CERT, tls.key: $KEY}}
---
{kind: ConfigMap, metadata: {name: ca}, data: {ca.crt: $CA}}
---
{kind: ConfigMap, metadata: {name: private}, data: {ip: "{allow: [0.0.0.0/0]}"}}
---
{kind: Service, metadata: {name: web}, spec: {ports: [{port: 80}]}}
---
kind: HTTPRoute
metadata: {name: own}
spec:
  parentRefs: [{name: edge, sectionName: own}]
  rules: [{matches: [{path: {value: /a}}], backendRefs: [{name: web, port: 80}]}]
---
kind: HTTPRoute
metadata: {name: shared}
spec:
  parentRefs: [{name: edge, sectionName: http}, {name: edge, sectionName: https}]
  hostnames: [shared.test]
  rules:
    - matches:
        - {path: {type: Exact, value: /a}, method: GET, headers: [{name: A, value: "1"}, {name: B, value: "1"}, {name: C, value: "1"}]}
        - {path: {type: RegularExpression, value: /a/.+}}
        - {path: {value: /}}
      filters: [{type: ExtensionRef, extensionRef: {group: "", kind: ConfigMap, name: private}}]
      backendRefs: [{name: web, port: 80}]
---
{kind: TLSRoute, metadata: {name: tls}, spec: {parentRefs: [{name: edge}], hostnames: [shared.test], rules: [{backendRefs: [{name: web, port: 80}]}]}}
---
{kind: TCPRoute, metadata: {name: tcp}, spec: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}]}]}}
---
{kind: Secret, metadata: {name: good, namespace: tenant}, stringData: {tls.crt: $CERT, tls.key: $KEY, ca.crt: $CA}}
---
{kind: Secret, metadata: {name: bad, namespace: tenant}, stringData: {tls.crt: $CA, tls.key: $KEY, ca.crt: $KEY}}
---
{kind: ConfigMap, metadata: {name: good, namespace: tenant}, data: {ip: "{allow: [10.0.0.0/8]}", sticky: "true"}}
---
{kind: ConfigMap, metadata: {name: bad, namespace: tenant}, data: {auth: "{basic: {users_file: /etc/passwd}}"}}
---
{kind: Service, metadata: {name: good, namespace: tenant}, spec: {ports: [{name: a, port: 80}, {name: "0", port: 81}, {name: "true", port: 82}]}}
---
{kind: Service, metadata: {name: web, namespace: tenant}, spec: {ports: [{port: 80, appProtocol: kubernetes.io/h2c}]}}`

var appRequests = []string{
	"GET http://app.example.com/a/b", "GET http://app.example.com/b", "GET http://shared.test/a A:1 B:1 C:1",
	"GET https://shared.test/a A:1 B:1 C:1", "GET tls://shared.test:8443", "GET tls://any.test:5432",
}

// TestObjectsAreIsolated adds arbitrary objects of one namespace to a shared Gateway. A node must accept the config,
// and the routing and statuses of the other namespace must not change.
func TestObjectsAreIsolated(t *testing.T) {
	base, n := decodeObjects(t, sharedGateway), newTestNode(t, "127.0.0.1:0")
	var reused Translator
	observe := func(t fatalT, r *Result) (outcome []any) {
		n.serve(t, r.Gateways[0])
		for _, request := range appRequests {
			outcome = append(outcome, n.explain(t, request))
		}
		for _, o := range r.StatusUpdates(serving, epoch) {
			if route, ok := o.(*gatewayv1.HTTPRoute); ok && o.GetNamespace() == "app" && o.GetName() == "shared" {
				removeWarnings(t, route)
			}
			if _, isGateway := o.(*gatewayv1.Gateway); o.GetNamespace() == "app" && !isGateway {
				outcome = append(outcome, o)
			}
		}
		return outcome
	}
	want := observe(t, reused.Translate(base))
	rapid.Check(t, func(t *rapid.T) {
		objects := generator{t}.addObjects(*base)
		result := reused.Translate(&objects)
		if diff := cmp.Diff(want, observe(t, result)); diff != "" {
			t.Fatalf("the namespace app changed (-want +got):\n%s\n%s", diff, result.Gateways[0].Config())
		}
		for line := range bytes.Lines(result.Gateways[0].Config()) {
			if bytes.Contains(line, []byte(`{name: "tenant`)) && bytes.Contains(line, []byte("kubernetes: app/")) {
				t.Fatalf("a route uses a Service without a grant: %s", line)
			}
		}
		shuffle := rand.New(rand.NewPCG(rapid.Uint64().Draw(t, "order"), 0))
		objects.HTTPRoutes, objects.ListenerSets = shuffled(shuffle, objects.HTTPRoutes), shuffled(shuffle, objects.ListenerSets)
		objects.BackendTLSPolicies = shuffled(shuffle, objects.BackendTLSPolicies)
		if diff := cmp.Diff(describe(result), describe(new(Translator).Translate(&objects))); diff != "" {
			t.Fatalf("the result depends on the cache or on the order of objects:\n%s", diff)
		}
	})
}

// removeWarnings clears the messages of a route on a shared host. There, another namespace's prefix
// can take the requests of a regex, and the status warns of it without naming that namespace.
func removeWarnings(t fatalT, route *gatewayv1.HTTPRoute) {
	for _, parent := range route.Status.Parents {
		for i, c := range parent.Conditions {
			if strings.Contains(c.Message, "tenant") {
				t.Fatalf("the status names another namespace: %s", c.Message)
			}
			parent.Conditions[i].Message = ""
		}
	}
}

func shuffled[T any](r *rand.Rand, items []T) []T {
	items = slices.Clone(items)
	r.Shuffle(len(items), func(i, j int) { items[i], items[j] = items[j], items[i] })
	return items
}

// generator draws objects that the CRDs admit, and some that only their CEL rules reject.
type generator struct{ *rapid.T }

func pick[T any](g generator, values ...T) T { return rapid.SampledFrom(values).Draw(g.T, "") }

func listOf[T any](g generator, limit int, draw func() T) []T {
	items := make([]T, rapid.IntRange(0, limit).Draw(g.T, ""))
	for i := range items {
		items[i] = draw()
	}
	return items
}

func maybe[T any](g generator, values ...T) *T {
	if rapid.Bool().Draw(g.T, "") {
		return ptr.To(pick(g, values...))
	}
	return nil
}

func (g generator) text() string {
	if rapid.IntRange(0, 4).Draw(g.T, "") == 4 {
		return rapid.StringN(1, 12, -1).Draw(g.T, "")
	}
	return pick(g, "1", "true", "null", "*", "^a", ".*", "(", "a{1000}", "{host}", "$uri", "${HOME}", "{{", `"}]`, "a\nb", " a", "&a", "\u2028",
		"{file: x}", "<token>", "“a”", strings.Repeat("x", 4096))
}

func (g generator) path() string {
	return pick(g, "/", "/a", "/a/", "/a/b", "/a/*", "/%61", "/a/%2e%2e", "/%00", "/%ff", "/a;b", "/;", "/:id", "/$1", "/(a|b)", "/a=b&c", "/...",
		"/"+strings.Repeat("a", 1023))
}

func (g generator) header() string {
	return pick(g, "A", "a", "X-A", "Host", "Connection", "Content-Length", "X-Forwarded-For", "null", "1", "*", "Authorization", "literal", "regex",
		"file", strings.Repeat("h", 256))
}

func (g generator) hostname() gatewayv1.Hostname {
	return pick(g, "a.example.com", "*.example.com", "*.com", "app.example.com", "true", "0x1f", "1.2.3.4", "*.1", "localhost",
		gatewayv1.Hostname(strings.Repeat("a", 64)))
}

func (g generator) hostnames() []gatewayv1.Hostname {
	return listOf(g, 2, func() gatewayv1.Hostname { return pick(g, "shared.test", "*.test", g.hostname()) })
}

func (g generator) meta(index int) metav1.ObjectMeta {
	return metav1.ObjectMeta{
		Namespace: "tenant", Name: pick(g, "r", strings.Repeat("r", 252)) + string(rune('a'+index)),
		CreationTimestamp: metav1.NewTime(epoch.Add(time.Hour * pick[time.Duration](g, 1, 2))),
	}
}

func (g generator) reference() gatewayv1.ObjectName {
	return pick[gatewayv1.ObjectName](g, "good", "good", "web", "bad", "missing")
}

func (g generator) backend() gatewayv1.BackendRef {
	return gatewayv1.BackendRef{Weight: maybe[int32](g, 0, 1, 1000000), BackendObjectReference: gatewayv1.BackendObjectReference{
		Name: g.reference(), Port: ptr.To(pick[int32](g, 80, 80, 81, 82)), Namespace: maybe[gatewayv1.Namespace](g, "tenant", "app"),
	}}
}

func (g generator) duration() *gatewayv1.Duration {
	return maybe[gatewayv1.Duration](g, "0s", "1ms", "1h30m", "99999h99999h")
}

func (g generator) pathModifier() *gatewayv1.HTTPPathModifier {
	value := pick(g, g.path(), "/"+g.text(), g.text(), "")
	return maybe(g, gatewayv1.HTTPPathModifier{ReplaceFullPath: &value}, gatewayv1.HTTPPathModifier{ReplacePrefixMatch: &value})
}

func (g generator) headerFilter() *gatewayv1.HTTPHeaderFilter {
	header := func() gatewayv1.HTTPHeader {
		return gatewayv1.HTTPHeader{Name: gatewayv1.HTTPHeaderName(g.header()), Value: g.text()}
	}
	return &gatewayv1.HTTPHeaderFilter{Set: listOf(g, 2, header), Add: listOf(g, 1, header), Remove: listOf(g, 1, g.text)}
}

func (g generator) filter() (f gatewayv1.HTTPRouteFilter) {
	host := func() *gatewayv1.PreciseHostname { return maybe[gatewayv1.PreciseHostname](g, "b.example", "1.2") }
	switch f.Type = pick[gatewayv1.HTTPRouteFilterType](g, "ExtensionRef", "RequestHeaderModifier", "ResponseHeaderModifier", "URLRewrite",
		"RequestRedirect", "RequestMirror", "CORS", "ExternalAuth"); f.Type {
	case "ExtensionRef":
		f.ExtensionRef = &gatewayv1.LocalObjectReference{Kind: kindConfigMap, Name: g.reference()}
	case "RequestHeaderModifier":
		f.RequestHeaderModifier = g.headerFilter()
	case "ResponseHeaderModifier":
		f.ResponseHeaderModifier = g.headerFilter()
	case "URLRewrite":
		f.URLRewrite = &gatewayv1.HTTPURLRewriteFilter{Hostname: host(), Path: g.pathModifier()}
	case "RequestRedirect":
		f.RequestRedirect = &gatewayv1.HTTPRequestRedirectFilter{
			Scheme: maybe(g, "http", "https"), Hostname: host(), Path: g.pathModifier(), Port: maybe[int32](g, 80, 443), StatusCode: maybe(g, 301, 308),
		}
	case "RequestMirror":
		f.RequestMirror = &gatewayv1.HTTPRequestMirrorFilter{
			BackendRef: g.backend().BackendObjectReference,
			Fraction:   maybe(g, gatewayv1.Fraction{}, gatewayv1.Fraction{Numerator: 1, Denominator: ptr.To[int32](1<<31 - 1)}),
		}
	case "CORS":
		f.CORS = &gatewayv1.HTTPCORSFilter{
			AllowOrigins: listOf(g, 2, func() gatewayv1.CORSOrigin {
				return pick[gatewayv1.CORSOrigin](g, "*", "https://*", "http://*.A.example:80", "https://-:99999")
			}),
			AllowHeaders:     listOf(g, 1, func() gatewayv1.HTTPHeaderName { return gatewayv1.HTTPHeaderName(g.header()) }),
			AllowCredentials: maybe(g, true), MaxAge: pick[int32](g, 1, 1<<31-1),
		}
	}
	return f
}

func (g generator) match() gatewayv1.HTTPRouteMatch {
	path := &gatewayv1.HTTPPathMatch{Type: maybe[gatewayv1.PathMatchType](g, "Exact", "RegularExpression"), Value: ptr.To(g.path())}
	if ptr.Deref(path.Type, "") == "RegularExpression" {
		path.Value = ptr.To(pick(g, ".*", "/a/.+", "/a/.*", "/a", g.text()))
	}
	return gatewayv1.HTTPRouteMatch{
		Path: path, Method: maybe[gatewayv1.HTTPMethod](g, "GET", "CONNECT"),
		Headers: listOf(g, 2, func() gatewayv1.HTTPHeaderMatch {
			return gatewayv1.HTTPHeaderMatch{
				Type: maybe[gatewayv1.HeaderMatchType](g, "RegularExpression"), Name: gatewayv1.HTTPHeaderName(g.header()), Value: g.text(),
			}
		}),
		QueryParams: listOf(g, 1, func() gatewayv1.HTTPQueryParamMatch {
			return gatewayv1.HTTPQueryParamMatch{Name: gatewayv1.HTTPHeaderName(g.header()), Value: g.text()}
		}),
	}
}

func (g generator) rule() gatewayv1.HTTPRouteRule {
	return gatewayv1.HTTPRouteRule{
		Name: maybe[gatewayv1.SectionName](g, "0", "1"), Matches: listOf(g, 2, g.match), Filters: listOf(g, 2, g.filter),
		BackendRefs: listOf(g, 2, func() gatewayv1.HTTPBackendRef {
			return gatewayv1.HTTPBackendRef{BackendRef: g.backend(), Filters: listOf(g, pick(g, 0, 0, 1), g.filter)}
		}),
		Timeouts:           maybe(g, gatewayv1.HTTPRouteTimeouts{Request: g.duration(), BackendRequest: g.duration()}),
		Retry:              maybe(g, gatewayv1.HTTPRouteRetry{Attempts: maybe(g, 1, 1<<40), Backoff: g.duration()}),
		SessionPersistence: pick(g, nil, nil, nil, &gatewayv1.SessionPersistence{SessionName: maybe(g, g.text())}),
	}
}

func (g generator) listener(index int) gatewayv1.ListenerEntry {
	return gatewayv1.ListenerEntry{
		Name: gatewayv1.SectionName(rune('a' + index)), Hostname: maybe(g, g.hostname()), Port: pick[int32](g, 443, 80, 8443, 9000, 5432, mainPort),
		Protocol: pick[gatewayv1.ProtocolType](g, "HTTPS", "TLS", "HTTP", "TCP"),
		TLS: &gatewayv1.ListenerTLSConfig{
			Mode: maybe(g, gatewayv1.TLSModePassthrough), CertificateRefs: listOf(g, 2, func() gatewayv1.SecretObjectReference {
				return gatewayv1.SecretObjectReference{Name: g.reference()}
			}),
		},
	}
}

// addObjects returns o with objects of the namespace "tenant".
func (g generator) addObjects(o Objects) Objects {
	app := ptr.To[gatewayv1.Namespace]("app")
	refs := gatewayv1.CommonRouteSpec{ParentRefs: []gatewayv1.ParentReference{{Namespace: app, Name: "edge"}}}
	for i := range rapid.IntRange(0, 2).Draw(g.T, "ListenerSets") {
		set := &gatewayv1.ListenerSet{ObjectMeta: g.meta(i)}
		set.Spec.ParentRef = gatewayv1.ParentGatewayReference{Namespace: app, Name: "edge"}
		for j := range pick(g, 1, 3) {
			l := g.listener(j)
			if l.Protocol == gatewayv1.TCPProtocolType {
				l.Hostname = nil
			}
			set.Spec.Listeners = append(set.Spec.Listeners, l)
		}
		o.ListenerSets = append(o.ListenerSets, set)
		refs.ParentRefs = append(refs.ParentRefs, gatewayv1.ParentReference{Kind: ptr.To[gatewayv1.Kind]("ListenerSet"), Name: gatewayv1.ObjectName(set.Name)})
	}
	o.HTTPRoutes, o.TLSRoutes, o.TCPRoutes = slices.Clip(o.HTTPRoutes), slices.Clip(o.TLSRoutes), slices.Clip(o.TCPRoutes)
	for i := range rapid.IntRange(1, 3).Draw(g.T, "routes") {
		o.HTTPRoutes = append(o.HTTPRoutes, &gatewayv1.HTTPRoute{ObjectMeta: g.meta(i), Spec: gatewayv1.HTTPRouteSpec{
			CommonRouteSpec: refs, Hostnames: g.hostnames(), Rules: append(listOf(g, 2, g.rule), g.rule()),
		}})
		backends := append(listOf(g, 2, g.backend), g.backend())
		switch pick(g, kindGRPCRoute, kindTLSRoute, kindTLSRoute, kindTCPRoute, kindBackendTLSPolicy) {
		case kindGRPCRoute:
			method := &gatewayv1.GRPCMethodMatch{
				Type: maybe(g, gatewayv1.GRPCMethodMatchRegularExpression), Service: maybe(g, "a", g.text()), Method: maybe(g, "b", g.text()),
			}
			o.GRPCRoutes = append(o.GRPCRoutes, &gatewayv1.GRPCRoute{ObjectMeta: g.meta(i), Spec: gatewayv1.GRPCRouteSpec{
				CommonRouteSpec: refs, Hostnames: g.hostnames(), Rules: []gatewayv1.GRPCRouteRule{{
					Matches: []gatewayv1.GRPCRouteMatch{{Method: method}}, BackendRefs: []gatewayv1.GRPCBackendRef{{BackendRef: backends[0]}},
				}},
			}})
		case kindTLSRoute:
			o.TLSRoutes = append(o.TLSRoutes, &gatewayv1.TLSRoute{ObjectMeta: g.meta(i), Spec: gatewayv1.TLSRouteSpec{
				CommonRouteSpec: refs, Hostnames: g.hostnames(), Rules: []gatewayv1.TLSRouteRule{{BackendRefs: backends}},
			}})
		case kindTCPRoute:
			o.TCPRoutes = append(o.TCPRoutes, &gatewayv1.TCPRoute{ObjectMeta: g.meta(i), Spec: gatewayv1.TCPRouteSpec{
				CommonRouteSpec: refs, Rules: []gatewayv1.TCPRouteRule{{BackendRefs: backends}},
			}})
		default:
			policy := &gatewayv1.BackendTLSPolicy{ObjectMeta: g.meta(i)}
			policy.Spec.TargetRefs = []gatewayv1.LocalPolicyTargetReferenceWithSectionName{{
				LocalPolicyTargetReference: gatewayv1.LocalPolicyTargetReference{Kind: kindService, Name: g.reference()},
			}}
			policy.Spec.Validation = gatewayv1.BackendTLSPolicyValidation{
				Hostname:          pick[gatewayv1.PreciseHostname](g, "a.example", "1.2"),
				CACertificateRefs: []gatewayv1.LocalObjectReference{{Kind: kindSecret, Name: g.reference()}},
				SubjectAltNames: listOf(g, 1, func() gatewayv1.SubjectAltName {
					return gatewayv1.SubjectAltName{URI: gatewayv1.AbsoluteURI("a://" + g.text())}
				}),
			}
			o.BackendTLSPolicies = append(o.BackendTLSPolicies, policy)
		}
	}
	o.Secrets = append(slices.Clip(o.Secrets), &corev1.Secret{
		ObjectMeta: metav1.ObjectMeta{Namespace: "tenant", Name: "web"},
		Data:       map[string][]byte{"tls.crt": []byte(g.text()), "tls.key": []byte(g.text()), "ca.crt": []byte(g.text())},
	})
	return o
}
