package ingress_test

import (
	"fmt"
	"strings"
	"testing"

	networkingv1 "k8s.io/api/networking/v1"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"github.com/pyserve/pyserve/node/nodetest/certtest"
)

const snippet = nginx + "configuration-snippet"

func inBothModes(t *testing.T, test func(c *cluster)) {
	t.Run("none", func(t *testing.T) { test(newCluster(t)) })
	t.Run("nginx", func(t *testing.T) { test(newNginxCluster(t)) })
}

func TestRefusedRequestsDoNotReachTheNamespace(t *testing.T) {
	inBothModes(t, func(c *cluster) {
		c.services("ns/app", "ns/public")
		site := func(host, path string, annotations ...string) {
			c.ingress("ns/public-"+host, rules(rule(host, "Prefix / public",
				"Prefix /admin/open/to/all/of/us public")))
			c.ingress("ns/"+host, rules(rule(host, path)), append(annotations, snippet, "deny all;")...)
		}
		site("literal", "Prefix /admin app")
		site("loose", "ImplementationSpecific /wp-login app")
		site("regex", "ImplementationSpecific /(admin|metrics)(/.*)? app", nginx+"use-regex", "true")
		site("rewrite", "Prefix /admin app", nginx+"rewrite-target", "/")
		site("exact", "Exact /admin app", nginx+"use-regex", "true")
		site("lookahead", "ImplementationSpecific /admin/(?!login) app", nginx+"use-regex", "true")
		site("either", "ImplementationSpecific /a(?!b)|/z app", nginx+"use-regex", "true")
		site("encoded", "Prefix /v1:admin app")
		site("mtls", "Prefix /api app", nginx+"auth-tls-secret", "ns/ca")
		site("server", "Prefix /api app", nginx+"server-snippet", "location /metrics {deny all;}")
		c.ingress("ns/solver", rules(rule("mtls", "Exact /.well-known/acme-challenge/t public")))
		c.serve()

		c.expect("literal/admin/x 503", "literal/adminx public", "literal//admin 400",
			"literal/admin/open/to/all/of/us public",
			"loose/wp-login.php 503", "loose/wp-log public", "loose//wp-login.php 400",
			"regex/admin/users 503", "regex/METRICS 503", "regex/ public", "regex/other public",
			"regex//metrics 400",
			"regex/admin/open/to/all/of/us public", "regex/metrics;x 503",
			"rewrite/ADMIN 503", "rewrite/administrator 503", "rewrite/ public",
			"exact/admin/x 503", "exact/ public",
			"lookahead/admin/users 503", "lookahead/ public", "either/z 503",
			"encoded/v1:admin 503", "encoded/v1%3Aadmin 503", "encoded/v1 public",
			"mtls/reports 503", "mtls/ 503", "mtls/.well-known/acme-challenge/t public",
			"server/metrics 503")
	})
}

func TestRefusedRequestsDoNotReachLessSpecificHosts(t *testing.T) {
	c := newCluster(t)
	c.services("ns/app", "ns/wildcard", "ns/hostless", "ns/fallback", "other/other")
	c.ingress("ns/wide", "defaultBackend: "+backend("fallback")+", "+
		rules(rule("*.a.com", "Prefix /w wildcard"), rule("", "Prefix /h hostless")))
	c.ingress("other/wide", rules(rule("", "Prefix /o other")))
	c.ingress("ns/regex", rules(rule("x.a.com", "ImplementationSpecific /[a-z]/secret app")),
		nginx+"use-regex", "true", nginx+"server-alias", "alias.com")
	c.ingress("ns/mtls", rules(rule("b.com", "Prefix /api app")), nginx+"auth-tls-secret", "ns/ca")
	c.ingress("ns/default", "defaultBackend: "+backend("app")+", rules: [{host: c.com}]",
		nginx+"auth-url", "http://auth")
	c.serve()

	c.expect("x.a.com/w/secret 503", "x.a.com/h/secret 503", "x.a.com/f/secret 503",
		"x.a.com/o/secret other",
		"x.a.com/w wildcard", "x.a.com/h hostless", "x.a.com/f fallback", "y.a.com/w/secret wildcard",
		"alias.com/h/secret 503", "alias.com/h hostless",
		"b.com/h 503", "b.com/ 503", "b.com/o other", "c.com/h 503", "c.com/o other",
		"d.com/h/secret hostless")
}

func TestRefusedIngressDoesNotAffectOthers(t *testing.T) {
	inBothModes(t, func(c *cluster) {
		c.services("bad/app", "good/app", "bad/route")
		for name, annotations := range map[string][]string{
			"regex": {nginx + "use-regex", "true"}, "mtls": {nginx + "auth-tls-secret", "bad/ca"},
			"server": {nginx + "server-snippet", "deny all;"}, "root": {nginx + "app-root", "/x"},
			"passthrough": {nginx + "ssl-passthrough", "true"},
		} {
			c.ingress("bad/"+name, rules(rule(name, "ImplementationSpecific /.* app",
				"Prefix / app", "Prefix /route app")),
				append(annotations, snippet, "deny all;")...)
			c.ingress("good/"+name, rules(rule(name, "Prefix / app")))
			c.route("bad/"+name, "spec: {hostnames: ["+name+"], rules: [{matches: [{path: {value: "+
				"/route}}], "+
				"backendRefs: [{name: route, port: 80}]}]}")
			defer c.expect(name+"/ app", name+"/page app", name+"/route/x route")
		}
		c.ingress("bad/default", "defaultBackend: "+backend("app"), snippet, "deny all;")
		c.ingress("good/default", "defaultBackend: "+backend("app"))

		// The regex covers a path that an older HTTPRoute has taken from an Ingress of the namespace.
		c.route("bad/older", "spec: {hostnames: [shared], rules: [{backendRefs: [{name: route, "+
			"port: 80}]}]}")
		c.ingress("bad/public", rules(rule("shared", "Prefix / app")))
		c.ingress("bad/shared", rules(rule("shared", "ImplementationSpecific /a.+ app")),
			nginx+"use-regex", "true", snippet, "x")
		c.serve()
		c.expect("unknown/ app", "shared/ab route")
	})
}

func TestOlderRefusedIngressKeepsItsPathFromItsNamespace(t *testing.T) {
	inBothModes(t, func(c *cluster) {
		c.services("ns/app")
		c.ingress("ns/canary", rules(rule("b.com", "Prefix / app")), nginx+"canary", "true", snippet, "x")
		c.ingress("ns/protected", rules(rule("a.com", "Prefix / app")), snippet, "deny all;")
		c.ingress("ns/public", rules(rule("a.com", "Prefix / app"), rule("b.com", "Prefix / app")))
		c.serve()
		c.expect("a.com/ 503", "b.com/ app")
	})
}

func TestRefusedIngressKeepsItsStatus(t *testing.T) {
	inBothModes(t, func(c *cluster) {
		c.services("ns/app")
		c.ingress("ns/new", rules(rule("a.com", "Prefix /a app")), nginx+"server-snippet", "deny all;")
		c.ingress("ns/sibling", rules(rule("a.com", "Prefix / app")))
		served := c.ingress("ns/served", rules(rule("b.com", "Prefix / app")), snippet, "deny all;")
		served.Status.LoadBalancer.Ingress = []networkingv1.IngressLoadBalancerIngress{{IP: "192.0.2.1"}}
		c.translate()

		for _, r := range c.reports {
			if got := r.StatusUpdate([]gatewayv1.GatewayStatusAddress{{Value: "192.0.2.1"}}); got != nil {
				c.t.Errorf("%s: got the status %v, want no update", r.Ingress.Name, got.Status)
			}
		}
	})
}

func TestIgnoredAnnotations(t *testing.T) {
	inBothModes(t, func(c *cluster) {
		const ignore = "pyserve.io/ignore-annotations"
		c.services("ns/app")
		c.ingress("ns/all", rules(rule("all", "Prefix / app")), snippet, "x",
			nginx+"enable-modsecurity", "true",
			ignore, snippet+", enable-modsecurity")
		c.ingress("ns/some", rules(rule("some", "Prefix / app")), snippet, "x", nginx+"server-snippet", "x",
			ignore, "server-snippet")
		c.serve()
		c.expect("all/ app", "some/ 503")
	})
}

func TestRefusedRegexChangesOnlyItsNamespace(t *testing.T) {
	c := newNginxCluster(t)
	c.services("ns/app", "other/other")
	c.ingress("other/app", rules(rule("a.com", "Exact /status other", "Prefix /c++ other")))
	c.ingress("ns/regex", rules(rule("a.com", "ImplementationSpecific /x.+ app")),
		nginx+"use-regex", "true", snippet, "x")
	c.ingress("ns/admin", rules(rule("a.com", "Prefix /admin app")), nginx+"whitelist-source-range",
		"192.0.2.1")
	c.ingress("ns/public", rules(rule("a.com", "Prefix / app")))
	c.serve()
	c.expect("a.com/status other", "a.com/status/x app", "a.com/c++ other", "a.com/xy 503",
		"a.com/ADMIN 403")
}

func TestClientCertificatesAreNeverLost(t *testing.T) {
	c := newNginxCluster(t)
	c.services("ns/app", "other/other")
	c.data("ns/ca", map[string][]byte{"ca.crt": certtest.New(t).PEM})
	const secret = "auth-tls-secret=ns/ca"
	c.annotated("lookahead", rules(rule("a.com", "ImplementationSpecific /a/(?!x) app")), secret)
	c.annotated("regex", rules(rule("a.com", "Prefix / app")), "use-regex=true")
	c.annotated("hostless", rules(rule("", "Prefix / app")), secret)
	c.annotated("wildcard", rules(rule("*.b.com", "Prefix / app"),
		rule(strings.Repeat("x", 70), "Prefix / app")), secret)
	c.ingress("other/large", rules(rule("x.b.com", append(manyRegexes(), "Prefix / other")...)),
		nginx+"use-regex", "true")
	c.serve()
	c.expect("https://a.com/ 503", "https://unknown/ 503", "https://x.b.com/ failed")
}

// manyRegexes returns paths that exceed a Gateway's limit of regex instructions.
func manyRegexes() (paths []string) {
	for i := range 500 {
		paths = append(paths, fmt.Sprint("ImplementationSpecific /", i, "a{999}b{999} other"))
	}
	return paths
}

func TestProtectedIngressBeyondALimitIsNotBypassed(t *testing.T) {
	c := newNginxCluster(t)
	c.services("ns/app", "other/other")
	c.ingress("ns/public", rules(rule("a.com", "Prefix / app"), rule("", "Prefix / app"),
		rule("b.com", "Prefix / app")))
	c.ingress("other/app", rules(rule("a.com", "Prefix /other other")))
	c.annotated("large", rules(rule("a.com", append(manyRegexes(), "Prefix /admin app")...)),
		"use-regex=true", "whitelist-source-range=192.0.2.1")
	c.serve()
	c.expect("a.com/admin 404", "a.com/other other", "b.com/ app")
}
