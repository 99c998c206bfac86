package config

import (
	"reflect"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/diff"
	"github.com/pyserve/pyserve/config/model"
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
