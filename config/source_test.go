package config

import (
	"slices"
	"strings"
	"testing"
)

const sourced = `server: {reverse_proxy: [{path: /web, timeouts: {connect: 1s}}]}
extensions:
  - type: routing
    source: ./routes.yaml
`

func withRoutes(text string) map[string][]byte {
	return map[string][]byte{"./routes.yaml": []byte(text)}
}

func TestExtensionInASourceFile(t *testing.T) {
	r := mustParse(t, sourced, withRoutes("type: routing\nconfig:\n  regex_locations:\n    \"=/health\": {return: 200 OK}\n"))
	if got := names(r.Routes); !slices.Equal(got, []string{"/web", "= /health"}) {
		t.Errorf("routes are %q", got)
	}
	if got := namedFiles([]byte(sourced)); !slices.Equal(got, []string{"./routes.yaml"}) {
		t.Errorf("named are %q", got)
	}
}

func TestSourceFileProblems(t *testing.T) {
	const at = "4: extensions[0].source: "
	const location = "type: routing\nconfig:\n  regex_locations:\n    "
	for text, want := range map[string]string{
		location + `"/a": {proxypass: "http://b"}`: `./routes.yaml:4: config.regex_locations."/a".proxypass: ` +
			`unknown key: did you mean proxy_pass?`,
		location + `"/a": {return: 1}`: `./routes.yaml:4: config.regex_locations."/a".return: ` +
			`"1" does not begin with a status from 200 to 599: expected a value such as "200 OK"`,
		location + `"/web/": {return: 200}`: `./routes.yaml:4: config.regex_locations."/web/": the Python server ` +
			`matches this location first, but nodes would prefer the route on line 1: rewrite that route as a location, or remove it`,
		"type: routing\nsource: ./routes.yaml\n": "./routes.yaml:2: source: misplaced key: " +
			"source files cannot be nested: inline that file's content",
		"type: routing\nregex_locations: {}\n":   "./routes.yaml:2: regex_locations: misplaced key: move it under config",
		"type: routing\nextensions: []\n":        "./routes.yaml:2: extensions: misplaced key: " + wholeDocument,
		"config: {}":                             "warning: ./routes.yaml:1: missing type: set type: routing",
		"type: routing\nconfig: {a: [}\n":        `./routes.yaml:2: a value is missing or begins with a character that needs quotes`,
		"-----BEGIN PRIVATE KEY-----\nhunter2\n": `"./routes.yaml" does not contain an extension: add the type and config keys`,
		"":                                       `"./routes.yaml" is empty: add the type and config keys`,
		"type: routing\nconfig: &a {x: *a}":      "./routes.yaml:2: config.x: the alias *a is recursive: replace it with a value",
	} {
		wantProblems(t, sourced, withRoutes(text), at+want)
		r, problems := parse([]byte(sourced), memory(withRoutes(text)), today, AcceptedBefore)
		if r == nil || len(r.Routes) != 1 || len(problems) == 0 {
			t.Errorf("%q named by a document that runs already:\n%s", text, joined(problems))
		}
	}
	wantProblems(t, sourced, nil, at+`"./routes.yaml" cannot be read: file does not exist`)
	wantProblems(t, sourced+"    config: {}\n", withRoutes("type: routing"),
		"5: extensions[0].config: warning: overrides source, but the Python server reads only the file: remove one of them")
}

func TestAccessRestrictionsInASourceFile(t *testing.T) {
	document := strings.Replace(sourced, "type: routing", "type: security", 1)
	files := withRoutes("type: security\nconfig: {blocked_ips: [192.0.2.1]}\n")
	const want = "4: extensions[0].source: ./routes.yaml:2: config.blocked_ips: " + noAddressRules
	wantProblems(t, document, files, want)
	if r, problems := parse([]byte(document), memory(files), today, AcceptedBefore); r != nil || joined(problems) != want {
		t.Errorf("in a document that runs already:\n%s", joined(problems))
	}
}

// The problem names the line and file of the location that takes precedence.
func TestShadowedLocationInAnotherSourceFile(t *testing.T) {
	document := sourced + "  - {type: routing, source: ./more.yaml}\n"
	files := withRoutes("type: routing\nconfig:\n  regex_locations: {\"/a\": {return: 200}}\n")
	files["./more.yaml"] = []byte("type: routing\nconfig: {regex_locations: {\"/a\": {return: 201}}}\n")
	wantProblems(t, document, files, `5: extensions[1].source: warning: ./more.yaml:2: config.regex_locations."/a": `+
		`is unreachable, even in the Python server: the location on line 3 of ./routes.yaml matches all its requests`)
}
