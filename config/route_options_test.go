package config

import (
	"encoding/json"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/pyserve/pyserve/config/diff"
	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// optionExamples holds a non-default value for each route option.
var optionExamples = map[string]string{
	"cache":             "{default_ttl: 1m}",
	"strip_path":        "false",
	"preserve_host":     "true",
	"timeouts":          "{idle: 5s}",
	"rate_limit":        "{requests: 5}",
	"max_body_bytes":    "9",
	"rewrite_redirects": "false",
	"rewrite":           "{add_prefix: /b}",
	"request_headers":   "{remove: [Cookie]}",
	"response_headers":  "{remove: [Server]}",
	"redirect":          "{to: /b}",
	"respond":           "{body: ok}",
	"files":             "{node_dir: /srv}",
	"retries":           "{attempts: 1}",
	"sticky":            "{}",
	"health_check":      "{type: http}",
	"tls":               "{server_name: c}",
	"load_balancing":    "{policy: random}",
	"slow_start":        "5s",
	"outlier_detection": "{interval: 1m}",
	"circuit_breaker":   "{max_requests: 5}",
	"http2":             "true",
	"grpc_web":          "true",
	"buffering":         "{max_bytes: 9}",
	"mirror":            "{host: b, percent: 5}",
	"auth":              "{forward: {url: 'http://a/'}}",
	"ip":                "{deny: [10.0.0.0/8]}",
	"cors":              "{origins: [https://app.example.com]}",
	"compression":       "true",
	"error_pages":       "{502: error.html}",
	"security_headers":  "true",
	"https":             "{redirect: true}",
	"fault":             "{delay: 200ms, abort: 503, percent: 10}",

	"send_proxy_protocol": "v2",
}

func TestEveryRouteOptionIsParsedStoredAndDescribed(t *testing.T) {
	files := map[string][]byte{"error.html": []byte("<p>{reason}</p>")}
	for _, o := range routeOptions {
		example := optionExamples[o.name]
		if example == "" {
			t.Errorf("optionExamples has no value for %s", o.name)
			continue
		}
		backend := "host: b, port: 443, ssl: true, "
		if o.perRoute {
			backend = ""
		}
		without := mustParse(t, "server: {reverse_proxy: [{path: /a, host: b, port: 443, ssl: true}]}", files)
		with := mustParse(t, "server: {reverse_proxy: [{path: /a, "+backend+o.name+": "+example+"}]}", files)
		describes := func(line string) bool { return strings.HasPrefix(line, o.name+": ") }
		if changes := diff.Resources(without, with); len(changes) != 1 || !slices.ContainsFunc(changes[0].Details, describes) {
			t.Errorf("%s: the diff is %q", o.name, changesText(changes))
		}
		implicit := slices.Contains(strings.Fields("strip_path preserve_host request_headers redirect respond health_check tls"), o.name)
		if lines := model.PoliciesOf(with.Routes["/a"], with.Pools["/a"]); !implicit && !slices.ContainsFunc(lines, describes) {
			t.Errorf("%s: explain has %q", o.name, lines)
		}
		if o.initial != "" {
			written := mustParse(t, "server: {reverse_proxy: [{path: /a, "+backend+o.name+": "+o.initial+"}]}", nil)
			if changes := diff.Resources(without, written); changes != nil {
				t.Errorf("%s: %s is not the default: %s", o.name, o.initial, changesText(changes))
			}
		}
		if o.perRoute {
			continue
		}
		inherited := mustParse(t, "server: {defaults: {"+o.name+": "+example+"}, reverse_proxy: [{path: /a, "+backend+"}]}", files)
		joined := mustParse(t, "server: {reverse_proxy: [{path: /a, "+backend+"}, {path: /a, "+backend+o.name+": "+example+"}]}", files)
		for how, r := range map[string]*model.Resources{"server.defaults": inherited, "a second entry": joined} {
			if !proto.Equal(r.Routes["/a"], with.Routes["/a"]) ||
				how == "server.defaults" && !proto.Equal(r.Pools["/a"], with.Pools["/a"]) {
				t.Errorf("%s: set by %s, the route is %v %v", o.name, how, r.Routes["/a"], r.Pools["/a"])
			}
		}
	}
}

func TestEveryPolicyBelongsToOneOption(t *testing.T) {
	p := new(policies)
	owners := make(map[uintptr]string)
	for _, o := range routeOptions {
		at := reflect.ValueOf(o.value(p)).Pointer()
		if owner := owners[at]; owner != "" {
			t.Errorf("%s and %s have the same value", owner, o.name)
		}
		owners[at] = o.name
	}
	fields := reflect.ValueOf(p).Elem()
	for i := range fields.NumField() {
		if owners[fields.Field(i).Addr().Pointer()] == "" {
			t.Errorf("no option has the value policies.%s", fields.Type().Field(i).Name)
		}
	}
	if stored := len(routeFields) + len(poolFields); stored != len(routeOptions) {
		t.Errorf("%d of %d options have a field in a Route or Pool", stored, len(routeOptions))
	}
}

func TestModelAndParserHaveTheSameOptions(t *testing.T) {
	for _, stored := range slices.Concat(model.RouteOptions, model.PoolOptions) {
		i := slices.IndexFunc(routeOptions, func(o routeOption) bool { return o.name == stored.Name })
		if i < 0 {
			t.Errorf("field %s has no option: declare it in routeOptions, or list it in model's matchFields", stored.Field.FullName())
		} else if stored.NeedsBackend && routeOptions[i].withoutBackend {
			t.Errorf("%s applies without a backend, but explain omits it there", stored.Name)
		}
	}
}

// The configs in each pair are equivalent: one uses defaults, the other sets every option in its route.
func TestDefaultsEqualExplicitOptions(t *testing.T) {
	for name, c := range map[string]struct{ defaults, routes, written string }{
		"an option":     {"preserve_host: true", "{path: /a}", "{path: /a, preserve_host: true}"},
		"a route's own": {"preserve_host: true", "{path: /a, preserve_host: false}", "{path: /a}"},
		"a section as a whole": {"timeouts: {idle: 1s, request: 2s}", "{path: /a, timeouts: {idle: 5s}}",
			"{path: /a, timeouts: {idle: 5s}}"},
		"a section of defaults": {"retries: {attempts: 5}", "{path: /a}", "{path: /a, retries: {attempts: 5}}"},
		"off": {"rate_limit: {requests: 5}, sticky: {}, slow_start: 5s, max_body_bytes: 9",
			"{path: /a, rate_limit: off, sticky: false, slow_start: off, max_body_bytes: off}", "{path: /a}"},
		"no headers": {"request_headers: {remove: [Cookie]}, response_headers: {remove: [Server]}",
			"{path: /a, request_headers: {}, response_headers: off}", "{path: /a}"},
		"off without defaults": {"", "{path: /a, retries: off, health_check: off, timeouts: off}",
			"{path: /a, retries: {attempts: 0}, health_check: {type: none}, timeouts: {response_header: 0s, idle: 0s, " +
				"websocket_idle: 0s}}"},
		"off for all": {"retries: off", "{path: /a}, {path: /b, retries: {attempts: 1}}",
			"{path: /a, retries: {attempts: 0}}, {path: /b, retries: {attempts: 1}}"},
		"entries of one route": {"preserve_host: true",
			"{path: /a, host: x}, {path: /a, host: y, preserve_host: false}", "{path: /a, host: x}, {path: /a, host: y}"},
		"a redirect": {"preserve_host: true, timeouts: {idle: 1s}, response_headers: {set: {A: b}}",
			"{path: /a, redirect: {to: /b}}", "{path: /a, redirect: {to: /b}, response_headers: {set: {A: b}}}"},
		"an expression": {"strip_path: true, response_headers: {set: {A: '{path}'}}",
			"{path: ^/a, match: regex}", "{path: ^/a, match: regex, response_headers: {set: {A: '{path}'}}}"},
		"a Host of the route": {"preserve_host: true", "{path: /a, request_headers: {set: {Host: b}}}",
			"{path: /a, request_headers: {set: {Host: b}}}"},
		"without TLS": {"tls: {insecure_skip_verify: true}", "{path: /a}", "{path: /a}"},
		"TLS": {"tls: {insecure_skip_verify: true}", "{path: /a, ssl: true, port: 443}",
			"{path: /a, ssl: true, port: 443, tls: {insecure_skip_verify: true}}"},
		"a slow start of no use": {"slow_start: 5s", "{path: /a, load_balancing: {policy: maglev}}, {path: /b}",
			"{path: /a, load_balancing: {policy: maglev}}, {path: /b, slow_start: 5s}"},
		"rewrite_redirects": {"rewrite_redirects: off", "{path: /a}, {path: /b, rewrite_redirects: true}",
			"{path: /a, rewrite_redirects: false}, {path: /b}"},
	} {
		document := func(defaults, routes string) string {
			return "server: {reverse_proxy: [" + routes + "], defaults: {" + defaults + "}}"
		}
		got, want := mustParse(t, document(c.defaults, c.routes), nil), mustParse(t, document("", c.written), nil)
		if changes := diff.Resources(want, got); changes != nil {
			t.Errorf("%s: %s", name, changesText(changes))
		}
		for route := range want.Routes {
			if !proto.Equal(got.Routes[route], want.Routes[route]) || !proto.Equal(got.Pools[route], want.Pools[route]) {
				t.Errorf("%s: the resources differ:\n%v %v\n%v %v", name, got.Routes[route], got.Pools[route],
					want.Routes[route], want.Pools[route])
			}
		}
	}
}

func TestDefaultsApplyToLocations(t *testing.T) {
	r := mustParse(t, `{server: {defaults: {preserve_host: true}}, extensions: [{type: routing, `+
		`config: {regex_locations: {/a: {proxy_pass: "http://b:1"}}}}]}`, nil)
	if len(r.Routes) != 1 || !r.Routes["~ ^/a"].GetPreserveHost() {
		t.Errorf("%v", r.Routes)
	}
}

func TestProblemsInDefaultsAreReportedOnce(t *testing.T) {
	document := func(defaults string, routes ...string) string {
		return "server:\n  defaults: {" + defaults + "}\n  reverse_proxy:\n    - " + strings.Join(routes, "\n    - ") + "\n"
	}
	for _, c := range []struct{ document, problem string }{
		{document("timeouts: {idle: 5}", "{path: /a}", "{path: /b}"),
			`2: server.defaults.timeouts.idle: 5 has no unit: use "5s" for seconds (valid units are ms, s, m and h)`},
		{document("preserve_hosts: true", "{path: /a}", "{path: /b}"),
			"2: server.defaults.preserve_hosts: unknown key: did you mean preserve_host?"},
		{document("host: a", "{path: /a}", "{path: /b}"),
			"2: server.defaults.host: misplaced key: set it in each route that needs it"},
		{document("redirect: {to: /}", "{path: /a}"),
			"2: server.defaults.redirect: misplaced key: set it in each route that needs it"},
		{document("request_headers: {set: {A: '{user}'}}", "{path: /a}", "{path: /b}"),
			`2: server.defaults.request_headers.set.A: "{user}": {user} is not a known variable: ` +
				`use {path}, {host}, {query}, {client_ip}, or "{{" for a literal brace`},
		{document("preserve_host: true, request_headers: {set: {Host: a}}", "{path: /a}", "{path: /b}"),
			"2: server.defaults.preserve_host: cannot be combined with Host in request_headers: remove one of them"},
		{document("request_headers: {set: {Host: a}}", "{path: /a}", "{path: /b, preserve_host: true}"),
			"5: server.reverse_proxy[1].preserve_host: cannot be combined with Host in server.defaults.request_headers: " +
				"also set request_headers in this route, or remove this key"},
		{document("request_headers: {set: {A: '{host}'}}", "{path: /a}", "{path: '^/(?P<host>.)', match: regex}"),
			`5: server.reverse_proxy[1].path: "{host}", which server.defaults uses on line 2: ` +
				`{host} is both a variable and a capture group: rename the group`},
		{document("sticky: {}", "{path: /a, host: a}", "{path: /b, host: b}", "{path: /c, host: c}"),
			"2: server.defaults.sticky: warning: the routes on line 4 and line 5 share a cookie but have different backends, " +
				"so clients that use both would lose affinity: set sticky with a different cookie in one of them"},
	} {
		wantProblems(t, c.document, nil, c.problem)
	}
}

func TestEveryNewerOptionIsAConfigKey(t *testing.T) {
	var schema map[string]any
	if err := json.Unmarshal(Schema(), &schema); err != nil {
		t.Fatal(err)
	}
	keys := make(map[string]bool)
	addSchemaKeys(keys, "", schema)
	var declared []string
	protoregistry.GlobalTypes.RangeMessages(func(m protoreflect.MessageType) bool {
		for i, fields := 0, m.Descriptor().Fields(); i < fields.Len(); i++ {
			declared = append(declared, model.KeyOf(fields.Get(i)))
		}
		return true
	})
	for _, option := range model.NewerOptions() {
		if strings.HasSuffix(option, "response_headers.remove_underscores") { // shares a message with request_headers
			continue
		}
		key, _, _ := strings.Cut(option, ": ")
		last := key[strings.LastIndex(key, ".")+1:]
		ofRoute := keys["server.reverse_proxy."+key] ||
			keys["server.reverse_proxy."+strings.TrimPrefix(key, "split.")] // a part's options refer to the route's schemas
		if !keys[key] && !ofRoute && !slices.Contains(declared, last) {
			t.Errorf("%s is not a key of the config file: put the key in the field's (config_key) mark, or in the option's declaration", option)
		}
	}
}

func addSchemaKeys(keys map[string]bool, path string, schema any) {
	switch s := schema.(type) {
	case []any:
		for _, one := range s {
			addSchemaKeys(keys, path, one)
		}
	case map[string]any:
		for _, inner := range []string{"items", "anyOf", "additionalProperties"} {
			addSchemaKeys(keys, path, s[inner])
		}
		properties, _ := s["properties"].(map[string]any)
		for name, property := range properties {
			keys[path+name] = true
			addSchemaKeys(keys, path+name+".", property)
		}
	}
}

func TestNewerOptionsInConfigs(t *testing.T) {
	const route = "path: /a, host: b, "
	for document, want := range map[string][]string{
		"server: {reverse_proxy: [{" + route + "methods: [GET], timeouts: {idle: 5s}, sticky: {ttl: 1h}}]}": nil,
		"server: {reverse_proxy: [{" + route + "rewrite_redirects: true, timeouts: {keep_alive: 60s}}]}":    nil,
		"server: {reverse_proxy: [{" + route + "rewrite_redirects: false}]}":                                {"rewrite_redirects"},
		"server: {defaults: {timeouts: {keep_alive: 5s}}, reverse_proxy: [{" + route + "}]}":                {"timeouts.keep_alive"},
		"server: {defaults: {error_pages: {404: a.html}}, reverse_proxy: [{" + route +
			"error_pages: off}]}": {"server.defaults.error_pages"},
		"server: {timeouts: {keep_alive: 5s}, reverse_proxy: [{" + route + "}]}": {"server.timeouts", "server.timeouts.keep_alive"},
		"server: {reverse_proxy: [{" + route +
			"sticky: {same_site: strict}}, {path: /b, host: b, rewrite_redirects: off}]}": {"rewrite_redirects",
			"sticky.same_site", "sticky.same_site: strict"},
	} {
		resources, used := mustParse(t, document, map[string][]byte{"a.html": []byte("page")}), make(map[string]bool)
		model.AddNewerOptions(used, model.KindListener, encode(t, resources.Listener))
		for _, route := range resources.Routes {
			model.AddNewerOptions(used, model.KindRoute, encode(t, route))
		}
		if got := slices.Sorted(maps.Keys(used)); !slices.Equal(got, want) {
			t.Errorf("%s\n uses %q, want %q", document, got, want)
		}
	}
}

func encode(t *testing.T, resource proto.Message) []byte {
	t.Helper()
	body, err := proto.Marshal(resource)
	if err != nil {
		t.Fatal(err)
	}
	return body
}

func TestUnknownFieldsAndValuesAreRefused(t *testing.T) {
	unknown := protowire.AppendVarint(protowire.AppendTag(nil, 999, protowire.VarintType), 1)
	field := &resourcev1.FieldMatch{Name: "a"}
	field.ProtoReflect().SetUnknown(unknown)
	for want, body := range map[string][]byte{
		"field 999 of FieldMatch":      encode(t, &resourcev1.Route{Headers: []*resourcev1.FieldMatch{{}, field}}),
		"value 99 of Sticky.same_site": encode(t, &resourcev1.Route{Sticky: &resourcev1.Sticky{SameSite: 99}}),
		"value 100 of Route.match":     encode(t, &resourcev1.Route{Match: 100}),
	} {
		if err := model.CheckKnown(model.KindRoute, body); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	if err := model.CheckKnown("wasm", nil); err == nil {
		t.Error("an unknown kind is accepted")
	}
	if err := model.CheckKnown(model.KindRoute,
		encode(t, &resourcev1.Route{Path: "/", Match: 1, Sticky: &resourcev1.Sticky{SameSite: 3}})); err != nil {
		t.Error(err)
	}
}
