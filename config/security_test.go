package config

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pyserve/pyserve/config/model"
)

// limits describes each route's rate limit: requests per minute and burst.
func limits(r *model.Resources) map[string]string {
	out := make(map[string]string)
	for name, route := range r.Routes {
		if l := route.RateLimit; l != nil {
			out[name] = fmt.Sprint(l.Requests, "/", l.Burst)
		}
	}
	return out
}

func secured(routes, config string) string {
	return "server: {reverse_proxy: [" + routes + "]}\nextensions: [{type: security, config: " + config + "}]\n"
}

func TestPyServeRateLimiting(t *testing.T) {
	const rules = "{rate_limiting: {requests_per_minute: 60, burst: 10, rules: {/api/: {requests_per_minute: 30, " +
		"burst: 5}, /api/login: {requests_per_minute: 6}}}}"
	for _, c := range []struct {
		routes, config string
		want           map[string]string
	}{
		{"{path: /a}", "{rate_limiting: {requests_per_minute: 30, burst: 5}}", map[string]string{"/a": "30/5"}},
		{"{path: /a}", "{rate_limiting: {enabled: true}}", map[string]string{"/a": "60/60"}},
		{"{path: /a}", "{rate_limiting: {enabled: false, requests_per_minute: 30}}", map[string]string{}},
		{"{path: /a, rate_limit: off}, {path: /b, rate_limit: {requests: 1}}, {path: /c}",
			"{rate_limiting: {requests_per_minute: 30}}", map[string]string{"/b": "1/1", "/c": "30/30"}},
		{"{path: /}", rules, map[string]string{"/": "60/10", "/api": "30/5", "/api/login": "6/6"}},
		{"{path: /api/v1}, {path: /web}", rules, map[string]string{"/api/v1": "30/5", "/web": "60/10"}},
		{"{path: /}, {path: /api}", "{rate_limiting: {rules: {/api: {burst: 5}}}}", map[string]string{"/api": "60/5"}},
		{"{path: /api}", "{rate_limiting: {requests_per_minute: 30, rules: {/api: {enabled: false, burst: 5}}}}",
			map[string]string{"/api": "30/30"}},
	} {
		if got := limits(mustParse(t, secured(c.routes, c.config), nil)); !maps.Equal(got, c.want) {
			t.Errorf("%s with %s: %v, want %v", c.routes, c.config, got, c.want)
		}
	}
	misspelt := strings.Replace(secured("{path: /a}", "{rate_limiting: {burst: 5}}"), "security", "ｓｅｃｕｒｉｔｙ", 1)
	if got := limits(mustParse(t, misspelt, nil)); got["/a"] != "60/5" {
		t.Errorf("a type in full-width letters: %v", got)
	}
	wantProblems(t, secured("{path: /, headers: {A: b}}", "{rate_limiting: {rules: {/api: {burst: 5}}}}"), nil,
		`2: extensions[0].config.rate_limiting.rules."/api": the route on line 1 matches only some of these requests: `+
			`set rate_limit in that route and in a route for /api`)
	wantProblems(t, secured("{path: /}", "{rate_limiting: {request_per_minute: 5}}"), nil,
		"2: extensions[0].config.rate_limiting.request_per_minute: unknown key: did you mean requests_per_minute?")
}

// A rule for a subset of a route's paths does not change the forwarded path.
func TestPartOfARouteForwardsTheSamePath(t *testing.T) {
	const rule = "{rate_limiting: {rules: {/app/api: {burst: 5}}}}"
	for routes, want := range map[string]string{
		"{path: /app, port: 3000}":                     "/app true",
		"{path: /app, port: 3000, strip_path: false}":  " false",
		"{path: /, port: 3000}":                        " false",
		"{path: /, port: 1}, {path: /app, port: 3000}": "/app true",
	} {
		r := mustParse(t, secured(routes, rule), nil)
		part := r.Routes["/app/api"]
		if got := fmt.Sprint(part.GetStripPrefix(), " ", part.GetStripPath()); got != want {
			t.Errorf("%s: %s, want %s", routes, got, want)
		}
		if b := r.Pools["/app/api"].GetBackends(); len(b) != 1 || b[0].Port != 3000 {
			t.Errorf("%s: the backends are %v", routes, b)
		}
	}
}

func TestPyServeSecurityHeaders(t *testing.T) {
	r := mustParse(t,
		secured("{path: /a}, {path: /b, response_headers: {set: {x-frame-options: SAMEORIGIN}, remove: [Server]}}, {path: /c, "+
			"response_headers: {remove: [X-Frame-Options]}}, {path: /d, response_headers: {replace: {x-frame-options: {regex: a, to: b}}}}",
			"{security_headers: {enabled: true, headers: {X-Frame-Options: DENY, X-Content-Type-Options: nosniff}}}"), nil)
	for route, want := range map[string]string{
		"/a": "X-Content-Type-Options: nosniff, X-Frame-Options: DENY",
		"/b": "X-Content-Type-Options: nosniff, x-frame-options: SAMEORIGIN", "/c": "X-Content-Type-Options: nosniff",
		"/d": "X-Content-Type-Options: nosniff",
	} {
		var got []string
		for _, f := range r.Routes[route].ResponseHeaders.Set {
			got = append(got, f.Name+": "+f.Value)
		}
		if joined := strings.Join(got, ", "); joined != want {
			t.Errorf("%s: %s, want %s", route, joined, want)
		}
	}
	if !slices.Equal(r.Routes["/b"].ResponseHeaders.Remove, []string{"server"}) {
		t.Error("the route's own changes are gone")
	}
	wantProblems(t, secured("{path: /a}", `{security_headers: {headers: {Date: x}}}`), nil,
		"2: extensions[0].config.security_headers: warning: this setting is ignored until it is valid",
		"2: extensions[0].config.security_headers.headers.Date: warning: Date is required in every response: remove it")
}

func TestPyServeAddressFilter(t *testing.T) {
	r := mustParse(t, secured("{path: /a}, {path: /b, ip: off}",
		"{ip_filtering: {enabled: true, whitelist: [127.0.0.1, 192.168.1.0/24], blacklist: []}}"), nil)
	if ip := r.Routes["/a"].Ip; !slices.Equal(ip.GetAllow(), []string{"127.0.0.1/32", "192.168.1.0/24"}) ||
		ip.GetDeny() != nil || r.Routes["/b"].Ip != nil {
		t.Errorf("%v, %v", ip, r.Routes["/b"].Ip)
	}
	for _, config := range []string{"{blacklist: [a]}", "{white_list: [::1]}"} {
		if _, problems := parse([]byte(secured("{path: /a}", "{ip_filtering: "+config+"}")), nil, today,
			AcceptedBefore); !problems.HasErrors() {
			t.Errorf("%s is accepted", config)
		}
	}
}

func TestPyServeCORS(t *testing.T) {
	r := mustParse(t, secured("{path: /a}, {path: /b, cors: off}", "{cors: {enabled: true, origins: [https://a.example], "+
		"methods: [GET], headers: [Authorization], credentials: true, max_age: 3600}}"), nil)
	if c := r.Routes["/a"].Cors; !slices.Equal(c.GetOrigins(), []string{"https://a.example"}) || !c.Credentials ||
		c.MaxAge.AsDuration() != time.Hour || r.Routes["/b"].Cors != nil {
		t.Errorf("%v, %v", c, r.Routes["/b"].Cors)
	}
}

// Version 0.1.0 ignored these settings with a warning.
func TestInvalidSecuritySettingsAreIgnored(t *testing.T) {
	for _, config := range []string{
		"{cors: {origins: ['*'], credentials: true}}", "{cors: {enabled: true}}", "{cors: {origins: a, allow: b}}",
		"{security_headers: {headers: {Date: x, X-A: b}}}",
	} {
		document := []byte(secured("{path: /a}", config))
		r, problems := parse(document, nil, today)
		if r == nil || r.Routes["/a"].Cors != nil || r.Routes["/a"].ResponseHeaders != nil ||
			!strings.Contains(joined(problems), "this setting is ignored until it is valid") {
			t.Errorf("%s: %s", config, joined(problems))
		}
	}
}

func TestSecuritySettingsInTwoPlaces(t *testing.T) {
	document := secured("{path: /a}", "{ip_filtering: {whitelist: [10.0.0.1]}}") + "security: {ip_filtering: {blacklist: [10.0.0.2]}}\n"
	wantProblems(t, document, nil, "3: security.ip_filtering: is also set on line 2: merge the two sections")
	if len(MissingRestrictions([]byte(document),
		mustParse(t, "server: {reverse_proxy: [{path: /a, ip: {allow: [10.0.0.1]}}]}", nil))) == 0 {
		t.Error("the mistake is not about access")
	}
}
