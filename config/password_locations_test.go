package config

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/config/credentials"
	"github.com/pyserve/pyserve/config/model"
)

func passwordDocument(routes, locations string) string {
	return "server:\n  reverse_proxy: [" + routes + "]\n  locations: " + locations + "\n"
}

const (
	annsAuth = "{auth: {type: basic, username: ann, password: hunter2}}"
	ann      = "{/docs.html: " + annsAuth + "}"
)

// protected returns the password-protected routes, sorted.
func protected(r *model.Resources) string {
	var names []string
	for _, name := range slices.Sorted(maps.Keys(r.Routes)) {
		if r.Routes[name].Auth != nil {
			names = append(names, name)
		}
	}
	return strings.Join(names, ", ")
}

func TestLocationPassword(t *testing.T) {
	for routes, backend := range map[string]string{
		"{path: /a}":             "",
		"{path: /, host: files}": "files:80",
		"{path: /, host: a}, {path: /docs.html, host: files}": "files:80",
		"{path: /docs.html, match: exact, host: files}":       "files:80",
		"{path: ^/d, match: regex, host: files}":              "files:80",
		"{path: /, host: files, auth: off}":                   "files:80",
	} {
		r := mustParse(t, passwordDocument(routes, ann), nil)
		if got := protected(r); got != "= /docs.html" {
			t.Errorf("%s: protected are %q", routes, got)
			continue
		}
		route := r.Routes["= /docs.html"]
		if b := r.Pools[route.Pool].GetBackends(); backend == "" && route.GetRespond().GetStatus() != 404 ||
			backend != "" && model.BackendAddress(b[0]) != backend {
			t.Errorf("%s: %v, %v", routes, route, b)
		}
		users, _, problems := credentials.ParseUsers(r.Files[route.Auth.GetBasic().UsersFile])
		if problems != nil || !users.Check("ann", "hunter2") || users.Check("ann", "hunter3") {
			t.Errorf("the users are %q, %v", r.Files, problems)
		}
	}
	document := passwordDocument("{path: /}", ann)
	if stored := StoredFiles([]byte(document), mustParse(t, document, nil)); len(stored) > 0 {
		t.Errorf("files are stored for a document without any: %v", names(stored))
	}
	mustParse(t, strings.ReplaceAll(document, "hunter2", "'pa$WORD1'"), nil)
	own := mustParse(t, passwordDocument("{path: /docs.html, match: exact, auth: off}", ann), nil)
	if got := protected(own); got != "" {
		t.Errorf("auth: off is not observed: %s", got)
	}
}

func TestProtectedPathIsForwardedAsBefore(t *testing.T) {
	const rule = "extensions: [{type: security, config: {rate_limiting: {rules: {/a/b: {burst: 5}}}}}]\n"
	for document, want := range map[string]string{
		passwordDocument("{path: /}", "{/a/b/c: "+annsAuth+"}"):                        " false",
		passwordDocument("{path: /a}", "{/a/b/c: "+annsAuth+"}"):                       "/a true",
		passwordDocument("{path: /a}", "{/a/b/c: "+annsAuth+"}") + rule:                "/a true",
		passwordDocument("{path: /a, strip_path: false}", "{/a/b/c: "+annsAuth+"}"):    " false",
		passwordDocument("{path: ^/a, match: regex}", "{/a/b/c: "+annsAuth+"}"):        " false",
		passwordDocument("{path: /}", "{/a/b/c: "+annsAuth+"}") + routingOf("~^/api/"): " false",
	} {
		route := mustParse(t, document, nil).Routes["= /a/b/c"]
		if got := fmt.Sprint(route.GetStripPrefix(), " ", route.GetStripPath()); got != want {
			t.Errorf("%s%s, want %s", document, got, want)
		}
	}
}

func routingOf(pattern string) string {
	return "extensions: [{type: routing, config: {regex_locations: {'" + pattern + "': {proxy_pass: 'http://api'}}}}]\n"
}

func TestPasswordsAreNotQuoted(t *testing.T) {
	for _, password := range []string{"“hunter2”", "hunter2\u00A0", "\u00A0hunter2", "[hunter2]", "{hunter2: 1}"} {
		_, problems := parse([]byte(passwordDocument("{path: /}",
			"{/a: {auth: {type: basic, username: ann, password: "+password+"}}}")), nil, today)
		if got := joined(problems); !problems.HasErrors() || strings.Contains(got, "hunter2") {
			t.Errorf("%s: %s", password, got)
		}
	}
}

func TestLocationsThatCannotBeProtected(t *testing.T) {
	for locations, want := range map[string]string{
		`{/a: {proxy_pass: "http://b"}}`: `."/a": server.locations supports only passwords: ` +
			`add a route under server.reverse_proxy, or a location in a routing extension's regex_locations`,
		"[{/docs: {auth: {password: hunter2}}}]": ": is not a mapping of paths: " +
			"expected {/docs: {auth: {type: basic, username: ann, password: …}}}",
		"{/a: {auth: {type: digest, username: ann, password: hunter2}}}": `."/a".auth: ` +
			`the Python server rejects every request unless the type is basic: set type: basic`,
		"{/a: {auth: {type: basic, username: ann}}}":                   `."/a".auth: requires a password and a username without a colon`,
		"{a: {auth: {type: basic, username: ann, password: hunter2}}}": `.a: "a" does not begin with "/": use "/a"`,
	} {
		wantProblems(t, passwordDocument("{path: /}", locations), nil, "3: server.locations"+want)
		if len(MissingRestrictions([]byte(passwordDocument("{path: /}", locations)), &model.Resources{})) == 0 {
			t.Errorf("%s is no restriction in a stored document", locations)
		}
	}
	for routes, want := range map[string]string{
		"{path: /, hosts: [a]}": "the route on line 2 matches some of these requests: " +
			"set auth in that route, or add a route for /docs.html with the same conditions",
		"{path: '^/(?P<x>.*)', match: regex}": "the route on line 2 matches these requests: add a route for /docs.html with auth",
	} {
		_, problems := parse([]byte(passwordDocument(routes, ann)), nil, today)
		if got := joined(problems); !strings.Contains(got, want) || !problems.HasErrors() {
			t.Errorf("%s: %s", routes, got)
		}
	}
	for _, none := range []string{"", "{}", "[]"} {
		wantProblems(t, passwordDocument("{path: /}", none), nil)
	}
}
