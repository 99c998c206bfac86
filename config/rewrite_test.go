package config

import (
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

func TestRewrite(t *testing.T) {
	field := func(name, value string) *resourcev1.Field { return &resourcev1.Field{Name: name, Value: value} }
	for written, want := range map[string]*resourcev1.Rewrite{
		`{regex: "^/v1/(.*)", to: "/{1}"}`:                      {Regex: "^/v1/(.*)", To: "/{1}"},
		`{regex: "^/v1/(.*)", to: "/$1"}`:                       {Regex: "^/v1/(.*)", To: "/{1}"},
		`{regex: "^/v1/(?P<rest>.*)", to: '/\1/${rest}/$host'}`: {Regex: "^/v1/(?P<rest>.*)", To: "/{1}/{rest}/{host}"},
		`{regex: "^/(?P<404>.*)", to: "/a/{404}"}`:              {Regex: "^/(?P<404>.*)", To: "/a/{404}"},
		`{regex: "^/v1", to: ""}`:                               {Regex: "^/v1"},
		`{to: /index.html}`:                                     {To: "/index.html"},
		`{add_prefix: /app/}`:                                   {AddPrefix: "/app"},
		`{query: {set: {b: "{client_ip}", a: 1}, remove: [d, c]}}`: {Query: &resourcev1.QueryEdits{
			Set: []*resourcev1.Field{field("a", "1"), field("b", "{client_ip}")}, Remove: []string{"c", "d"}}},
		`{regex: "^/s/(.*)", to: /s, query: {set: {q: "$1"}}}`: {Regex: "^/s/(.*)", To: "/s",
			Query: &resourcev1.QueryEdits{Set: []*resourcev1.Field{field("q", "{1}")}}},
		`{add_prefix: "", query: {set: {}, remove: []}}`: nil,
		"off": nil,
	} {
		if got := only(t, routeEntry("rewrite: "+written)).Rewrite; !proto.Equal(got, want) {
			t.Errorf("%s: %v, want %v", written, got, want)
		}
	}
	route := only(t, routeEntry(`{path: "^/u/(?P<id>[0-9]+)$", match: regex, rewrite: {to: "/user", query: {set: {id: "{id}"}}}}`))
	if got := route.Rewrite.Query.Set[0].Value; got != "{id}" {
		t.Errorf("the group of the route is %q", got)
	}
}

func TestInvalidRewrite(t *testing.T) {
	const at = "3: server.reverse_proxy[0].rewrite."
	for written, want := range map[string]string{
		`{regex: "^/v1/(.*"}`:   at + `regex: "^/v1/(.*" is not a valid RE2 regex: missing closing ) in "^/v1/(.*"`,
		`{regex: "^/v1/(.*)"}`:  at + `regex: missing replacement: add one, such as to: "/{1}"`,
		`{regex: "^v1", to: /}`: at + `regex: warning: no path matches "^v1": every path begins with /: use "^/v1"`,
		`{regex: "^/v1/", to: ""}`: at +
			`to: "": yields "x" for the path "/v1/x", and the result does not begin with "/": add a leading "/"`,
		`{regex: "^/v1/(.*)", to: "/{2}"}`: at +
			`to: "/{2}": {2} is not a known variable: name the group, such as (?P<id>.*), and use {id}`,
		`{to: "/$1"}`: at + `to: warning: $1 is not a capture group: set regex with a group, such as "^/old/(.*)", and use {1}`,
		`{regex: "^/s/(.*)", to: "/s?q={1}"}`: at +
			`to: "/s?q={1}": a path cannot contain "?": set parameters under query, such as query: {set: {id: "{1}"}}`,
		`{to: "/a b"}`: at + `to: "/a b": contains an invalid path character: percent-encode it, as in "/a%20b"`,
		`{to: "/a/../b"}`: at +
			`to: "/a/../b": is not a normalized path: remove . and .. segments and use uppercase percent-encodings`,
		`{to: "{query}"}`:         at + `to: "{query}": {query} is not allowed in a path: remove it, as the query is always forwarded`,
		`{add_prefix: app}`:       at + `add_prefix: "app": does not begin with "/": add a leading "/"`,
		`{query: {set: {a: {}}}}`: at + `query.set.a: missing file name: expected {file: NAME}, or a string`,
	} {
		wantProblems(t, routeEntry("rewrite: "+written), nil, want)
	}
	wantProblems(t, routeEntry(`{path: /v1, rewrite: {regex: "^/v1/(.*)", to: "/{1}"}}`), nil,
		"3: server.reverse_proxy[0].rewrite: warning: strip_path has already removed /v1: set strip_path: false, or omit it from the regex")
}

func TestReplacedHeaders(t *testing.T) {
	got := only(t, routeEntry(`request_headers: {replace: {X-B: {regex: a, to: ""}, `+
		`Destination: {regex: "^https://([^/]+)", to: "http://$1:{client_ip}"}}}`)).RequestHeaders
	want := &resourcev1.FieldEdits{
		Replace: []*resourcev1.FieldReplacement{
			{Name: "Destination", Regex: "^https://([^/]+)", To: "http://{1}:{client_ip}"}, {Name: "X-B", Regex: "a"},
		},
	}
	if !proto.Equal(got, want) {
		t.Errorf("%v", got)
	}
	const at = "3: server.reverse_proxy[0].response_headers.replace"
	for written, want := range map[string]string{
		"{Location: {regex: a}}":              at + `.Location: missing regex or to: set both, such as {regex: "^https:", to: "http:"}`,
		"{Location: {regex: (, to: a}}":       at + `.Location.regex: "(" is not a valid RE2 regex: missing closing ) in "("`,
		`{Location: {regex: a, to: "b\r\n"}}`: at + `.Location.to: in double quotes \r and \n are control characters: use single quotes`,
		"{Location: {regex: a, to: '{1}'}}": at +
			`.Location.to: "{1}": {1} is not a known variable: name the group, such as (?P<id>.*), and use {id}`,
		"{Connection: {regex: a, to: b}}": at + ".Connection: Connection is a hop-by-hop header, which the proxy handles: remove it",
		"[a]": at +
			`: a list is not valid here: expected a mapping such as {Destination: {regex: "^https:", to: "http:"}}`,
	} {
		wantProblems(t, routeEntry("response_headers: {replace: "+written+"}"), nil, want)
	}
}

func TestVariablesInABody(t *testing.T) {
	for body, want := range map[string]bool{
		`{"id": 5}`: false, "{{path}}": false, "{id}": false, "{ path }": false, "from {client_ip}": true, `{"path": "{path}"}`: true,
	} {
		document := routeEntry("respond: {body: '" + body + "'}")
		if got := only(t, document); got.RespondVariables != want || got.Respond.Body != body {
			t.Errorf("%s: %v", body, got)
		}
	}
	secret := mustParse(t, routeEntry("respond: {body: {file: a}}"), map[string][]byte{"a": []byte("{path}")})
	if secret.Routes["/"].RespondVariables {
		t.Error("a body from a file has variables")
	}
}

func TestSecretsInAQuery(t *testing.T) {
	const document = `server: {reverse_proxy: [{path: /a, rewrite: {query: {set: {key: {file: k}, lang: en}}}}]}`
	r := mustParse(t, document, map[string][]byte{"k": []byte("a{b&c\n")})
	if !r.Secrets["a{{b&c"] {
		t.Fatalf("the secrets are %v", r.Secrets)
	}
	if got := r.Secrets.RedactTarget("/a?x=1&key=a%7Bb%26c&lang=en"); got != "/a?x=1&key=(secret)&lang=en" {
		t.Error(got)
	}
	lines := model.PoliciesOf(r.Routes["/a"], r.Pools["/a"])
	if !slices.ContainsFunc(lines, func(line string) bool {
		return strings.Contains(r.Secrets.RedactPolicy(line), `"key", value "(secret)"`)
	}) {
		t.Errorf("%q", lines)
	}
	if stored := StoredFiles([]byte(document), r); !IsStored(stored, "k") {
		t.Errorf("stored are %v", names(stored))
	}
}

func TestBodyVariablesAreCounted(t *testing.T) {
	for between, separated := range map[string]bool{"": false, "-": true} {
		body := func(n int) string {
			return routeEntry("respond: {body: '" + strings.Repeat("{path}"+between, n) + "'}")
		}
		mustParse(t, body(16), nil)
		if _, problems := Parse([]byte(body(17)), nil); !strings.Contains(joined(problems), "more than 16 variables") {
			t.Errorf("17 variables, separated %v: %s", separated, joined(problems))
		}
	}
}
