package config

import "testing"

func TestLiteralTextHasNoVariables(t *testing.T) {
	const text, template = "/$uri/$1/${host}/$LATEST/{path}", "/$uri/$1/${{host}/$LATEST/{{path}"
	const literal = "{literal: '" + text + "'}"
	document := routeEntry(`
match: regex
path: ^/(a)
request_headers: {set: {X-A: ` + literal + `}, add: {X-B: [` + literal + `]}, replace: {X-C: {regex: (a), to: ` + literal + `}}}
rewrite: {query: {set: {q: ` + literal + `}}}`)
	wantWarning(t, document, "")
	route := only(t, document)
	redirect := only(t, routeEntry("{path: /old, redirect: {to: "+literal+"}}"))
	location := only(t, routing(`/a: {proxy_pass: "http://b", headers: [{literal: 'X-A: `+text+`'}]}`))
	for key, got := range map[string]string{
		"set": route.RequestHeaders.Set[0].Value, "add": route.RequestHeaders.Add[0].Value, "replace": route.RequestHeaders.Replace[0].To,
		"query": route.Rewrite.Query.Set[0].Value, "redirect": redirect.Redirect.To, "location": location.RequestHeaders.Set[0].Value,
	} {
		if got != template {
			t.Errorf("%s: got %q, want %q", key, got, template)
		}
	}
}

func TestLiteralBody(t *testing.T) {
	const want = "const {host} = location\n"
	document := routeEntry("respond:\n  body:\n    literal: |\n      " + want)
	wantWarning(t, document, "")
	route := only(t, document)
	if got := route.Respond.Body; got != want {
		t.Errorf("got the body %q, want %q", got, want)
	}
	if route.RespondVariables {
		t.Error("the body has variables")
	}
}

func TestLiteralTextIsStillValidated(t *testing.T) {
	for _, route := range []string{
		`request_headers: {set: {X-A: {literal: "a\r\nX-B: b"}}}`,
		"request_headers: {set: {X-A: {literal: a, file: ./b}}}",
		"request_headers: {set: {X-A: {literal: }}}",
		"redirect: {to: {literal: //other.example}}",
	} {
		if resources, _ := Parse([]byte(routeEntry(route)), nil); resources != nil {
			t.Errorf("%s is accepted, want an error", route)
		}
	}
}

func TestAccidentalVariablesInBodies(t *testing.T) {
	const warning = "in the body is expanded as a variable"
	for body, want := range map[string]string{
		"const {host} = location":                   warning,
		"import {query} from db":                    warning,
		"fetch(`${path}/x`)":                        warning,
		"app.get(({query}) => 1)":                   warning,
		"<script>send(url, {method})</script>":      warning,
		`{"href": "/files/{path}"}`:                 warning,
		"version {versoin}":                         "did you mean {version}?",
		"{path} was not found on {host}":            "",
		`{"ip": "{client_ip}", "v": {version}}`:     "",
		`<script>const ip = "{client_ip}"</script>`: "",
		"const {{host}} = {other}":                  "",
	} {
		wantWarning(t, routeEntry("{match: regex, path: '^/(?P<version>.)', respond: {body: '"+body+"'}}"), want)
	}
}

func TestAccidentalVariablesInHeaders(t *testing.T) {
	const warning = "{literal: TEXT}"
	for header, want := range map[string]string{
		"X-Doc: 'see $uri for details'":           warning,
		"X-Doc: '$$uri'":                          warning,
		`X-Doc: '\$uri'`:                          warning,
		"X-Sum: 'a7$args'":                        warning,
		"Authorization: 'Basic/$host'":            "a $ in the value is expanded as a variable",
		"X-Original: $uri":                        "",
		"X-Original: 'https://a.example$uri'":     "",
		"X-Original: $host$uri$is_args$args":      "",
		"X-Client: 'for=$remote_addr;host=$host'": "",
		"X-Note: 'sent by {client_ip}'":           "",
	} {
		wantWarning(t, routeEntry("request_headers: {set: {"+header+"}}"), want)
	}
}
