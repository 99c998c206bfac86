package ingress_test

import (
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"github.com/pyserve/pyserve/control/gateway/ingress"
)

// settings replaces the data of ingress-nginx's ConfigMap.
func (c *cluster) settings(data string) {
	c.converter.Config.NginxConfig = "edge/nginx"
	c.removeSettings()
	c.configMap("edge/nginx", "data: {"+data+"}")
}

func (c *cluster) removeSettings() {
	c.objects.ConfigMaps = slices.DeleteFunc(c.objects.ConfigMaps, func(cm *corev1.ConfigMap) bool {
		return cm.Name == "nginx"
	})
}

// restart discards what the controller has in memory.
func (c *cluster) restart() { c.converter = ingress.Converter{Config: c.converter.Config} }

func TestGlobalDefaults(t *testing.T) {
	c := newNginxCluster(t)
	c.services("ns/app")
	c.users("other/users", "auth")
	c.settings(`whitelist-source-range: 192.0.2.0/24, proxy-body-size: "4", force-ssl-redirect: "true", http-redirect-code: "301",
		hsts-max-age: "60", hsts-include-subdomains: "false", allow-cross-namespace-resources: "true",
		enable-underscores-in-headers: "true", block-user-agents: "~*bot, curl", block-referers: "~spam", worker-processes: "2"`)
	const all = "whitelist-source-range=0.0.0.0/0"
	c.site("default")
	c.site("own", all, "force-ssl-redirect=false", "proxy-body-size=x")
	c.site("shared", all, "auth-type=basic", "auth-secret=other/users")
	c.serve()

	c.expect("default/ 301", "https://default/ 403", "https://shared/ 401", "unknown/healthz ",
		"unknown/ 404")
	c.expectHeaders(c.expectWith("https://own/", "app", "X_A", "1"), "Strict-Transport-Security",
		"max-age=60", ">X_A", "1")
	if got, _ := c.send("POST", "own/", "12345"); got != "413" {
		t.Errorf("a body over the global limit got %s, want 413", got)
	}
	c.expectWith("own/", "403", "User-Agent", "GoodBot/1")
	c.expectWith("own/", "403", "User-Agent", "CURL")
	c.expectWith("own/", "app", "User-Agent", "curl/8")
	c.expectWith("own/", "403", "Referer", "https://spam.example")
	if got := c.converter.Settings().Unread; !slices.Equal(got, []string{"worker-processes"}) {
		t.Errorf("Unread = %q, want worker-processes", got)
	}

	c.settings("block-cidrs: 127.0.0.0/8")
	c.serve()
	c.expect("default/ 403", "own/ 403")
}

func TestGlobalAuth(t *testing.T) {
	c := newNginxCluster(t)
	c.services("ns/app")
	c.authService(nil)
	c.settings(`global-auth-url: "http://auth.test/", global-auth-signin: "https://login.example/",
		global-auth-response-headers: X-User, no-auth-locations: /open`)
	c.annotated("app", rules(rule("app", "Prefix / app", "Prefix /open app")))
	c.site("exempt", "enable-global-auth=false")
	c.site("own", "auth-url=http://auth.test/own")
	c.serve()

	c.expect("app/ 302", "app/open app", "exempt/ app", "own/ 401", "unknown/healthz ")
	c.expectHeaders(c.expectWith("app/", "app", "Verdict", "200"), ">X-User", "ann")
}

func TestClientAddress(t *testing.T) {
	c := newNginxCluster(t)
	c.services("ns/app")
	c.site("office", "whitelist-source-range=192.0.2.1", "force-ssl-redirect=true")
	forwarded := []string{"X-Forwarded-For", "192.0.2.1", "X-Forwarded-Proto", "https"}

	for _, test := range []struct {
		settings, want string
		header         []string
	}{
		{"", "308", forwarded},
		{`use-forwarded-headers: "true"`, "app", forwarded},
		{`use-forwarded-headers: "true", proxy-real-ip-cidr: 10.0.0.0/8`, "308", forwarded},
		{`use-forwarded-headers: "true", forwarded-for-header: CF-Connecting-IP`, "403", forwarded},
		{`use-forwarded-headers: "true", forwarded-for-header: CF-Connecting-IP`, "app",
			[]string{"CF-Connecting-IP", "192.0.2.1", "X-Forwarded-Proto", "https"}},
		{`use-forwarded-headers: "true", proxy-real-ip-cidr: balancer`, "503", forwarded},
	} {
		t.Log(test.settings)
		c.settings(test.settings)
		clear(c.objects.Proxies)
		c.serve()
		c.expectWith("office/", test.want, test.header...)
	}

	// Everyone may send a PROXY header, and no one's X-Forwarded-For counts.
	c.settings(`use-proxy-protocol: "true"`)
	clear(c.objects.Proxies)
	c.serve()
	if l := c.resources.Listener; !l.GetProxyProtocol() || l.GetClientIpHeader() != "off" {
		t.Errorf("got the listener %v, want the PROXY protocol without headers", l)
	}
}

func TestUnsupportedGlobalSettings(t *testing.T) {
	for _, data := range []string{"server-snippet: deny all;", `enable-modsecurity: "true"`, "whitelist-source-range: office"} {
		c := newNginxCluster(t)
		c.services("ns/app")
		c.settings(data)
		c.site("app")
		c.serve()
		c.expect("app/ 503")

		name, _, _ := strings.Cut(data, ":")
		c.removeSettings()
		c.configMap("edge/nginx", "{metadata: {annotations: {pyserve.io/ignore-annotations: "+name+"}}, data: {"+data+"}}")
		c.serve()
		c.expect("app/ app")
	}
}

func (c *cluster) foreign(host, class string) *networkingv1.Ingress {
	in := c.ingress("ns/"+host, rules(rule(host, "Prefix / app")))
	in.Spec.IngressClassName = &class
	return in
}

func TestOtherClasses(t *testing.T) {
	c := newNginxCluster(t)
	c.converter.Config.Classes = []string{"nginx"}
	c.classes = append(c.classes, object[networkingv1.IngressClass](c, "/nginx",
		"{metadata: {annotations: {ingressclass.kubernetes.io/is-default-class: 'true'}}, spec: "+
			"{controller: k8s.io/ingress-nginx}}"))
	c.services("ns/app")
	c.foreign("listed", "nginx")
	c.foreign("internal", "internal")
	c.foreign("classless", "").Spec.IngressClassName = nil
	c.serve()
	c.expect("listed/ app", "internal/ 404", "classless/ 404")
	addresses := []gatewayv1.GatewayStatusAddress{{Value: "192.0.2.1"}}
	if got := c.reports[0].StatusUpdate(addresses); got != nil {
		t.Errorf("got the status %v, want it left to ingress-nginx", got.Status)
	}

	c.restart()
	c.converter.Config.PublishStatus, c.converter.Config.WatchIngressWithoutClass = true, true
	c.serve()
	c.expect("internal/ 404", "classless/ app")
	if c.reports[0].StatusUpdate(addresses) == nil {
		t.Error("got no status with publishStatus")
	}
}

func TestMissingSettings(t *testing.T) {
	c := newNginxCluster(t)
	c.converter.Config.Classes, c.converter.Config.NginxConfig = []string{"nginx"}, "edge/nginx"
	c.services("ns/app")
	c.foreign("old", "nginx")
	c.site("own")
	c.serve()
	c.expect("old/ 503", "own/ app")
	c.expectWarnings("ns/old UnsupportedAnnotations edge/nginx does not exist",
		"ns/own NotFound default settings")

	c.settings(`force-ssl-redirect: "true"`)
	last := c.foreign("last", "nginx")
	c.serve()
	c.expect("old/ 308", "https://old/ app")
	c.objects.ConfigMaps = append(c.objects.ConfigMaps, c.converter.CopyUpdate())
	if c.translate(); c.converter.CopyUpdate() != nil {
		t.Error("the copy is written again")
	}

	// ingress-nginx is uninstalled, within the second in which the last served Ingress was created.
	c.removeSettings()
	c.foreign("new", "nginx").CreationTimestamp = last.CreationTimestamp
	c.ingress("ns/solver", rules(rule("old",
		"Exact /.well-known/acme-challenge/t app"))).Spec.IngressClassName = new("nginx")
	for range 2 {
		c.serve()
		c.expect("old/ 308", "https://old/ app", "https://last/ app", "https://new/ 503",
			"old/.well-known/acme-challenge/t app")
		c.restart()
	}

	c.settings("")
	c.serve()
	c.expect("old/ app", "new/ app")
}
