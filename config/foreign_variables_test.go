package config

import "testing"

func TestVariablesAndPatternsOfOtherPrograms(t *testing.T) {
	const at = "3: server.reverse_proxy[0]."
	for written, want := range map[string]string{
		`request_headers: {set: {X-A: "%{HTTP_HOST}"}}`: `request_headers.set.X-A: "%{HTTP_HOST}" is literal text here: use {host}`,
		`request_headers: {set: {X-A: "%DOWNSTREAM_REMOTE_ADDRESS%"}}`: `request_headers.set.X-A: warning: ` +
			`"%DOWNSTREAM_REMOTE_ADDRESS%" is literal text here: use {client_ip}`,
		`request_headers: {set: {X-A: "%[src]"}}`: `request_headers.set.X-A: warning: "%[src]" is literal text here: use {client_ip}`,
		`request_headers: {set: {X-A: "{{ .Values.a }}"}}`: `request_headers.set.X-A: warning: ` +
			`"{{ .Values.a }}" is an unfilled placeholder: replace it with the value, or declare it under variables and use "${NAME}" in quotes`,
		`request_headers: {set: {X-A: $client_ip}}`: `request_headers.set.X-A: warning: $client_ip is literal text here: use {client_ip}`,
		`{path: /a, redirect: {to: "/new/:splat"}}`: `redirect.to: warning: ":splat" is literal text here: ` +
			`use {path}, or set match: regex with a group, such as "^/old/(?P<rest>.*)", and use {rest}`,
		`{path: /a, redirect: {to: '/new/\1'}}`: `redirect.to: \1 is not a capture group here: use $1`,
		`headers: {":authority": a.com}`:        `headers.":authority": :authority is not a header: use hosts`,
		`headers: {X-A: "*"}`: `headers.X-A: warning: "*" is compared literally: ` +
			`use {present: true} to match every value`,
		`headers: {X-A: "~^2"}`:           `headers.X-A: warning: "~^2" is compared literally: use {regex: '^2'}`,
		`query: {a: "/^2$/"}`:             `query.a: warning: "/^2$/" is compared literally: use {regex: '^2$'}`,
		`{match: regex, path: "/api/**"}`: `path: "/api/**" is a prefix: use match: prefix and path: /api`,
		`{match: regex, path: "^/(?!a)"}`: `path: "^/(?!a)" has a lookaround, ` +
			`which RE2 does not support: match the excluded paths in an earlier route`,
	} {
		wantProblems(t, routeEntry(written), nil, at+want)
	}
	if r := only(t, routeEntry(`{path: "^/a/(?P<id>.*)", match: regex, `+
		`request_headers: {set: {X-A: "$id ${id}"}}}`)); r.RequestHeaders.Set[0].Value != "{id} {id}" {
		t.Error(r.RequestHeaders)
	}
	mustParse(t, routeEntry(`headers: {If-Match: "*"}`), nil)
}
