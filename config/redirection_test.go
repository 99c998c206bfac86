package config

import (
	"strings"
	"testing"
)

func redirecting(instructions, rest string) string {
	return "server:\n  redirect_instructions: " + instructions + "\n" + rest
}

func TestRedirectInstructionsBecomeRoutes(t *testing.T) {
	for _, document := range []string{
		redirecting("[{/old: /new}]", ""),
		redirecting("{/old: /new}", ""),
		"redirect_instructions:\n  - /old: /new\n",
		redirecting("[{/old: /other}, {/old: /new}]", ""),
		redirecting("[{/old: /new}]", "  reverse_proxy: [{path: /olds}, {path: /, methods: [POST]}, {path: /old, hosts: [a.example.com]}]"),
		redirecting("[{/old: /new}]", routing(`"__default__": {proxy_pass: "http://b"}`+"\n"+`"~^/o": {root: ./static}`)),
	} {
		r := mustParse(t, document, nil)
		route := r.Routes["= /old"]
		if got := route.GetRedirect(); got.GetTo() != "/new" || got.GetStatus() != 302 {
			t.Errorf("%s\ngives %v", document, route)
		}
	}
	r := mustParse(t, redirecting(`[{/shop: "https://shop.example.com/{a}?b"}]`, ""), nil)
	if got := r.Routes["= /shop"].GetRedirect().GetTo(); got != "https://shop.example.com/{{a}?b" {
		t.Errorf("the target with a brace is %q", got)
	}
}

// PyServe tries redirects last.
func TestRedirectOfAMatchedPathIsNeverUsed(t *testing.T) {
	const instead = " matches /old/a first. To redirect anyway, add {path: /old/a, match: exact, " +
		"redirect: {to: \"/new\", status: 302}} under server.reverse_proxy"
	const never = `2: server.redirect_instructions[0]."/old/a": warning: is unreachable, even in the Python server: the route on line `
	for _, path := range []string{"/", "/old", "/old/a", "{path: /old/a, match: exact}"} {
		if path[0] != '{' {
			path = "{path: " + path + "}"
		}
		document := redirecting("[{/old/a: /new}]", "  reverse_proxy: ["+path+"]\n")
		wantProblems(t, document, nil, never+"3"+instead)
		if r := mustParse(t, document, nil); len(r.Routes) != 1 {
			t.Errorf("%s: routes are %q", path, names(r.Routes))
		}
	}
	for _, location := range []string{"=/old/a", "~^/old", "/", "^~/old/"} {
		wantProblems(t, redirecting("[{/old/a: /new}]", routing(`"`+location+`": {return: 200 ok}`)), nil, never+"7"+instead)
	}
}

func TestRedirectInstructionProblems(t *testing.T) {
	for written, want := range map[string]string{
		"[{old: /new}]": `[0].old: "old" does not begin with "/": use "/old"`,
		"[{/old: new}]": `[0]."/old": "new": the target is not an absolute URL or path: ` +
			`it must begin with https://, http://, / or {path}`,
		"[{/old: //example.com}]": `[0]."/old": "//example.com": the target begins with // and has no scheme: use https:// or http://`,
		"[{/old: }]":              `[0]."/old": missing value: expected the redirect target, such as /old: /new`,
		"[{/old: /a b}]":          `[0]."/old": "/a b" is not a valid redirect target: expected a URL or a path without spaces`,
		"[/old]":                  `[0]: "/old" is not valid here: expected a path and its target, such as /old: /new`,
		"/old":                    `: "/old" is not valid here: expected a list such as [/old: /new]`,
	} {
		document := redirecting(written, "  reverse_proxy: [{path: /a}]")
		wantProblems(t, document, nil, "2: server.redirect_instructions"+strings.Replace(want, ": ", ": warning: has no effect: ", 1))
	}
	wantProblems(t, redirecting("[{/old: /a}, {/old: /b}]", "  reverse_proxy: [{path: /b}]"), nil,
		`2: server.redirect_instructions[0]."/old": warning: has no effect: /old is also defined on line 2, and the last entry takes precedence`)
}

func TestRedirectTargetsWithoutRoute(t *testing.T) {
	const at = `2: server.redirect_instructions[0]."/a": `
	const nowhere = at + "warning: redirects to /b, which no route matches: " +
		"add a route, or set server.serve_static: true to publish static_dir"
	for _, c := range []struct{ to, rest, want string }{
		{"/b", "", nowhere},
		{"/b?x=1#y", "  reverse_proxy: [{path: /bc}]\n", nowhere},
		{"/b", "  reverse_proxy: [{path: /b, port: 80, hosts: [a.example.com]}]\n", ""},
		{"/b/c", "  reverse_proxy: [{path: /b}]\n", ""},
		{"/b", routing(`"__default__": {proxy_pass: "http://b"}`), ""},
		{"https://example.com/b", "", ""},
		{"/a", "", at + "warning: creates a redirect loop back to /a: use a different target"},
	} {
		var want []string
		if c.want != "" {
			want = append(want, c.want)
		}
		wantProblems(t, redirecting("[{/a: '"+c.to+"'}]", c.rest), nil, want...)
	}
	if _, problems := parse([]byte(redirecting("[{/a: /b}, {/b: /a}]", "")), nil,
		today); !strings.Contains(joined(problems), "redirect loop") {
		t.Errorf("got %q for two redirects that lead to each other, want a warning", problems)
	}
}
