package config

import (
	"strings"
	"testing"

	"github.com/pyserve/pyserve/config/legacy"
	"github.com/pyserve/pyserve/config/model"
)

func extension(kind, config string) string {
	return "server: {reverse_proxy: [{path: /a}]}\nextensions:\n  - type: " + kind + "\n    config: " + config + "\n"
}

// A warning would leave the backends open.
func TestAccessRestrictionsAreRejected(t *testing.T) {
	const at = "4: extensions[0].config."
	rate := func(limit string) string {
		return "unsupported setting: replace it with rate_limit: {" + limit + "} in server.defaults or in each route"
	}
	for config, want := range map[string]string{
		"{allowed_ips: [192.0.2.1]}":                          "allowed_ips: " + noAddressRules,
		"{blocked_ips: [192.0.2.1]}":                          "blocked_ips: " + noAddressRules,
		"{ip: 192.0.2.1}":                                     "ip: " + noAddressRules,
		"{whitelist: [192.0.2.1]}":                            "whitelist: " + noAddressRules,
		"{basic_auth: {username: ann, password: hunter2}}":    "basic_auth: " + legacy.NoAuthentication,
		"{api_keys: [hunter2]}":                               "api_keys: " + legacy.NoAuthentication,
		"{csrf_protection: {enabled: true, secret: hunter2}}": "csrf_protection: " + noCSRFCheck,
		"{rate_limit: 100}":                                   "rate_limit: " + rate("requests: 60, per: 1m"),
		"{turnstile: hunter2}":                                "turnstile: " + noSuchRule,
	} {
		for _, kind := range []string{"security", "Security", "secruity"} {
			wantProblems(t, extension(kind, config), nil, at+want)
		}
		if resources, problems := parse([]byte(extension("security", config)), nil, today, AcceptedBefore); resources != nil ||
			strings.Contains(joined(problems), "hunter2") {
			t.Errorf("%s in a document that runs already: %s", config, joined(problems))
		}
		if len(MissingRestrictions([]byte(extension("security", config)), &model.Resources{})) == 0 {
			t.Errorf("%s is no restriction in a stored document", config)
		}
	}
	wantProblems(t, "security: {blocked_ips: [192.0.2.1]}\nserver: {reverse_proxy: [{path: /a}]}", nil,
		"1: security.blocked_ips: "+noAddressRules)
	wantProblems(t, extension("basic_auth", "{password: hunter2}"), nil,
		`3: extensions[0].type: unsupported PyServe extension "basic_auth", which restricts access: `+
			`restrict access on the backend, and remove the extension`)
	wantProblems(t, routing(`"/a": {proxy_pass: "http://b", deny: all}`), nil,
		`5: extensions[0].config.regex_locations."/a".deny: misplaced key: `+noAddressRules)
}

// These settings are in unused sections, or unknown to PyServe.
func TestAccessRestrictionsInUnusedSections(t *testing.T) {
	const route = "server: {reverse_proxy: [{path: /a}]}\n"
	for written, want := range map[string]string{
		"http: {static_dir: ., allowed_ips: [192.0.2.1]}":                         "http.allowed_ips: " + noAddressRules,
		"http: {admin: {basic_auth: {password: hunter2}}}":                        "http.admin.basic_auth: " + legacy.NoAuthentication,
		"extensions: [{type: middleware, config: {a: {whitelist: [192.0.2.1]}}}]": "extensions[0].config.a.whitelist: " + noAddressRules,
		"extensions: [{type: firewall, config: {rules: [a]}}]": `extensions[0].type: ` +
			`unsupported PyServe extension "firewall", which restricts access: restrict access on the backend, and remove the extension`,
		"locations: {/a: {auth: {type: digest}}}": `locations."/a".auth: ` +
			`the Python server rejects every request unless the type is basic: set type: basic`,
	} {
		if _, problems := parse([]byte(route+written), nil, today); !strings.HasSuffix(joined(problems), "2: "+want) {
			t.Errorf("%s: %s", written, joined(problems))
		}
		if len(MissingRestrictions([]byte(route+written), &model.Resources{})) == 0 {
			t.Errorf("%s is no restriction in a stored document", written)
		}
		if resources, _ := parse([]byte(route+written), nil, today, AcceptedBefore); resources != nil {
			t.Errorf("%s is accepted where it runs already", written)
		}
	}
	for written, want := range map[string]string{ // every version rejects them as unknown keys
		"ip_filtering: {whitelist: [192.0.2.1]}":            "ip_filtering: " + noAddressRules,
		"extensions: [{type: routing, config: {acl: [a]}}]": "extensions[0].config.acl: " + noSuchRule,
	} {
		wantProblems(t, route+written, nil, "2: "+want)
	}
	for _, written := range []string{
		"http: {allow_directory_listing: true, author: a, ips: [], auth: {enabled: false, password: a}}",
		"extensions: [{type: monitoring, config: {metrics: {auth: {password: a}}}}]", // protects a page that nodes do not serve
		"extensions: [{type: caching, config: {rules: {'~^/api/': 300}}}]",
	} {
		if _, problems := parse([]byte(route+written), nil, today); problems.HasErrors() {
			t.Errorf("%s: %s", written, joined(problems))
		}
	}
}

func TestSettingsWithoutAccessRestrictions(t *testing.T) {
	for config, want := range map[string]string{
		"{enabled: false, blocked_ips: [192.0.2.1]}":                    "",
		"{ip_filtering: {enabled: false, whitelist: [192.0.2.1]}}":      "",
		"{ip_filtering: {enabled: off, whitelist: [192.0.2.1]}}":        "",
		"{ip_filtering: {whitelist: [], blacklist: []}, allowed_ips: }": "",
		"{cors_policy: {enabled: true, origins: ['*']}}": "cors_policy: warning: unsupported setting: " +
			"use cors: {origins: […]} in server.defaults or in each route",
		"{headers: {X-Frame-Options: DENY}}": "headers: warning: unsupported setting: " +
			"use response_headers: {set: {X-Frame-Options: DENY}} or similar in server.defaults",
	} {
		if want == "" {
			wantProblems(t, extension("security", config), nil)
			continue
		}
		wantProblems(t, extension("security", config), nil, "4: extensions[0].config."+want)
	}
}

// An operator needs the stored certificates to apply the config without the rejected settings.
func TestStoredFilesOfRestrictedConfig(t *testing.T) {
	files := storedSample(t)
	made := mustParse(t, storedDocument, files)
	stored := StoredFiles([]byte(storedDocument+"extensions: [{type: security, config: {blocked_ips: [192.0.2.1]}}]\n"), made)
	if len(stored) != 4 {
		t.Errorf("stored are %v", names(stored))
	}
}

// Version 0.1.0 applied such configs without the restriction. Reapplying them enforces it.
func TestRestrictionsInVersion1Configs(t *testing.T) {
	for _, document := range []string{
		extension("security", "{ip_filtering: {whitelist: [10.0.0.0/8]}}"),
		extension("security", "{rate_limiting: {requests_per_minute: 5}}"),
		"server: {reverse_proxy: [{path: /a}], locations: {/a: {auth: {type: basic, username: ann, password: hunter2}}}}",
	} {
		served, problems := Parse([]byte(document), nil)
		if served == nil {
			t.Fatalf("%s: %s", document, joined(problems))
		}
		if missing := MissingRestrictions([]byte(document), served); len(missing) > 0 {
			t.Errorf("%s: applied by this version, it lacks %s", document, joined(missing))
		}
		for _, r := range served.Routes {
			r.Auth, r.Ip, r.RateLimit = nil, nil, nil
		}
		if missing := MissingRestrictions([]byte(document), served); len(missing) == 0 || strings.Contains(joined(missing), "hunter2") {
			t.Errorf("%s: applied by 0.1.0, it lacks %q", document, joined(missing))
		}
	}
}

// One route's policy does not cover the other routes.
func TestMissingRestrictionsArePerRoute(t *testing.T) {
	const limited = "extensions: [{type: security, config: {rate_limiting: {requests_per_minute: 5}}}]"
	const filtered = "extensions: [{type: security, config: {ip_filtering: {whitelist: [10.0.0.0/8]}}}]"
	for _, c := range []struct {
		routes, settings string
		missing          bool // from the routes as 0.1.0 built them, without the settings
	}{
		{"[{path: /a, rate_limit: {requests: 1}}, {path: /b}]", limited, true},
		{"[{path: /a, rate_limit: {requests: 1}}, {path: /b, rate_limit: off}]", limited, false},
		{"[{path: /a, ip: {allow: [10.0.0.1]}}, {path: /b}]", filtered, true},
		{"[{path: /a, ip: off}, {path: /b, ip: off}]", filtered, false},
	} {
		routes := "server: {reverse_proxy: " + c.routes + "}\n"
		if missing := MissingRestrictions([]byte(routes+c.settings), mustParse(t, routes, nil)); (len(missing) > 0) != c.missing {
			t.Errorf("%s with %s lacks %q", c.routes, c.settings, joined(missing))
		}
		if missing := MissingRestrictions([]byte(routes+c.settings), mustParse(t, routes+c.settings, nil)); len(missing) > 0 {
			t.Errorf("%s, applied by this version, lacks %s", c.routes, joined(missing))
		}
	}
}

// Messages from package legacy.
const (
	noFiles        = "has no effect: set server.serve_static: true to publish these files"
	noAddressRules = "unsupported setting: replace it with ip: " +
		"{allow: […], deny: […]} in server.defaults or in each route"
	noCSRFCheck   = "nodes do not validate CSRF tokens: validate them in the application, and remove this setting"
	noSuchRule    = "nodes do not support this access rule: restrict access on the backend, and remove the rule"
	wholeDocument = "a source file contains only the type and config of its extension"
)
