package config

import (
	"fmt"
	"strings"
	"testing"
)

func TestEmptyConfigs(t *testing.T) {
	for name, test := range map[string]struct{ document, want string }{
		"empty":          {"", "1: empty config: add a server section"},
		"blank":          {"\n\n  \n", "1: empty config: add a server section"},
		"comments alone": {"# nothing\n", "1: empty config: add a server section"},
		"null":           {"~\n", "1: empty config: add a server section"},
		"marker alone":   {"---\n", "2: empty config: add a server section"},
	} {
		t.Run(name, func(t *testing.T) { wantProblems(t, test.document, nil, test.want) })
	}
}

func TestDuplicateKeysNameBothLines(t *testing.T) {
	wantProblems(t, "server:\n  port: 80\n  host: a\n  port: 81\n", nil,
		`4: server: duplicate key "port", first on line 2: keep only one`)
	wantProblems(t, routeEntry("path: /a\nport: 1\npath: /b"), nil,
		`5: server.reverse_proxy[0]: duplicate key "path", first on line 3: keep only one, or begin a new route with "- "`)
	var many strings.Builder
	for i := range 40 {
		fmt.Fprintf(&many, "k%d: 1\n", i)
	}
	_, problems := Parse([]byte("http:\n  "+strings.ReplaceAll(many.String(), "\n", "\n  ")+"k3: 2\n"), nil)
	if got, want := problems[1].String(), `42: http: duplicate key "k3", first on line 5: keep only one`; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestAliasesAndMergeKeys(t *testing.T) {
	r := mustParse(t, `
server:
  reverse_proxy:
    - &base
      path: /a
      host: a.internal
      preserve_host: true
      health_check: &check {type: http}
    - <<: *base
      path: /b
    - <<: [{port: 81, host: c.internal}, *base]
      path: /c
    - path: /d
      health_check: *check
`, nil)
	want := "/a -> a.internal:80 (host kept)\n/b -> a.internal:80 (host kept)\n/c -> c.internal:81 (host kept)\n/d -> localhost:80"
	if got := outline(r); got != want {
		t.Errorf("got:\n%s\nwant:\n%s", got, want)
	}
	if r.Pools["/d"].HealthCheck.Path != "/" {
		t.Error("the alias of a health check was lost")
	}
}

func TestUnreadableTrees(t *testing.T) {
	bomb := "a: &a [x,x,x,x,x,x,x,x,x,x]\n"
	for i := 'b'; i <= 'k'; i++ {
		bomb += fmt.Sprintf("%c: &%c [%s]\n", i, i, strings.TrimSuffix(strings.Repeat(fmt.Sprintf("*%c,", i-1), 10), ","))
	}
	for name, test := range map[string]struct{ document, want string }{
		"alias bomb":      {"server: {}\n" + bomb, "8: g: more than 6,000,000 values after alias expansion: use fewer aliases"},
		"alias of itself": {"server: &s\n  a: *s\n", "2: server.a: the alias *s is recursive: replace it with a value"},
		"merge of itself": {"server: &s\n  <<: *s\n", `2: server."<<": the alias *s is recursive: replace it with a value`},
		"merge of text":   {"server:\n  <<: x\n", `2: server: "<<" merges only mappings: expected an alias of a mapping, such as *defaults`},
		"flow depth": {"ssl: " + strings.Repeat("[", 100) + strings.Repeat("]", 100),
			"1: ssl" + strings.Repeat("[0]", 63) + ": nested too deeply"},
		"library depth": {strings.Repeat("[", 20000), "1: nested too deeply"},
		"list as a key": {"server: {}\n[a]: b\n", `2: non-string key: use "key: value", and quote text that begins with { or [`},
		"own tag":       {"server: !!python/object {}\n", `1: server: unknown tag "!!python/object": remove it`},
		"binary tag":    {"server: {host: !!binary aGVsbG8=}\n", `1: server.host: unknown tag "!!binary": remove it`},
	} {
		t.Run(name, func(t *testing.T) {
			_, problems := Parse([]byte(test.document), nil)
			if !strings.Contains(joined(problems), test.want) || !problems.HasErrors() {
				t.Errorf("got:\n%s\nwant among them:\n%s", joined(problems), test.want)
			}
		})
	}
}
