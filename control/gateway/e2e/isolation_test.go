package e2e

import (
	"fmt"
	"net/http"
	"testing"

	"github.com/pyserve/pyserve/control/gateway/lab"
)

// Two Gateways serve the routes of three namespaces. Invalid objects in two of them affect only themselves.
func TestInvalidObjectsAffectOnlyThemselves(t *testing.T) {
	l := lab.New(t)
	t.Parallel()
	shop, blog, lib := l.Namespace(t), l.Namespace(t), l.Namespace(t)
	gateway := func(listeners string) string {
		return fmt.Sprintf(`
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: web}
spec:
  gatewayClassName: pyserve
  listeners: [{name: http, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}, %s]
`, listeners)
	}
	// route returns an HTTPRoute on both Gateways, with one rule.
	route := func(name, rule string) string {
		return fmt.Sprintf(`
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: %s}
spec:
  parentRefs: [{namespace: %s, name: web, sectionName: http}, {namespace: %s, name: web, sectionName: http}]
  rules: [{%s}]
`, name, shop, blog, rule)
	}
	const backend = "backendRefs: [{name: app, port: 80}]"
	prefix := func(path string) string { return "matches: [{path: {value: " + path + "}}], " }
	withPolicy := func(name, options string) string {
		return route(name, prefix("/"+name)+backend+
			`, filters: [{type: ExtensionRef, extensionRef: {group: "", kind: ConfigMap, name: `+name+`}}]`) +
			fmt.Sprintf("---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: %s}, data: %s}\n", name, options)
	}
	// The password of ann is "secret".
	const users = `
---
{apiVersion: v1, kind: Secret, metadata: {name: users}, stringData: {htpasswd: "ann:$apr1$abc$PZF73YJz5hJ9yyI.7OP.R."}}
`
	const basicAuth = `{auth: "basic: {users_file: users/htpasswd}"}`
	app := lab.Backend("app", lab.EchoImage, 1)
	l.Apply(t, shop, gateway("")+app+route("root", backend)+withPolicy("staff", basicAuth)+users)
	l.Apply(t, blog, gateway(""))
	l.Apply(t, lib, app+route("books", prefix("/books")+backend))
	addresses := []string{l.AwaitGateway(t, shop, "web"), l.AwaitGateway(t, blog, "web")}

	get := func(address, path string) lab.Request {
		r := lab.Request{URL: "http://" + address + path, Header: http.Header{}}
		(&http.Request{Header: r.Header}).SetBasicAuth("ann", "secret")
		return r
	}
	for _, address := range addresses {
		lab.AwaitResponse(t, get(address, "/"), 200, shop)
		lab.AwaitResponse(t, get(address, "/books"), 200, lib)
		lab.AwaitResponse(t, lab.Request{URL: "http://" + address + "/staff"}, 401, "")
	}
	traffic := []*lab.Traffic{lab.StartTraffic(t, get(addresses[0], "/staff")), lab.StartTraffic(t, get(addresses[1], "/books"))}

	l.Apply(t, blog, gateway("{name: https, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: blog-tls}]}}")+
		route("foreign", prefix("/foreign")+"backendRefs: [{namespace: "+shop+", name: app, port: 80}]"))
	l.Apply(t, lib, route("regex", `matches: [{path: {type: RegularExpression, value: "/books/(a"}}], `+backend)+
		withPolicy("limit", `{rate_limit: "requests: many"}`)+withPolicy("members", basicAuth))
	for _, test := range []struct{ kind, namespace, name, condition, message string }{
		{"HTTPRoute", lib, "regex", "Accepted=False/UnsupportedValue", "missing closing ): `/books/(a`"},
		{"Gateway", blog, "web", "ResolvedRefs=False", "listener https: Secret " + blog + "/blog-tls does not exist"},
		{"HTTPRoute", blog, "foreign", "ResolvedRefs=False/RefNotPermitted", "to reference Service " + shop + "/app"},
		{"HTTPRoute", lib, "limit", "ResolvedRefs=False/InvalidPolicy", "ConfigMap " + lib + `/limit: rate_limit.requests: "many"`},
		{"HTTPRoute", lib, "members", "ResolvedRefs=False/InvalidPolicy", "users_file: the Secret " + lib + "/users does not exist"},
	} {
		l.AwaitCondition(t, test.kind, test.namespace, test.name, test.condition, test.message)
	}
	for _, address := range addresses {
		for _, path := range []string{"/foreign", "/limit", "/members"} {
			lab.AwaitResponse(t, get(address, path), 500, "")
		}
	}

	l.Apply(t, lib, users)
	l.AwaitCondition(t, "HTTPRoute", lib, "members", "ResolvedRefs=True")
	for _, address := range addresses {
		lab.AwaitResponse(t, get(address, "/members"), 200, lib)
		lab.AwaitResponse(t, lab.Request{URL: "http://" + address + "/members"}, 401, "")
	}
	for _, stream := range traffic {
		stream.ExpectNoLoss(t)
	}
}
