package config

import (
	"maps"
	"slices"
	"strings"
	"testing"
)

func TestPrioritiesSeparateRoutes(t *testing.T) {
	got, problems := parse([]byte(`server:
  reverse_proxy:
    - {path: /a, methods: [GET], port: 1, priority: 10}
    - {path: /a, methods: [GET], port: 2, priority: "10"}
    - {path: /a, port: 3}
    - {path: /a, port: 4, priority: 0}
    - {path: /, port: 5, priority: -1}
`), nil, today)
	if got == nil {
		t.Fatal(joined(problems))
	}
	want := []string{"/ [priority -1]", "/a", "/a [GET priority 10]"}
	if names := slices.Sorted(maps.Keys(got.Routes)); !slices.Equal(names, want) {
		t.Fatalf("got routes %q, want %q", names, want)
	}
	for i, priority := range []int32{-1, 0, 10} {
		if p := got.Routes[want[i]].GetPriority(); p != priority {
			t.Errorf("%s: got priority %d, want %d", want[i], p, priority)
		}
	}
}

func TestPriorityProblems(t *testing.T) {
	const invalid, hidden = "expected an integer", "unreachable route"
	for routes, want := range map[string]string{
		"{priority: 1.5}":        invalid,
		"{priority: high}":       invalid,
		"{priority: 010}":        invalid,
		"{priority: [1]}":        invalid,
		"{priority: 2147483648}": invalid,

		"{path: /, priority: 1}, {path: /a}":                                                   hidden,
		"{path: /a, priority: 1}, {path: /a}":                                                  hidden,
		"{path: /a}, {path: /a/b, match: exact, priority: -1}":                                 hidden,
		"{priority: 1}, {path: x$, match: regex, hosts: [a.com], port: 1}":                     hidden,
		"{hosts: ['*.a.com'], port: 1, priority: 1}, {hosts: [b.a.com], port: 2}":              hidden,
		"{path: /, priority: 2}, {path: x$, match: regex, priority: 2}":                        hidden,
		"{path: ^/a/b, match: regex}, {path: ^/a, match: regex, priority: 1}":                  hidden,
		"{path: /}, {path: x$, match: regex, priority: 1}":                                     "",
		"{path: /, priority: -1}, {path: x$, match: regex}":                                    "",
		"{path: ^/a, match: regex}, {path: ^/a/b, match: regex, priority: 1}":                  "",
		"{path: /a, match: exact, priority: 1}, {path: /a}":                                    "",
		"{methods: [GET], priority: 1}, {path: /a}":                                            "",
		"{hosts: ['*.a.com'], port: 1, priority: 1}, {hosts: [a.com], port: 2}":                "",
		"{methods: [GET, PUT]}, {methods: [PUT], priority: 1}":                                 "",
		"{path: /a, redirect: {to: /a/b}}, {path: b$, match: regex, priority: 1}":              "",
		"{path: /a, redirect: {to: /a/b}, priority: 1}, {path: /b}":                            "causing a redirect loop",
		"{path: /a, redirect: {to: /a/b}, priority: 1}, {path: /a/b, priority: 1}":             "",
		"{path: /a, redirect: {to: /a/b}}, {path: b$, match: regex, priority: -1}, {path: /c}": "causing a redirect loop",
	} {
		_, problems := parse([]byte("server: {reverse_proxy: ["+routes+"]}"), nil, today)
		if got := joined(problems); want == "" && got != "" || !strings.Contains(got, want) {
			t.Errorf("%s: got %q, want %q", routes, got, want)
		}
	}
}
