package config

import (
	"slices"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/config/diff"
)

func TestDiffShowsMatches(t *testing.T) {
	const narrowed = "\n  note: no longer matches everything that it matched"
	const changed, backend = "changed route a\n  ", "\n  backends: + localhost:80"
	const all = "name: a, hosts: [x.test], path: '\\.php$', match: regex, methods: [GET], priority: 2, " +
		"headers: {X-V: '2', X-Token: s3cret}, query: {b: {present: false}, c: {regex: '^\\d'}}"
	const described = `hosts: [x.test]
  path: '\.php$'
  match: regex
  methods: [GET]
  headers: {x-token: "(secret)", x-v: "2"}
  query: {b: {present: false}, c: {regex: '^\d'}}
  priority: 2`
	for _, test := range []struct{ old, new, want string }{
		{"{}", "{}, {" + all + "}", "created route a\n  " + described + backend},
		{"{}, {" + all + "}", "{}", "removed route a\n  " + described},
		{"{name: a, path: /api}", "{name: a, path: /apl}", changed + "path: /api → /apl" + narrowed},
		{"{name: a, hosts: [x]}", "{name: a, hosts: [y]}", changed + "hosts: + y\n  hosts: - x" + narrowed},
		{"{name: a, hosts: [x]}", "{name: a, cache: true}", changed + "hosts: [x] → any\n  cache: true"},
		{"{name: a, headers: {V: '1'}}", "{name: a, headers: {V: '2'}}", changed + `headers: v "1" → "2"` + narrowed},
		{"{name: a, query: {key: s3cret}}", "{name: a, query: {key: 0ther}}", changed + "query: key (secret) changed" + narrowed},
		{"{name: a, query: {key: s3cret}}", "{name: a, query: {kye: s3cret}}",
			changed + `query: kye none → "(secret)"` + "\n  " + `query: key "(secret)" → none` + narrowed},
		{"{name: a}", "{name: a, headers: {X: 3f786850e387550fdab836ed}}", changed + `headers: x none → "(secret)"` + narrowed},
		{"{name: b, path: /x}", "{name: a, path: /x}", changed + "name: a"},
		{"{name: a, path: /x}, {name: b, path: /y}", "{name: a, path: /y}, {name: b, path: /x}",
			changed + "path: /x → /y\nchanged route b\n  path: /y → /x"},
		{"{name: a, path: /x}", "{name: a, path: /y}, {name: b, path: /x}",
			changed + "path: /x → /y\ncreated route b\n  path: /x" + backend},
	} {
		routes := func(entries string) string { return "server: {reverse_proxy: [" + entries + "]}" }
		got := changesText(diff.Resources(mustParse(t, routes(test.old), nil), mustParse(t, routes(test.new), nil)))
		if got != test.want {
			t.Errorf("%s → %s: got\n%s\nwant\n%s", test.old, test.new, got, test.want)
		}
	}
}

// Each pair is a route and a strictly wider one (<), an equivalent one (=) or neither (|).
func TestNarrowedRoutes(t *testing.T) {
	const regex = "match: regex, path: "
	http := []string{
		"hosts: [a.test] < hosts: [a.test, b.test]", "hosts: [a.b.test] < hosts: ['*.test']", "hosts: [a.test] < ",
		"hosts: ['*.a.test'] < hosts: ['*.test']", "hosts: [a.test] | hosts: ['*.a.test']",
		"path: /a/b < path: /a", "path: /a < path: /", "path: /ab | path: /a", "path: /a, match: exact < path: /a",
		"path: /a/b, match: exact | path: /a, match: exact", "path: /a/, match: exact < path: /a",
		"methods: [GET] < methods: [GET, PUT]", "methods: [GET] < ", "priority: 1 = priority: 2",
		"headers: {A: x} < ", "headers: {A: x, B: z} < headers: {A: x}", "headers: {A: x} | query: {a: x}",
		"headers: {A: x} < headers: {A: {present: true}}", "headers: {A: {present: false}} | headers: {A: {present: true}}",
		"query: {a: x} < query: {a: {regex: '^[xy]$'}}", "query: {a: {regex: x}} < query: {a: {present: true}}",
		"query: {a: ''} | query: {a: {present: false}}", "query: {a: x} = query: {a: {regex: '^x$'}}",
		regex + "'^/v[12]/' < " + regex + `'^/v\d+/'`, regex + `'\.php$' < ` + regex + `'(?i)\.(php|cgi)$'`,
		regex + "'^/a/.*x' < path: /a", regex + "'/a/' | path: /a", "path: /a < " + regex + "'^/a'", regex + "x < path: /",
		"path: /a = " + regex + "'^/a($|/)'", regex + "'x$' = " + regex + "'^/.*x$'", regex + `'\bx' < ` + regex + "x",
		"listeners: [x] < listeners: [x, main]", "listeners: [main] < ", "listeners: [x, main] = ", "listeners: [y] | ",
	}
	tcp := []string{
		"listen: 1, sni: [a.test] < listen: 1, sni: ['*.test']", "listen: 1, sni: [a.test] < listen: 1",
		"listen: 1 | listen: 11", "listen: '127.0.0.1:1' < listen: 1",
	}
	for i, pair := range append(http, tcp...) {
		format := "server: {listeners: [{name: x, port: 1, default: true}, {name: y, port: 2}], reverse_proxy: [{name: a, KEYS}]}"
		if i >= len(http) {
			format = "server: {tcp: [{name: a, backends: ['b:1'], KEYS}]}"
		}
		narrows := func(from, to string) bool {
			old, new := strings.Replace(format, "KEYS", from, 1), strings.Replace(format, "KEYS", to, 1)
			return slices.ContainsFunc(diff.Resources(mustParse(t, old, nil), mustParse(t, new, nil)),
				func(c diff.Change) bool { return c.Narrowed })
		}
		at := max(strings.Index(pair, " < "), strings.Index(pair, " = "), strings.Index(pair, " | "))
		left, relation, right := pair[:at], pair[at+1], pair[at+3:]
		if got, want := narrows(left, right), relation == '|'; got != want {
			t.Errorf("%s → %s: narrowed is %t, want %t", left, right, got, want)
		}
		if got, want := narrows(right, left), relation != '='; got != want {
			t.Errorf("%s → %s: narrowed is %t, want %t", right, left, got, want)
		}
	}
}
