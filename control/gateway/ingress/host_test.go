package ingress_test

import (
	"crypto/tls"
	"testing"

	"k8s.io/apimachinery/pkg/types"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"github.com/pyserve/pyserve/control/gateway/ingress"
	"github.com/pyserve/pyserve/node/nodetest/certtest"
)

func newNginxCluster(t *testing.T) *cluster {
	c := newCluster(t)
	c.converter.Config = ingress.Config{
		Compatibility: ingress.Nginx, Gateway: types.NamespacedName{Namespace: "system", Name: "ingress"},
	}
	return c
}

func withTLS(host, secret string) string {
	return "tls: [{hosts: ['" + host + "'], secretName: '" + secret + "'}], "
}

func TestRequestsStayWithTheirHost(t *testing.T) {
	c := newNginxCluster(t)
	c.services("bank/bank", "bank/own", "blog/blog", "blog/wildcard", "blog/hostless", "blog/route",
		"edge/default")
	c.ingress("bank/api", rules(rule("api.a.com", "Prefix /v1 bank"), "{host: bare.a.com}"))
	c.ingress("bank/shop", "defaultBackend: "+backend("own")+", "+rules(rule("shop.a.com",
		"Prefix /v1 bank")))
	c.ingress("blog/blog", "defaultBackend: "+backend("blog")+", "+
		rules(rule("*.a.com", "Prefix /w wildcard"), rule("", "Prefix /h hostless"),
			rule("api.a.com", "Prefix /blog blog")))
	c.route("blog/route", "spec: {hostnames: [bare.a.com], rules: [{backendRefs: [{name: route, "+
		"port: 80}]}]}")
	c.serve()
	c.expect("api.a.com/v1 bank", "api.a.com/blog blog", "api.a.com/v2 404", "api.a.com/w 404",
		"api.a.com/h 404",
		"shop.a.com/h own", "x.a.com/w wildcard", "x.a.com/h blog", "y.x.a.com/w 404",
		"y.x.a.com/h hostless",
		"b.com/ 404", "b.com/healthz ", "api.a.com/healthz 404", "bare.a.com/ route")
	c.expectWarnings()

	c.ingress("edge/all", "defaultBackend: "+backend("default"))
	c.serve()
	c.expect("b.com/ default", "b.com/h hostless", "b.com/healthz ", "api.a.com/v2 404")
}

func TestDefaultBackendService(t *testing.T) {
	c := newNginxCluster(t)
	c.converter.Config.DefaultBackendService = "edge/pages"
	c.services("ns/app", "edge/pages")
	c.ingress("ns/app", rules(rule("a.com", "Prefix /app app")), nginx+"backend-protocol", "HTTPS")
	c.serve()
	c.expect("a.com/other pages", "b.com/ pages")
}

func TestBackendPorts(t *testing.T) {
	c := newNginxCluster(t)
	c.services("ns/app")
	c.objects.Services[0].Spec.Ports[1].TargetPort.IntVal = 9090
	c.ingress("ns/app", `rules: [{host: a.com, http: {paths: [
		{path: /name, pathType: Prefix, backend: {service: {name: app, port: {name: admin}}}},
		{path: /target, pathType: Prefix, backend: {service: {name: app, port: {number: 9090}}}},
		{path: /port, pathType: Prefix, backend: {service: {name: app, port: {number: 81}}}},
		{path: /missing, pathType: Prefix, backend: {service: {name: late, port: {number: 80}}}}]}}]`)
	c.serve()
	c.expect("a.com/name app:admin", "a.com/target app:admin", "a.com/port 503", "a.com/missing 503")
	c.expectWarnings("ns/app Invalid no port 81", "ns/app NotFound Service late")

	c.services("ns/late")
	c.serve()
	c.expect("a.com/missing late")
}

func TestHTTPSRedirectAndHSTS(t *testing.T) {
	c, ca := newNginxCluster(t), certtest.New(t)
	c.services("ns/app", "ns/solver")
	c.users("ns/users", "auth")
	c.secret("ns/tls", ca.Issue(t, "a.com", "*.wild.com"))
	c.ingress("ns/app", withTLS("a.com", "tls")+rules(rule("a.com", "Prefix / app")),
		nginx+"auth-type", "basic", nginx+"auth-secret", "users")
	c.ingress("ns/api", rules(rule("a.com", "Prefix /api app"), rule("plain.com", "Prefix / app"),
		rule("x.wild.com", "Prefix / app")))
	c.ingress("ns/solver", rules(rule("a.com",
		"ImplementationSpecific /.well-known/acme-challenge/t solver")),
		nginx+"whitelist-source-range", "0.0.0.0/0,::/0")
	c.ingress("ns/wild", withTLS("*.wild.com", "tls")+rules(rule("*.wild.com", "Prefix / app")))
	c.ingress("ns/pending", withTLS("pending.com", "missing")+rules(rule("pending.com", "Prefix /x app")))
	c.serve()

	c.expect("a.com/api 308", "plain.com/ app", "x.wild.com/ 308", "y.wild.com/ 308",
		"pending.com/x 308", "pending.com/y 308",
		"a.com/.well-known/acme-challenge/t solver", "a.com/.well-known/acme-challenge/other 308",
		"https://a.com/.well-known/acme-challenge/other 401", "https://pending.com/x app")
	const hsts = "Strict-Transport-Security"
	c.expectHeaders(c.expectWith("a.com/log%20in?a=1", "308"), "Location",
		"https://a.com/log%20in?a=1", hsts, "")
	c.expectHeaders(c.expectWith("https://a.com/api", "app"), hsts, "max-age=31536000; includeSubDomains")
	c.expectHeaders(c.expectWith("https://a.com/", "401"), hsts, "max-age=31536000; includeSubDomains")
	c.expectHeaders(c.expectWith("plain.com/", "app"), hsts, "")
}

func TestChoiceOfCertificate(t *testing.T) {
	c, ca := newNginxCluster(t), certtest.New(t)
	first, second, unnamed := ca.Issue(t, "a.com"), ca.Issue(t, "a.com"), ca.Issue(t, "*.b.com")
	standard := ca.Issue(t, "default.com")
	c.services("ns/app")
	c.secret("ns/first", first)
	c.secret("ns/second", second)
	c.secret("ns/unnamed", unnamed)
	c.ingress("ns/none", rules(rule("a.com", "Prefix / app")))
	c.ingress("ns/first", withTLS("a.com", "first")+"rules: [{host: a.com}]")
	c.ingress("ns/second", withTLS("a.com", "second")+"rules: [{host: a.com}]")
	c.ingress("ns/unnamed", "tls: [{secretName: first}, {secretName: unnamed}], rules: [{host: x.b.com}]")
	c.ingress("ns/wrong", withTLS("c.com", "first")+"rules: [{host: c.com}]")
	c.serve()
	c.expectCertificate("a.com", first)
	c.expectCertificate("x.b.com", unnamed)
	for _, host := range []string{"c.com", "unknown.com", "192.0.2.1"} {
		got := c.expectWith("https://"+host+"/", "404").TLS.PeerCertificates[0]
		if got.Subject.CommonName != "PyServe fallback certificate" {
			t.Errorf("%s: got the certificate %s, want the fallback", host, got.Subject)
		}
	}
	c.expectWarnings("ns/wrong Invalid no certificate for c.com")

	for _, name := range []string{"192.0.2.1", "x.b.com", "unknown.com"} { // an address is sent as no SNI
		c.client = &tls.Config{ServerName: name}
		c.expect("https://a.com/ app")
	}
	c.client = nil

	c.restart()
	c.converter.Config.DefaultSSLCertificate = "edge/standard"
	c.secret("edge/standard", standard)
	c.serve()
	c.expectCertificate("c.com", standard)

	c.secret("system/own", second)
	c.objects.Gateways[0].Spec.Listeners[1].TLS.CertificateRefs = []gatewayv1.SecretObjectReference{
		{Name: "own"},
	}
	c.serve()
	c.expectCertificate("c.com", second)
}

func TestForwardingHeaders(t *testing.T) {
	c := newNginxCluster(t)
	c.services("ns/app")
	c.ingress("ns/app", rules(rule("a.com", "Prefix / app")))
	c.serve()

	response := c.expectWith("https://a.com/", "app", "X-Forwarded-For", "192.0.2.9",
		"X-Forwarded-Port", "1",
		"X-Scheme", "ftp", "Proxy", "evil", "X_User", "root", "X-Kept", "1")
	c.expectHeaders(response, ">X-Forwarded-For", "127.0.0.1", ">X-Real-IP", "127.0.0.1",
		">X-Original-Forwarded-For", "192.0.2.9",
		">X-Forwarded-Host", "a.com", ">X-Forwarded-Port", "443", ">X-Forwarded-Proto", "https",
		">X-Forwarded-Scheme", "https",
		">X-Scheme", "https", ">Via", "", ">Proxy", "", ">X_User", "", ">X-Kept", "1", "Received", "a.com/")
	c.expectHeaders(c.expectWith("a.com/", "app"), ">X-Forwarded-Port", "80", ">X-Scheme", "http",
		">X-Original-Forwarded-For", "")
}

func TestRestrictionCoversOtherSpellings(t *testing.T) {
	c := newNginxCluster(t)
	c.services("ns/app", "ns/other")
	office := []string{nginx + "whitelist-source-range", "192.0.2.0/24"}
	c.ingress("ns/public", rules(rule("a.com", "Prefix / app"), rule("b.com", "Prefix / app")))
	c.ingress("ns/login", rules(rule("a.com", "ImplementationSpecific /wp-login app",
		"ImplementationSpecific /api other",
		"Prefix /admin app", "Prefix /v1:admin other")), office...)
	c.ingress("ns/regex", rules(rule("b.com", "ImplementationSpecific /café/@(.*) app",
		"ImplementationSpecific /jobs[:@]run app")), append(office, nginx+"use-regex", "true")...)
	c.ingress("ns/moved", rules(rule("a.com", "Prefix /moved app")),
		append(office, nginx+"permanent-redirect", "/")...)
	c.serve()
	c.expect("b.com/jobs%3Arun 403", "a.com/moved 301", "a.com//moved 400")
	c.expect("a.com/wp-login.php 403", "a.com/api/x 403", "a.com/api-docs app",
		"a.com/administrator app", "a.com//admin 400",
		"a.com/v1%3aadmin/x 403", "a.com/v1:administrator app", "b.com/caf%C3%A9/@x 403",
		"b.com/CAF%C3%A9/%40x 403", "b.com/cafe app")
	c.expectWarnings("ns/login Differs /wp-login.php")
}

// Package translate compiles a route again if its pointer changes.
func TestChangeKeepsTheRoutesOfOtherIngresses(t *testing.T) {
	inBothModes(t, func(c *cluster) {
		c.services("ns/app")
		c.ingress("ns/a", rules(rule("a.com", "Prefix /a app")))
		c.ingress("ns/b", rules(rule("b.com", "Prefix / app")))
		c.translate()
		before := map[any]bool{}
		for _, route := range c.objects.IngressRoutes {
			before[route] = true
		}

		c.ingress("ns/new", rules(rule("a.com", "Prefix /longer app")))
		c.translate()
		for _, route := range c.objects.IngressRoutes {
			if got, want := before[route], route.Name != "new"; got != want {
				c.t.Errorf("the route of %s is reused: got %t, want %t", route.Name, got, want)
			}
		}
	})
}

func TestClientAuthConflictNamesTheOlderIngress(t *testing.T) {
	c := newNginxCluster(t)
	c.services("ns/app")
	for _, name := range []string{"first", "second"} {
		c.data("ns/"+name, map[string][]byte{"ca.crt": certtest.New(t).PEM})
		c.annotated(name, rules(rule("a.com", "Prefix /"+name+" app")), "auth-tls-secret=ns/"+name)
	}
	c.serve()

	c.expectWarnings("ns/second Conflict the older Ingress ns/first")
}
