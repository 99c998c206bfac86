package config

import (
	"slices"
	"strings"
	"testing"

	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

func fieldTexts(fields []*resourcev1.Field) string {
	var out []string
	for _, f := range fields {
		out = append(out, f.Name+": "+f.Value)
	}
	return strings.Join(out, ", ")
}

func TestPatternsInNginxSyntax(t *testing.T) {
	for pattern, want := range map[string]string{
		"~ ^/api/":   "~ ^/api/",
		`~* \\.js$`:  `~ (?i)\.js$`,
		"= /health":  "= /health",
		"^~ /media/": "~ ^/media/",
		" /docs/ ":   "~ ^/docs/",
		"/api/*":     "~ ^/api/",
		"/api/**":    "~ ^/api/",
		"^~ /api/*":  "~ ^/api/",
		"/api*":      "~ ^/api",
		"/*":         "~ ^/",
	} {
		if name, _, _ := onlyRoute(t, routing(`"`+pattern+`": {proxy_pass: "http://b"}`)); name != want {
			t.Errorf("%q is the route %q, want %q", pattern, name, want)
		}
	}
}

func TestNginxVariablesInProxyPass(t *testing.T) {
	for written, want := range map[string]string{
		"http://b$request_uri":        "",
		"http://b${request_uri}":      "",
		"http://b$uri$is_args$args":   "",
		"http://b$uri?$query_string":  "",
		"http://b/x$uri$is_args$args": "/x{path}",
		"http://b$is_args$args":       "",
		"http://b/c$is_args$args":     "/c",
		"http://b/c${is_args}${args}": "/c",
		"http://b/c/$1$is_args$args":  "/c/{g1}",
		"http://b/c?{query}":          "/c",
	} {
		if _, route, _ := onlyRoute(t, routing(`"~^/a/(.*)": {proxy_pass: "`+written+`"}`)); route.ForwardPath != want {
			t.Errorf("%s forwards as %q, want %q", written, route.ForwardPath, want)
		}
	}
}

func TestResponseOnlyHeaders(t *testing.T) {
	_, route, _ := onlyRoute(t,
		routing(`"/a": {proxy_pass: "http://b", headers: ["X-Frame-Options: DENY", "access-control-allow-origin: *", `+
			`"Set-Cookie: a=1", "Set-Cookie: b=2", "X-Version: 1"]}`))
	for _, side := range []struct{ got, want string }{
		{fieldTexts(route.GetResponseHeaders().GetSet()), "access-control-allow-origin: *, X-Frame-Options: DENY"},
		{fieldTexts(route.GetResponseHeaders().GetAdd()), "Set-Cookie: a=1, Set-Cookie: b=2"},
		{fieldTexts(route.GetRequestHeaders().GetSet()), "X-Version: 1"},
	} {
		if side.got != side.want {
			t.Errorf("got %q, want %q", side.got, side.want)
		}
	}
	wantProblems(t, routing(`"/a": {proxy_pass: "http://b", headers: ["Cache-Control: no-store"]}`), nil,
		`5: extensions[0].config.regex_locations."/a".headers[0]: warning: is sent to the backend: `+
			`use cache_control to set it in the response`)
}

// Most nginx configs set these headers, which nodes add automatically.
func TestCommonNginxHeaders(t *testing.T) {
	lines := []string{
		"Host: $http_host", "X-Real-IP: $remote_addr", "X-Forwarded-For: $proxy_add_x_forwarded_for", "X-Forwarded-Proto: $scheme",
		"Upgrade: $http_upgrade", "Connection: upgrade", "Connection: $connection_upgrade", "Connection: ",
	}
	document := routing(`"/a": {proxy_pass: "http://b", headers: ["` + strings.Join(lines, `", "`) + `"]}`)
	wantProblems(t, document, nil)
	if _, route, _ := onlyRoute(t, document); !route.PreserveHost || route.RequestHeaders != nil {
		t.Errorf("got %v", route)
	}
}

func TestReturnHasNoVariables(t *testing.T) {
	document := routing(`"/a": {return: "200 hello ${host}"}`)
	wantProblems(t, document, nil, `5: extensions[0].config.regex_locations."/a".return: warning: `+
		`${host} is sent literally: return does not expand variables; remove it or use proxy_pass`)
	if got, want := only(t, document).GetRespond().GetBody(), "hello ${host}"; got != want {
		t.Errorf("got the body %q, want %q", got, want)
	}
	if got := names(mustParse(t, routing(`"/a": {return: "200 it costs $5"}`), nil).Routes); !slices.Equal(got, []string{"~ ^/a"}) {
		t.Errorf("got %q", got)
	}
}

func TestLocationBody(t *testing.T) {
	_, route, _ := onlyRoute(t, routing(`"/a": {return: "201 no", body: "yes ${x}", content_type: text/html}`))
	if got := route.GetRespond(); got.GetStatus() != 201 || got.GetBody() != "yes ${x}" || got.GetContentType() != "text/html" {
		t.Errorf("got %v", got)
	}
	wantProblems(t, routing(`"/a": {proxy_pass: "http://b", body: a}`), nil,
		`5: extensions[0].config.regex_locations."/a".body: warning: has no effect: a body requires return with a non-redirect status`)
}
