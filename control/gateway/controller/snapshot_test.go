package controller

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/control/gateway/provision"
)

const (
	ourClass   = `{kind: GatewayClass, metadata: {name: pyserve, uid: class}, spec: {controllerName: pyserve.io/gateway}}`
	ourGateway = `{kind: Gateway, metadata: {name: gw, uid: gw, generation: 1}, spec: {gatewayClassName: pyserve,
		listeners: [{name: http, port: 80, protocol: HTTP}], infrastructure: {parametersRef: {group: "", kind: ConfigMap, name: nodes}}}}`
	ourParameters = `{kind: ConfigMap, metadata: {name: nodes}, data: {parameters.yaml: "replicas: 3"}}`
	ourRoute      = `{kind: HTTPRoute, metadata: {name: web, uid: web, generation: 1}, spec: {parentRefs: [{name: gw}],
		hostnames: [web.example], rules: [{backendRefs: [{name: web, port: 80}]}]}}`
)

// provisioned returns an object of ourGateway with further top-level keys.
func provisioned(kind, name, keys string) string {
	return fmt.Sprintf(`{kind: %s, metadata: {name: %s, labels: {pyserve.io/gateway: gw-pyserve},
		ownerReferences: [{apiVersion: v, kind: Gateway, name: gw, uid: gw, controller: true}]}, %s}`, kind, name, keys)
}

func snapshotOf(t *testing.T, c caches) *snapshot {
	t.Helper()
	s, err := translatorOf(t, c, readerOf(c)).translate(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func translatorOf(t testing.TB, c caches, read reader) *translator {
	t.Helper()
	defaults, err := provision.ParseDefaults(`{image: {repository: pyserve, tag: test, pullPolicy: Never}, accessLog: none,
		service: {type: LoadBalancer, externalTrafficPolicy: Local, ipFamilyPolicy: SingleStack}}`)
	if err != nil {
		t.Fatal(err)
	}
	return newTranslator(c, defaults, read)
}

func TestInvalidGatewaysKeepTheirRoutes(t *testing.T) {
	deployment := provisioned("Deployment", "gw-pyserve", "")
	for _, c := range []struct {
		name       string
		objects    []string
		provisions bool
	}{
		{"valid", []string{ourClass, ourParameters}, true},
		{"deleted parameters", []string{ourClass}, false},
		{"deleted class", []string{ourParameters}, false},
	} {
		s := snapshotOf(t, cachesWith(t, append(c.objects, ourGateway, ourRoute, deployment)...))
		target, ok := s.targets["gw"]
		if !ok || !strings.Contains(string(target.Config()), "web.example") {
			t.Errorf("%s: the Gateway has no config with the route", c.name)
		} else if (target.parameters != nil) != c.provisions || target.Accepted != c.provisions || len(s.obsolete) > 0 {
			t.Errorf("%s: parameters %v, accepted %v, obsolete %v; want provisioning %v and nothing obsolete",
				c.name, target.parameters, target.Accepted, s.obsolete, c.provisions)
		}
	}
	if s := snapshotOf(t, cachesWith(t, ourGateway)); len(s.targets) != 0 {
		t.Error("adopted a Gateway of an unknown class")
	}
}

func TestSnapshotUsesMissingObjects(t *testing.T) {
	s := snapshotOf(t, cachesWith(t, ourClass, ourGateway, ourRoute))
	for r, want := range map[reference]bool{
		{}: true, {"ConfigMap", "ns", "nodes"}: true, {"Service", "ns", "web"}: true,
		{"ConfigMap", "ns", "other"}: false, {"Service", "other", "web"}: false, {"Secret", "ns", "web"}: false,
	} {
		if got := s.uses(r); got != want {
			t.Errorf("uses(%v) = %v, want %v", r, got, want)
		}
	}
}

func TestObsoleteObjects(t *testing.T) {
	objects := []string{
		provisioned("Service", "gw-pyserve", ""), provisioned("Secret", "gw-pyserve-keys", ""),
		provisioned("Service", "gw-pyserve-copy", ""), ourParameters,
		`{kind: Deployment, metadata: {name: gw-pyserve, labels: {pyserve.io/gateway: gw-pyserve}}}`,
	}
	moved := strings.Replace(ourGateway, "gatewayClassName: pyserve", "gatewayClassName: other", 1)
	all := []string{"gw-pyserve", "gw-pyserve-keys"}
	for _, c := range []struct {
		name          string
		objects, want []string
	}{
		{"unchanged", []string{ourClass, ourGateway}, nil},
		{"deleted", []string{ourClass}, nil},
		{"misspelled class", []string{ourClass, moved}, nil},
		{"another class of ours", []string{strings.Replace(ourClass, "name: pyserve", "name: other", 1), moved}, all},
		{"another controller", []string{strings.Replace(ourClass, "pyserve.io", "example.com", 1), ourGateway}, all},
	} {
		var got []string
		for _, o := range snapshotOf(t, cachesWith(t, append(c.objects, objects...)...)).obsolete {
			got = append(got, o.GetName())
		}
		if slices.Sort(got); !slices.Equal(got, c.want) {
			t.Errorf("%s: obsolete = %q, want %q", c.name, got, c.want)
		}
	}
}

func TestInvalidParametersKeepTheProxies(t *testing.T) {
	parameters := func(text string) string {
		return `{kind: ConfigMap, metadata: {name: nodes}, data: {parameters.yaml: "` + text + `"}}`
	}
	valid := snapshotOf(t, cachesWith(t, ourClass, ourGateway, ourRoute,
		parameters("{trustedProxies: [10.0.0.0/8], proxyProtocol: true}"))).targets["gw"]
	if text := string(valid.Config()); !strings.Contains(text, "10.0.0.0/8") || strings.Count(text, "proxy_protocol: true") != 2 {
		t.Fatalf("config:\n%s\nwant trusted_proxies, and proxy_protocol for the server and the listener", text)
	}
	deployment := provision.Build(provision.Input{Gateway: valid.Object, Parameters: valid.parameters}).Deployment
	for _, text := range []string{
		"{trustedProxies: [10.0.0.0/33]}", "{trustedProxies: ['${HOME}']}", "{proxyProtocol: true}", "replicas: many",
	} {
		c := cachesWith(t, ourClass, ourGateway, ourRoute, parameters(text))
		if err := c["Deployment"].Add(deployment); err != nil {
			t.Fatal(err)
		}
		if got := snapshotOf(t, c).targets["gw"]; got.Accepted || got.Digest != valid.Digest {
			t.Errorf("%s: accepted %v with the config:\n%s\nwant false, and the last valid config", text, got.Accepted, got.Config())
		}
	}
}
