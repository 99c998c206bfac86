package config

import (
	"io/fs"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/config/diff"
	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

func TestHealthChecks(t *testing.T) {
	http := &resourcev1.HealthCheck{
		Type: resourcev1.HealthCheckType_HEALTH_CHECK_TYPE_HTTP, Path: "/", Interval: durationpb.New(5 * time.Second),
		Timeout:          durationpb.New(2 * time.Second),
		HealthyThreshold: 2, UnhealthyThreshold: 3, ExpectedStatuses: []*resourcev1.StatusRange{{First: 200, Last: 399}},
	}
	change := func(f func(c *resourcev1.HealthCheck)) *resourcev1.HealthCheck {
		c := proto.Clone(http).(*resourcev1.HealthCheck)
		f(c)
		return c
	}
	grpc := model.DefaultHealthCheck()
	grpc.Type = resourcev1.HealthCheckType_HEALTH_CHECK_TYPE_GRPC
	cart := proto.Clone(grpc).(*resourcev1.HealthCheck)
	cart.Path = "/shop.Cart"
	socket := model.DefaultHealthCheck()
	socket.Type, socket.Path = resourcev1.HealthCheckType_HEALTH_CHECK_TYPE_WEBSOCKET, "/"
	chat := proto.Clone(socket).(*resourcev1.HealthCheck)
	chat.Path = "/chat%20room?probe=1"
	short := model.DefaultHealthCheck()
	short.Interval, short.Timeout = durationpb.New(time.Second), durationpb.New(time.Second)
	for written, want := range map[string]*resourcev1.HealthCheck{
		"":                               model.DefaultHealthCheck(),
		"{}":                             model.DefaultHealthCheck(),
		"{type: tcp}":                    model.DefaultHealthCheck(),
		"{interval: 1s}":                 short,
		"{type: none}":                   {Type: resourcev1.HealthCheckType_HEALTH_CHECK_TYPE_NONE},
		"{type: http}":                   http,
		"{path: /}":                      http,
		"{expected_status: 200-399}":     http,
		"{type: grpc}":                   grpc,
		"{type: grpc, path: /}":          grpc,
		"{type: grpc, path: /shop.Cart}": cart,
		"{type: websocket}":              socket,
		`{type: websocket, path: "/chat%20room?probe=1"}`: chat,
		`{type: http, path: "/up?x=1"}`:                   change(func(c *resourcev1.HealthCheck) { c.Path = "/up?x=1" }),
		"{type: http, interval: 1m30s, timeout: 500ms, healthy_threshold: 1, " +
			"unhealthy_threshold: 100}": change(func(c *resourcev1.HealthCheck) {
			c.Interval, c.Timeout, c.HealthyThreshold, c.UnhealthyThreshold = durationpb.New(90*time.Second),
				durationpb.New(500*time.Millisecond), 1, 100
		}),
		"{type: http, expected_status: 204}": change(func(c *resourcev1.HealthCheck) {
			c.ExpectedStatuses = []*resourcev1.StatusRange{{First: 204, Last: 204}}
		}),
		`{type: http, expected_body: '"status":"ok"'}`: change(func(c *resourcev1.HealthCheck) { c.ExpectedBody = `"status":"ok"` }),
		`{type: http, expected_status: "404, 250-299,200-249,204"}`: change(func(c *resourcev1.HealthCheck) {
			c.ExpectedStatuses = []*resourcev1.StatusRange{{First: 200, Last: 299}, {First: 404, Last: 404}}
		}),
	} {
		r := mustParse(t, routeEntry("health_check: "+written), nil)
		if got := r.Pools["/"].HealthCheck; !proto.Equal(got, want) {
			t.Errorf("%s: got %v, want %v", written, got, want)
		}
	}
}

func TestHealthCheckProblems(t *testing.T) {
	const check = "3: server.reverse_proxy[0].health_check."
	const statuses = `: expected statuses such as 200, "200,204" or "200-399"`
	for written, want := range map[string]string{
		"{interval: 5}":               `interval: 5 has no unit: use "5s" for seconds (valid units are ms, s, m and h)`,
		"{interval: 0.5}":             `interval: 0.5 has no unit: use "0.5s" for seconds (valid units are ms, s, m and h)`,
		"{interval: 5ticks}":          `interval: "5ticks" is not a duration: expected a number and a unit (ms, s, m or h), such as "5s"`,
		"{interval: 5 M}":             `interval: "5 M" is not a duration: expected a number and a unit (ms, s, m or h), such as "5s"`,
		"{interval: 50ms}":            `interval: "50ms" is out of range: expected a duration from 100ms to 1h`,
		"{interval: -5s}":             `interval: "-5s" is out of range: expected a duration from 100ms to 1h`,
		"{interval: 2h}":              `interval: "2h" is out of range: expected a duration from 100ms to 1h`,
		"{interval: }":                `interval: missing value: expected a duration with a unit, such as "5s"`,
		"{interval: [5s]}":            `interval: a list is not valid here: expected a duration with a unit, such as "5s"`,
		"{interval: 1s, timeout: 2s}": "timeout: 2s is longer than the interval: must be at most 1s",
		"{timeout: 1ms}":              `timeout: "1ms" is out of range: expected a duration from 10ms to 1h`,
		"{healthy_threshold: 0}":      "healthy_threshold: 0 is out of range: expected an integer from 1 to 100",
		"{unhealthy_threshold: 101}":  "unhealthy_threshold: 101 is out of range: expected an integer from 1 to 100",
		"{type: htpp}":                `type: "htpp" is not valid here: did you mean http?`,
		"{type: smtp}":                `type: "smtp" is not valid here: expected tcp, http, grpc, websocket or none`,
		"{type: tcp, path: /up}": "path: applies only to type: http, grpc and websocket, but the type is tcp: " +
			"use one of them, or remove this key",
		"{type: none, path: /up}": "path: applies only to type: " +
			"http, grpc and websocket, but the type is none: use one of them, or remove this key",
		"{type: grpc, expected_status: 200}": "expected_status: applies only to type: http, but the type is grpc: " +
			"set type: http, or remove this key",
		"{type: websocket, expected_status: 101}": "expected_status: applies only to type: " +
			"http, but the type is websocket: set type: http, or remove this key",
		"{type: grpc, path: shop.Cart}":        `path: "shop.Cart" does not begin with "/": expected a path such as "/healthz"`,
		"{type: grpc, path: /shop.Cart/Check}": `path: "/shop.Cart/Check" must contain only a service name: use "/shop.Cart"`,
		"{type: grpc, path: //}":               `path: "//" is not a gRPC service name: expected "/" followed by the name, such as "/shop.Cart"`,
		`{type: grpc, path: "/a?b"}`:           `path: "/a?b" is not a gRPC service name: expected "/" followed by the name, such as "/shop.Cart"`,
		"{type: grpc, path: /a%20b}":           `path: "/a%20b" is not a gRPC service name: expected "/" followed by the name, such as "/shop.Cart"`,
		"{type: websocket, path: /100%}":       `path: "/100%" has an invalid percent-encoding: use %25 for a percent sign`,
		"{type: none, expected_status: 200}": "expected_status: applies only to type: http, but the type is none: " +
			"set type: http, or remove this key",
		"{type: http, path: up}":                 `path: "up" does not begin with "/": expected a path such as "/healthz"`,
		"{type: http, path: /a b}":               `path: "/a b" contains invalid characters: percent-encode them`,
		"{type: http, expected_status: OK}":      `expected_status: "OK" is not a status` + statuses,
		"{type: http, expected_status: 2yy}":     `expected_status: "2yy" is not a status` + statuses,
		"{type: http, expected_status: 600}":     `expected_status: "600" is not a status from 100 to 599` + statuses,
		"{type: http, expected_status: 50}":      `expected_status: "50" is not a status from 100 to 599` + statuses,
		"{type: http, expected_status: 300-200}": `expected_status: "300-200" is an inverted range` + statuses,
		`{type: http, expected_status: "200,"}`:  `expected_status: "" is not a status` + statuses,
		"{type: grpc, expected_body: ok}": "expected_body: applies only to type: http, but the type is grpc: " +
			"set type: http, or remove this key",
		`{type: http, expected_body: ""}`: `expected_body: an empty string matches every body: ` +
			`use a string such as "ready", or remove the key`,
		"{type: http, expected_body: " + strings.Repeat("a", 1025) + "}": "expected_body: text too long: 1025 bytes (limit 1024)",
		"{type: none, interval: 5s}":                                     "interval: warning: has no effect: no probes are sent with type: none",
	} {
		wantProblems(t, routeEntry("health_check: "+written), nil, check+want)
	}
}

func TestHealthCheckRequestProblems(t *testing.T) {
	const check = "3: server.reverse_proxy[0].health_check."
	const notAHost = " is not a host: expected a host such as shop.example.com, optionally with a port"
	for written, want := range map[string]string{
		"{type: tcp, host: a}":                     "host: applies only to type: http, grpc and websocket, but the type is tcp: use one of them, or remove this key",
		"{type: http, host: 'https://a'}":          `host: "https://a"` + notAHost,
		"{type: http, host: ''}":                   `host: ""` + notAHost,
		"{type: http, host: '*.a'}":                `host: "*.a"` + notAHost,
		"{type: http, headers: {Host: a}}":         "headers: Host cannot be set here: use the host key of health_check",
		"{type: websocket, headers: {Upgrade: a}}": `headers.Upgrade: "Upgrade" cannot be set here: expected a header such as Authorization`,
		`{type: http, headers: {A: "a\r\nB: b"}}`:  "headers.A: invalid header value: must be at most 4096 printable ASCII characters",
		"{type: grpc, headers: {grpc-timeout: a}}": `headers: "grpc-timeout" is not valid in gRPC metadata: remove it`,
		"{type: http, expect: ok}":                 "expect: applies only to type: tcp: for type: http, use expected_status or expected_body",
		"{type: grpc, send: a}":                    "send: applies only to type: tcp, but the type is grpc: set type: tcp, or remove this key",
		"{send: '', expect: a}":                    `send: nothing to send: use a string such as "PING\r\n", or remove the key`,
		`{send: "\0file:key", expect: a}`:          `send: nothing to send: use a string such as "PING\r\n", or remove the key`,
		"{send: a}":                                "send: warning: the response is not checked: add expect",
		`{send: 'PING\r\n', expect: a}`: "send: warning: ends with a backslash and an n, not with a line ending: " +
			"escapes work only in double quotes in the config",
		`{send: "AUTH hunter2\r\n", expect: a}`: "send: warning: this value is visible to anyone who can read the config: " +
			"move it to a file and use {file: NAME}",
	} {
		wantProblems(t, routeEntry("health_check: "+written), nil, check+want)
	}
}

func TestHealthCheckSecrets(t *testing.T) {
	const document = `
server:
  defaults: {health_check: {type: http, headers: {X-Probe: {file: token}, Accept: {literal: text/plain}}}}
  reverse_proxy:
    - {path: /, split: [{weight: 1, backends: [a:1]}, {weight: 1, backends: [b:1]}]}
  tcp:
    - {name: redis, listen: 6379, backends: [a:1], health_check: {send: {env: HELLO}, expect: "role:master"}}
`
	parse := func(secret string) *model.Resources {
		return mustParse(t, document, map[string][]byte{
			"token": []byte("\ufeff" + secret + "{\r\n"), envPrefix + "HELLO": []byte("HELLO " + secret + "\r\n"),
		})
	}
	old, next := parse("hunter1"), parse("hunter2")
	if got, want := next.Pools["redis"].HealthCheck.Send, "HELLO hunter2\r\n"; got != want {
		t.Errorf("send: got %q, want %q", got, want)
	}
	if got, want := next.AnyPool(next.Routes["/"]).HealthCheck.Headers[1].Value, "hunter2{"; got != want {
		t.Errorf("header: got %q, want %q", got, want)
	}

	old.Secrets = SecretsOf([]byte(document), old) // as for a stored revision
	inline := mustParse(t, routeEntry(`health_check: {send: "AUTH hunter3\r\n", expect: OK}`), nil)
	for _, c := range []struct {
		from, to *model.Resources
		want     string
	}{
		{nil, next, `X-Probe: "(secret)"`},
		{nil, next, `send: "(secret)"`},
		{old, next, "health_check: headers X-Probe: (secret) changed"},
		{old, next, "health_check: send: (secret) changed"},
		{old, inline, `"(secret)"`},
	} {
		if got := changesText(diff.Resources(c.from, c.to)); !strings.Contains(got, c.want) || strings.Contains(got, "hunter") {
			t.Errorf("got %s, want %s and no secret", got, c.want)
		}
	}

	const policy = `health_check: send "(secret)", expect "role:master"`
	if got := model.PoliciesOf(next.Routes["redis"], next.Pools["redis"]); !slices.Contains(got, policy) {
		t.Errorf("explain: got %q, want %q", got, policy)
	}

	stored := StoredFiles([]byte(document), next)
	again, problems := Parse([]byte(document), func(name string) ([]byte, error) {
		if data, ok := stored[name]; ok {
			return data, ErrStored
		}
		return nil, fs.ErrNotExist
	})
	if again == nil || len(diff.Resources(next, again)) > 0 {
		t.Errorf("the stored files %q yield other resources: %s", stored, joined(problems))
	}
}

func outliersOf(t *testing.T, section string) (*resourcev1.OutlierDetection, string) {
	t.Helper()
	out, problems := parse([]byte(routeEntry("outlier_detection: "+section)), nil, today)
	if out == nil {
		return nil, joined(problems)
	}
	return out.Pools["/"].GetOutlierDetection(), joined(problems)
}

func TestOutlierDetection(t *testing.T) {
	want := defaultOutlierDetection()
	want.MaxEjectionTime = durationpb.New(5 * time.Minute)
	if got, problems := outliersOf(t, "{}"); !proto.Equal(got, want) || problems != "" {
		t.Errorf("an empty section is %v %s", got, problems)
	}
	want.ConsecutiveFailures, want.FailurePercent, want.MinimumRequests = 3, 20, 50
	want.Interval, want.BaseEjectionTime, want.MaxEjectionTime = durationpb.New(time.Minute),
		durationpb.New(10*time.Minute), durationpb.New(10*time.Minute)
	want.MaxEjectionPercent, want.PanicPercent = 30, 0
	got, problems := outliersOf(t, "{consecutive_failures: 3, failure_percent: 20, minimum_requests: 50, interval: 1m, "+
		"base_ejection_time: 10m, max_ejection_percent: 30, panic_percent: 0}")
	if !proto.Equal(got, want) || problems != "" {
		t.Errorf("%v %s", got, problems)
	}
}

func TestOutlierDetectionProblems(t *testing.T) {
	for section, want := range map[string]string{
		"{max_ejection_percent: 101}":                      "101 is out of range",
		"{consecutive_failures: 0}":                        "never ejects a backend",
		"{base_ejection_time: 10m, max_ejection_time: 1m}": "shorter than base_ejection_time (10m)",
		"{base_ejection_tim: 10m}":                         "did you mean base_ejection_time?",
		"5":                                                "expected a mapping such as {consecutive_failures: 5",
		"{interval: 10ms}":                                 `"10ms" is out of range`,
	} {
		if _, problems := outliersOf(t, section); !strings.Contains(problems, want) {
			t.Errorf("%s: %q does not say %q", section, problems, want)
		}
	}
}

func TestCircuitBreaker(t *testing.T) {
	for written, want := range map[string]*resourcev1.CircuitBreaker{
		"{}":                  nil,
		"{max_requests: 100}": {MaxRequests: 100},
		"{max_connections: 0, max_requests: 0, max_pending: 0}": nil,
		"{max_connections: 10, max_pending: 5}": {MaxConnections: 10, MaxPending: 5,
			PendingTimeout: durationpb.New(5 * time.Second)},
		"{max_connections: 10, max_requests: 1000000, max_pending: 5, pending_timeout: 20ms}": {MaxConnections: 10,
			MaxRequests: 1000000, MaxPending: 5, PendingTimeout: durationpb.New(20 * time.Millisecond)},
	} {
		if got := mustParse(t, routeEntry("circuit_breaker: "+written), nil).Pools["/"].GetCircuitBreaker(); !proto.Equal(got, want) {
			t.Errorf("%s: %v, want %v", written, got, want)
		}
	}
}

func TestCircuitBreakerProblems(t *testing.T) {
	const at = "3: server.reverse_proxy[0].circuit_breaker"
	for written, want := range map[string]string{
		"5":                       `: "5" is not valid here: expected a mapping such as {max_requests: 1000, max_pending: 100}`,
		"{max_requests: -1}":      ".max_requests: -1 is out of range: expected an integer from 0 to 1000000",
		"{max_connections: many}": `.max_connections: "many" is not valid here: expected an integer from 0 to 1000000`,
		"{max_requests: 1, max_pending: 1, pending_timeout: 0s}": `.pending_timeout: "0s" is out of range: expected a duration from 1ms to 1h`,
		"{max_request: 1}": ".max_request: unknown key: did you mean max_requests?",
		"{max_pending: 1}": ".max_pending: warning: has no effect: " +
			"without max_connections or max_requests, no requests are queued",
		"{max_requests: 1, pending_timeout: 1s}": ".pending_timeout: warning: has no effect: max_pending is 0, so no requests are queued",
	} {
		wantProblems(t, routeEntry("circuit_breaker: "+written), nil, at+want)
	}
}
