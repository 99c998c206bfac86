package config

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/cluster/testenv/docstest"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/opens"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// openings returns the result of opens.Find as text. An opening without a warning is in parentheses.
func openings(before, after *model.Resources) string {
	var all []string
	for _, o := range opens.Find(before, after) {
		text := o.Route + ": " + o.Reason
		if o.Kind == opens.Added {
			text = "(" + text + ")"
		}
		all = append(all, text)
	}
	return strings.Join(all, "; ")
}

func TestOpenings(t *testing.T) {
	const (
		office = "ip: {allow: [10.0.0.0/8]}"
		login  = "auth: {oidc: {discovery_url: 'https://id.test/.well-known/x', client_id: a, client_secret_file: one, %s}}"
		token  = "auth: {jwt: {jwks_url: 'https://id.test/keys', %s}}"
	)
	files := exampleFiles(t)
	files["one"] = []byte("a:" + strings.Repeat("a", 32) + "\n")
	files["two"] = append([]byte("b:"+strings.Repeat("b", 32)+"\n"), files["one"]...)
	site := func(admin string) *model.Resources {
		admin, server, _ := strings.Cut(admin, " | ")
		if !strings.Contains(admin, "respond") && admin != "" {
			admin += ", port: 2"
		}
		if admin != "" {
			admin = ", {name: admin, path: /admin, " + admin + "}"
		}
		document := "server: {listeners: [{name: internal, port: 81}], reverse_proxy: [{name: shop, port: 1}" + admin + "], " + server + "}"
		made, problems := Parse([]byte(document), memory(files))
		if made == nil {
			t.Fatalf("%v in %s", problems, document)
		}
		return made
	}

	const open = "strip_path: false"
	for _, c := range []struct{ before, after, want, back string }{
		{office, open, "admin: ip removed", ""},
		{office, "ip: {allow: [10.0.0.0/7]}", "admin: ip allows more addresses", ""},
		{"ip: {deny: [10.0.0.0/8]}", "ip: {deny: [10.0.0.0/9]}", "admin: ip denies fewer addresses", ""},
		{office, "", "admin: its requests go to route shop: ip removed", "(admin: new route)"},
		{"auth: {api_key: {keys_file: one}}", open, "admin: auth removed", ""},
		{"auth: {api_key: {keys_file: one}}", "auth: {api_key: {keys_file: two}}", "admin: auth has a new API key", ""},
		{fmt.Sprintf(login, "claims: {g: a}"), fmt.Sprintf(login, "claims: {g: [a, b]}"), "admin: auth accepts more values of the claim g", ""},
		{fmt.Sprintf(login, "email_domains: [a.test]"), fmt.Sprintf(login, ""), "admin: auth accepts more email domains", ""},
		{fmt.Sprintf(login, "claim_headers: {X-A: email}"), fmt.Sprintf(login, ""), "admin: auth accepts unverified email addresses", ""},
		{fmt.Sprintf(login, "session: 1h"), fmt.Sprintf(login, ""), "admin: auth accepts older sessions", ""},
		{fmt.Sprintf(login, "claim_headers: {X-A: name}"), fmt.Sprintf(login, "scopes: [groups]"), "admin: clients can set the header x-a", ""},
		{fmt.Sprintf(login, "scopes: [groups]"), fmt.Sprintf(login, ""), "", ""},
		{"respond: {status: 503}", open, "admin: fixed 503 response removed", ""},
		{"hosts: [a.test]", open, "admin: it matches more hosts or paths", ""},
		{fmt.Sprintf(token, "audience: a"), fmt.Sprintf(token, ""), "admin: auth accepts another audience", ""},
		{fmt.Sprintf(token, "issuer: a"), fmt.Sprintf(token, "issuer: [a, b]"), "admin: auth accepts another issuer", ""},
		{"headers: {X-Client-Subject: CN=a}", open, "admin: condition on x-client-subject removed or changed", ""},
		{"clients: [10.0.0.0/8]", open, "admin: condition on clients removed or changed", ""},
		{"clients: [10.0.0.0/8]", office, "", "admin: its requests go to route shop: ip removed"},
		{"methods: [GET]", open, "admin: condition on methods removed or changed", ""},
		{"listeners: [internal]", open, "admin: now served on listener main", "admin: now served on listener internal"},
		{"respond: {status: 404}", open, "admin: fixed 404 response removed", ""},
		{"respond: {status: 403}", "", "admin: its requests go to route shop: fixed 403 response removed", ""},
		{"", open, "(admin: new route)", ""},
		{"hosts: [a.test]", "hosts: [a.test, b.test]", "(admin: new host or path)", ""},
		{"hosts: [a.test], " + office, "hosts: [b.test]", "admin: its requests go to route shop: ip removed", "(admin: new host or path)"},
		{office, office + " | trusted_proxies: [192.0.2.1]", "admin: trusted_proxies changed", ""},
		{office + " | trusted_proxies: [10.0.0.1]", office, "admin: trusted_proxies changed", "admin: trusted_proxies changed"},
		{open, open + " | trusted_proxies: [192.0.2.1]", "", ""},
		{open, "cors: {origins: ['*']}, rate_limit: {requests: 1}", "", ""},
		{" | host: 127.0.0.1", "", "shop: listener main accepts connections at another address", ""},
	} {
		before, after := site(c.before), site(c.after)
		if got := openings(before, after); got != c.want {
			t.Errorf("from {%s} to {%s}: got %q, want %q", c.before, c.after, got, c.want)
		}
		if got := openings(after, before); got != c.back {
			t.Errorf("from {%s} to {%s}: got %q, want %q", c.after, c.before, got, c.back)
		}
	}
}

func TestOpeningsBesideOtherRoutes(t *testing.T) {
	const (
		shop, missing = "{name: shop, port: 1}, ", "{name: missing, respond: {status: 404}}, "
		canary        = "{name: canary, headers: {X-Canary: a}, port: 2}, "
		identifies    = "{name: app, path: /app, port: 1, auth: {forward: {url: 'http://a', response_headers: [X-User]}}}, "
		api           = "{name: api, path: /api, port: 1}, "
		lost          = "admin: condition on clients removed or changed"
	)
	admin := func(options string) string { return shop + "{name: admin, port: 1, " + options + "}" }
	for _, c := range []struct{ before, after, want string }{
		{admin("hosts: [a.test], preserve_host: true, clients: [10.0.0.1]"), admin("hosts: [a.test], preserve_host: true"), lost},
		{admin("path: /admin, clients: [10.0.0.1]"), admin("path: /admin"), lost},
		{missing, missing + "{name: new, hosts: [a.test], port: 1}", "(new: new route)"},
		{shop + canary, shop + canary + "{name: new, path: /new, port: 2}", "(new: new route)"},
		{identifies + api, api, "api: clients can set the header x-user"},
		{api, "{name: api, port: 1}", "api: it matches more hosts or paths"},
		{"{name: api, port: 1, path_regex: ^/a}", "{name: api, port: 1}", "api: condition on path_regex removed or changed"},
		{identifies, strings.Replace(identifies, "url:", "insecure_skip_verify: true, url:", 1),
			"app: auth no longer verifies the auth service's certificate"},
	} {
		before, _ := Parse([]byte("server: {reverse_proxy: ["+c.before+"]}"), nil)
		after, _ := Parse([]byte("server: {reverse_proxy: ["+c.after+"]}"), nil)
		if got := openings(before, after); got != c.want {
			t.Errorf("from %s to %s: got %q, want %q", c.before, c.after, got, c.want)
		}
	}
}

// TestHarmlessChangesOfTheManualOpenNothing edits each route of each example in ways that admit nobody new.
func TestHarmlessChangesOfTheManualOpenNothing(t *testing.T) {
	edits := map[string]func(c *model.Resources, name string, r *resourcev1.Route){
		"rename": func(c *model.Resources, name string, r *resourcev1.Route) {
			delete(c.Routes, name)
			c.Routes["renamed"] = r
		},
		"other backends": func(c *model.Resources, _ string, r *resourcev1.Route) {
			r.Pool, r.Split = "other", nil
		},
		"rename, other backends": func(c *model.Resources, name string, r *resourcev1.Route) {
			delete(c.Routes, name)
			c.Routes["renamed"] = r
			r.Pool, r.Split = "other", nil
		},
		"deny an address": func(_ *model.Resources, _ string, r *resourcev1.Route) {
			if r.Ip == nil {
				r.Ip = &resourcev1.AddressFilter{}
			}
			r.Ip.Deny = append(r.Ip.Deny, "198.51.100.1/32")
		},
		"cors and TLS version": func(c *model.Resources, _ string, r *resourcev1.Route) {
			r.Cors, c.Listener.MinVersion = &resourcev1.Cors{Origins: []string{"*"}}, "1.3"
		},
		"another port": func(c *model.Resources, _ string, _ *resourcev1.Route) { c.Listener.Port = 12345 },
		"a subpath with the same rules": func(c *model.Resources, _ string, r *resourcev1.Route) {
			if r.GetMatch() == resourcev1.PathMatch_PATH_MATCH_PREFIX {
				sub := proto.CloneOf(r)
				sub.Path = strings.TrimSuffix(r.Path, "/") + "/subpath"
				c.Routes["subpath"] = sub
			}
		},
	}

	files, changes := exampleFiles(t), 0
	for _, example := range docstest.Configs(t) {
		before := mustParse(t, example, files)
		for _, name := range slices.Sorted(maps.Keys(before.Routes)) {
			for what, edit := range edits {
				after := *before
				after.Listener, after.Routes, after.Pools = proto.CloneOf(before.Listener), maps.Clone(before.Routes), maps.Clone(before.Pools)
				after.Pools["other"] = &resourcev1.Pool{Backends: []*resourcev1.Backend{{Host: "other", Port: 1}}}
				after.Routes[name] = proto.CloneOf(before.Routes[name])
				edit(&after, name, after.Routes[name])

				changes++
				if slices.ContainsFunc(opens.Find(before, &after), func(o opens.Opening) bool { return o.Kind != opens.Added }) {
					t.Errorf("%s, route %s: got %s, want no warning for\n%s", what, name, openings(before, &after), example)
				}
			}
		}
	}
	t.Logf("%d changes of %d examples", changes, len(docstest.Configs(t)))
}

func BenchmarkOpenings(b *testing.B) {
	before := &model.Resources{Listener: &resourcev1.Listener{}, Routes: map[string]*resourcev1.Route{}}
	for i := range MaxRoutes {
		before.Routes[fmt.Sprint(i)] = &resourcev1.Route{Path: fmt.Sprint("/", i), Match: resourcev1.PathMatch_PATH_MATCH_PREFIX}
	}
	route, listener := *before, *before
	route.Routes = maps.Clone(before.Routes)
	delete(route.Routes, "1")
	listener.Listener = &resourcev1.Listener{Port: 1}

	for name, after := range map[string]*model.Resources{"route": &route, "listener": &listener} {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				if got := openings(before, after); got != "" {
					b.Fatal(got)
				}
			}
		})
	}
}
