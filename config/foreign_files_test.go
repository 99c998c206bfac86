package config

import (
	"strings"
	"testing"
)

func TestFilesOfOtherPrograms(t *testing.T) {
	for document, is := range map[string]string{
		"events {}\nhttp {\n  server {\n    listen 80;\n  }\n}\n":       "an nginx configuration",
		"server { listen 80; location / { proxy_pass http://a:1; } }\n": "an nginx configuration",
		"upstream a {\n  server a:1;\n}\n":                              "an nginx configuration",
		"shop.example.com {\n\treverse_proxy /api/* a:1\n}\n":           "a Caddyfile",
		":80\nfile_server\n":                                                                    "a Caddyfile",
		`{"apps": {"http": {"servers": {}}}}`:                                                   "a Caddy configuration",
		"defaults\n  mode http\nfrontend web\n  bind *:80\n":                                    "a HAProxy configuration",
		"<VirtualHost *:80>\nProxyPass /a http://a:1/\n</VirtualHost>\n":                        "an Apache configuration",
		"entryPoints:\n  web: {address: ':80'}\n":                                               "a Traefik configuration",
		"[http.routers.a]\n  rule = \"Path(`/a`)\"\n":                                           "a Traefik configuration",
		"version: '3'\nservices:\n  web: {image: nginx}\n":                                      "a Docker Compose file",
		"apiVersion: networking.k8s.io/v1\nkind: Ingress\nmetadata: {name: a}\n":                "a Kubernetes manifest",
		"apiVersion: v1\nkind: Service\n---\napiVersion: networking.k8s.io/v1\nkind: Ingress\n": "a Kubernetes manifest",
		"static_resources: {listeners: []}\n":                                                   "an Envoy configuration",
	} {
		wantProblems(t, document, nil, "1: not a PyServe config: looks like "+is+": add its routes under server.reverse_proxy")
	}
	wantProblems(t, "type: routing\nconfig: {regex_locations: {}}\n", nil,
		"1: this is an extension file, not a config: reference it from a config, such as extensions: "+
			"[{type: routing, source: ./routing.yaml}]")
}

func TestInvalidConfigIsNotMistakenForOtherFormat(t *testing.T) {
	for _, document := range []string{
		"server:\n  reverse_proxy\n    - {path: /a}\n", "server:\n  port: 80\nservices: {}\n", "server: {port: 80\n",
		"defaults: {}\n", "reverse_proxy\n",
		"extensions:\n  - type: routing\n    config: |\n      location / {\n        return 200;\n      }\n",
	} {
		if _, problems := parse([]byte(document), nil, today); !problems.HasErrors() || strings.Contains(joined(problems), "but ") {
			t.Errorf("%s: %s", document, joined(problems))
		}
	}
}
