package config

import (
	"strings"
	"testing"

	"github.com/pyserve/pyserve/config/diff"
)

func TestShortFormsEqualLongForms(t *testing.T) {
	files := map[string][]byte{"./dist" + siteSuffix: []byte(strings.Repeat("0", 64))}
	for short, long := range map[string]string{
		"reverse_proxy: [{host: a, sticky: true}]":                  "reverse_proxy: [{host: a, sticky: {}}]",
		"defaults: {sticky: on}, reverse_proxy: [{host: a}]":        "reverse_proxy: [{host: a, sticky: {}}]",
		"reverse_proxy: [{files: ./dist}]":                          "reverse_proxy: [{files: {dir: ./dist}}]",
		"reverse_proxy: [{redirect: https://a.test/}]":              "reverse_proxy: [{redirect: {to: https://a.test/}}]",
		"reverse_proxy: [{redirect: 'https://a.test$request_uri'}]": "reverse_proxy: [{redirect: {to: 'https://a.test{path}'}}]",
	} {
		changes := diff.Resources(mustParse(t, "server: {"+long+"}", files), mustParse(t, "server: {"+short+"}", files))
		if len(changes) > 0 {
			t.Errorf("%s differs from %s: %v", short, long, changes)
		}
	}
}

func TestMistakesInRoutes(t *testing.T) {
	for route, want := range map[string]string{
		"files: true":         "expected a directory such as ./dist",
		"files: off":          "expected a directory such as ./dist",
		"files: ''":           "missing directory",
		"redirect: 301":       "expected a URL",
		"redirect: /a b":      "invalid URL character",
		"sticky: session_id":  "expected true, or a mapping",
		"files: ${SITE}/dist": "${SITE}",

		"host: shop.test\nbackends: ['a:1']":                       `use hosts: ["shop.test"]; otherwise set it in backends`,
		"host: shop.test\nfiles: {node_dir: /srv}":                 `use hosts: ["shop.test"]`,
		"host: shop.test\nsplit: [{weight: 1, backends: ['a:1']}]": `use hosts: ["shop.test"]`,
		"host: b\nport: 1\nbackends: ['a:1']":                      "host: cannot be combined with backends: set it in backends",

		"headers: {X-Frame-Options: DENY}":                    "warning: this is a response header",
		"headers: {access-control-allow-origin: a}":           "use response_headers: {set: {access-control-allow-origin: VALUE}}",
		"headers: {Cache-Control: 'public, max-age=60'}":      "warning: this is a response header",
		"headers: {Set-Cookie: a}\nip: {allow: [10.0.0.0/8]}": "warning: this is a response header",
		"query: {'${NAME}': a}":                               "query: warning: ${NAME} is literal text in a key",
		"request_headers: {set: {'X-${NAME}': a}}":            "set: warning: ${NAME} is literal text in a key",
	} {
		if _, problems := Parse([]byte(routeEntry(route)), nil); !strings.Contains(joined(problems), want) {
			t.Errorf("%s: got %q, want %q", route, problems, want)
		}
	}
	wantProblems(t, routeEntry("headers: {Cache-Control: no-cache, Content-Type: a/b, Server-Id: a, X-Age: a, "+
		"Access-Control-Request-Method: PUT}\nquery: {$filter: a, location: b}"), nil)
}
