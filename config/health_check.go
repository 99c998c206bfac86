package config

import (
	"cmp"
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
	"github.com/pyserve/pyserve/config/visible"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Health check bounds. Shorter intervals would overload backends, and longer ones would detect failures too
// late.
const (
	minProbeInterval, maxProbeInterval = 100 * time.Millisecond, time.Hour
	minProbeTimeout                    = 10 * time.Millisecond
	maxThreshold                       = 100
	// maxExpectedBodyBytes limits expected_body, in bytes, because every probe searches for it.
	maxExpectedBodyBytes = 1 << 10
	maxSendBytes         = 8 << 10
)

// checkSettings is the health_check section as written.
type checkSettings struct {
	kind, path         option[string]
	interval, timeout  option[time.Duration]
	healthy, unhealthy option[uint32]
	port               option[uint32]
	statuses           option[[]*resourcev1.StatusRange]
	body, host         option[string]
	headers            option[[]*resourcev1.Field]
	ssl                option[bool]
	send, expect       option[string]
}

type healthCheckDecoder struct{ *fileReader }

var healthCheckSection = section[healthCheckDecoder, checkSettings]{
	Form: "a mapping such as {type: http, path: /healthz}",
	Keys: []key[healthCheckDecoder, checkSettings]{
		{Name: "type", Form: "tcp, http, grpc, websocket or none", Default: "tcp",
			Doc: "the default is http if a key such as `path` requires HTTP; tcp: a connection succeeds (including the TLS handshake, with `ssl`), and the response " +
				"contains `expect`; http: " +
				"GET `path` returns an expected status; grpc: the gRPC health service returns SERVING; websocket: " +
				"a WebSocket opens at `path` and the backend responds to a ping; none: no probes, always healthy",
			Read: func(r healthCheckDecoder, v value, s *checkSettings) {
				s.kind.Take(v, r.AsChoice("tcp", "http", "grpc", "websocket", "none"))
			}},
		{Name: "path", Form: "path, with an optional query", Default: "/",
			Doc: "the request path for http and websocket; " +
				"for grpc, `/` followed by a service name, such as `/shop.Cart`, or `/` for the whole server",
			Read: func(r healthCheckDecoder, v value, s *checkSettings) { s.path.Take(v, r.probePath) }},
		{Name: "port", Form: "number, 1 to 65535", Doc: "the port to probe; the default is the endpoint's port",
			Read: func(r healthCheckDecoder, v value, s *checkSettings) { s.port.Take(v, r.Port) }},
		{Name: "ssl", Since: 4, Form: "true or false",
			Doc:  "whether probes use TLS, with the route's `tls` settings; the default is the backend's `ssl`",
			Read: func(r healthCheckDecoder, v value, s *checkSettings) { s.ssl.Take(v, r.Bool) }},
		{Name: "host", Since: 4, Form: "host, with an optional port",
			Doc:  "the `Host` header for http, grpc and websocket; the default is the backend's address",
			Read: func(r healthCheckDecoder, v value, s *checkSettings) { s.host.Take(v, r.probeHost) }},
		{Name: "headers", Since: 4, Form: "mapping of names to values or `{file: NAME}`",
			Doc:  "request headers for http, grpc and websocket; the values have no variables",
			Read: func(r healthCheckDecoder, v value, s *checkSettings) { s.headers.Take(v, r.probeHeaders) }},
		{Name: "interval", Form: "duration, 100ms to 1h", Default: "5s", Doc: "the interval between probes",
			Read: func(r healthCheckDecoder, v value, s *checkSettings) {
				s.interval.Take(v, r.AsDuration(minProbeInterval, maxProbeInterval))
			}},
		{Name: "timeout", Form: "duration, 10ms to `interval`", Default: "2s",
			Doc: "the probe timeout; the default is capped at `interval`",
			Read: func(r healthCheckDecoder, v value, s *checkSettings) {
				s.timeout.Take(v, r.AsDuration(minProbeTimeout, maxProbeInterval))
			}},
		{Name: "healthy_threshold", Form: "number, 1 to 100", Default: "2",
			Doc:  "the number of consecutive successes required to mark a backend healthy",
			Read: func(r healthCheckDecoder, v value, s *checkSettings) { s.healthy.Take(v, r.AsUint32(1, maxThreshold)) }},
		{Name: "unhealthy_threshold", Form: "number, 1 to 100", Default: "3",
			Doc: "the number of consecutive failures required to mark a backend unhealthy",
			Read: func(r healthCheckDecoder, v value, s *checkSettings) {
				s.unhealthy.Take(v, r.AsUint32(1, maxThreshold))
			}},
		{Name: "expected_status", Form: "statuses and ranges", Default: `"200-399"`,
			Doc:  "the expected statuses, such as 200, 2xx, \"200,204\" or \"200-299,404\"; requires type http",
			Read: func(r healthCheckDecoder, v value, s *checkSettings) { s.statuses.Take(v, r.statuses) }},
		{Name: "expected_body", Form: "text, at most 1 KiB",
			Doc:  "text that the first 64 KiB of the response body must contain, case-sensitive; requires type http",
			Read: func(r healthCheckDecoder, v value, s *checkSettings) { s.body.Take(v, r.expectedText) }},
		{Name: "send", Since: 4, Form: "text or `{file: NAME}`, at most 8 KiB",
			Doc:  "text to send after connecting, exactly as given, including line endings; requires type tcp",
			Read: func(r healthCheckDecoder, v value, s *checkSettings) { s.send.Take(v, r.sentText) }},
		{Name: "expect", Since: 4, Form: "text, at most 1 KiB",
			Doc:  "text that the first 64 KiB of the response must contain, case-sensitive; requires type tcp",
			Read: func(r healthCheckDecoder, v value, s *checkSettings) { s.expect.Take(v, r.expectedText) }},
	},
}

func (r healthCheckDecoder) decode(v value) (*resourcev1.HealthCheck, bool) {
	before := r.ErrorCount()
	var s checkSettings
	if !healthCheckSection.Read(r, v, &s) {
		return nil, false
	}
	kind := s.kind.Or("tcp")
	if !s.kind.IsSet() && s.hasHTTPKey() {
		r.Uses(5, "an HTTP health check without `type`")
		kind = "http"
	}
	s.rejectKeys(r, kind)
	if kind == "none" {
		s.warnUnused(r)
		return &resourcev1.HealthCheck{Type: resourcev1.HealthCheckType_HEALTH_CHECK_TYPE_NONE}, r.ErrorCount() == before
	}
	interval := s.interval.Or(model.DefaultProbeInterval)
	timeout := s.timeout.Or(min(model.DefaultProbeTimeout, interval))
	if timeout > interval {
		r.Errorf(s.timeout.At, "%s is longer than the interval: must be at most %s",
			visible.Duration(timeout), visible.Duration(interval))
	}
	check := &resourcev1.HealthCheck{
		Type:               resourcev1.HealthCheckType_HEALTH_CHECK_TYPE_TCP,
		Port:               s.port.Value,
		Interval:           durationpb.New(interval),
		Timeout:            durationpb.New(timeout),
		HealthyThreshold:   s.healthy.Or(model.DefaultHealthyThreshold),
		UnhealthyThreshold: s.unhealthy.Or(model.DefaultUnhealthyThreshold),
		Host:               s.host.Value, Headers: s.headers.Value, Send: s.send.Value, Expect: s.expect.Value,
	}
	if s.ssl.IsSet() {
		check.Ssl = new(s.ssl.Value)
	}
	switch kind {
	case "tcp":
		if s.send.IsSet() && !s.expect.IsSet() && r.ErrorCount() == before {
			r.Warnf(s.send.At, "the response is not checked: add expect")
		}
	case "http":
		check.Type = resourcev1.HealthCheckType_HEALTH_CHECK_TYPE_HTTP
		check.Path = s.path.Or("/")
		check.ExpectedStatuses = s.statuses.Or([]*resourcev1.StatusRange{{First: 200, Last: 399}})
		check.ExpectedBody = s.body.Value
	case "grpc":
		check.Type = resourcev1.HealthCheckType_HEALTH_CHECK_TYPE_GRPC
		if path := s.path.Or("/"); path != "/" {
			check.Path = path
			r.grpcService(s.path.At, path)
		}
		r.grpcMetadata(s.headers.At, check.Headers)
	case "websocket":
		check.Type = resourcev1.HealthCheckType_HEALTH_CHECK_TYPE_WEBSOCKET
		check.Path = s.path.Or("/")
		r.escapes(s.path.At, check.Path)
	}
	return check, r.ErrorCount() == before
}

func (s *checkSettings) hasHTTPKey() bool {
	return s.path.IsSet() || s.host.IsSet() || s.headers.IsSet() || s.statuses.IsSet() || s.body.IsSet()
}

// rejectKeys rejects keys that do not apply to the health check type.
func (s *checkSettings) rejectKeys(r healthCheckDecoder, kind string) {
	for _, at := range []place{s.path.At, s.host.At, s.headers.At} {
		if at.IsSet() && (kind == "tcp" || kind == "none") {
			r.Errorf(at, "applies only to type: http, grpc and websocket, but the type is %s: "+
				"use one of them, or remove this key", kind)
		}
	}
	if s.expect.IsSet() && kind == "http" {
		r.Errorf(s.expect.At, "applies only to type: tcp: for type: http, use expected_status or expected_body")
		s.expect = option[string]{}
	}
	for _, at := range []place{s.send.At, s.expect.At} {
		if at.IsSet() && kind != "tcp" {
			r.Errorf(at, "applies only to type: tcp, but the type is %s: set type: tcp, or remove this key", kind)
		}
	}
	for _, at := range []place{s.statuses.At, s.body.At} {
		if at.IsSet() && kind != "http" {
			r.Errorf(at, "applies only to type: http, but the type is %s: set type: http, or remove this key", kind)
		}
	}
}

// grpcService validates a health check path that names a gRPC service. Servers can register any service name, so
// it rejects only paths that contain a method name, a query or percent-encoding. Percent-encoding would not be
// decoded.
func (r healthCheckDecoder) grpcService(at place, path string) {
	name := path[1:]
	if service, _, method := strings.Cut(name, "/"); method && service != "" {
		r.Errorf(at, `%s must contain only a service name: use "/%s"`, quote(path), service)
	} else if strings.ContainsAny(name, "/?%") {
		r.Errorf(at, `%s is not a gRPC service name: expected "/" followed by the name, such as "/shop.Cart"`, quote(path))
	}
}

var grpcMetadataName = regexp.MustCompile(`^[\w.-]+$`)

// grpcMetadata rejects headers that a gRPC call cannot carry.
func (r healthCheckDecoder) grpcMetadata(at place, headers []*resourcev1.Field) {
	for _, h := range headers {
		name := strings.ToLower(h.Name)
		if !grpcMetadataName.MatchString(name) || strings.HasPrefix(name, "grpc-") || name == "content-type" {
			r.Errorf(at, "%s is not valid in gRPC metadata: remove it", quote(h.Name))
		}
	}
}

// escapes validates the percent-encoding of a path. Only WebSocket probes require this; HTTP probes send the
// path unchanged.
func (r healthCheckDecoder) escapes(at place, path string) {
	if _, err := url.ParseRequestURI(path); err != nil {
		r.Errorf(at, "%s has an invalid percent-encoding: use %%25 for a percent sign", quote(path))
	}
}

func (s *checkSettings) warnUnused(r healthCheckDecoder) {
	for _, at := range []place{s.interval.At, s.timeout.At, s.healthy.At, s.unhealthy.At, s.port.At, s.ssl.At} {
		if at.IsSet() {
			r.Warnf(at, "has no effect: no probes are sent with type: none")
		}
	}
}

// probePath reads the path and query of a probe.
func (r healthCheckDecoder) probePath(v value) (string, bool) {
	path, ok := r.Text(v, `a path such as "/healthz"`)
	if !ok {
		return "", false
	}
	notTarget := func(c rune) bool { return c <= ' ' || c >= 0x7F || c == '#' }
	switch {
	case !strings.HasPrefix(path, "/"):
		r.Errorf(v, `%s does not begin with "/": expected a path such as "/healthz"`, quote(path))
	case strings.ContainsFunc(path, notTarget):
		r.Errorf(v, "%s contains invalid characters: percent-encode them", quote(path))
	case len(path) > syntax.MaxPathBytes:
		r.Errorf(v, "path too long: %d bytes (limit %d)", len(path), syntax.MaxPathBytes)
	default:
		return path, true
	}
	return "", false
}

// probeHost reads the Host header of a probe.
func (r healthCheckDecoder) probeHost(v value) (string, bool) {
	const form = "a host such as shop.example.com, optionally with a port"
	host, ok := r.Text(v, form)
	if !ok {
		return "", false
	}
	u, err := url.Parse("//" + host)
	if err != nil || u.Host != host || u.Hostname() == "" || len(host) > maxHeaderValueBytes ||
		strings.ContainsFunc(host, syntax.InvalidInHost) || strings.Contains(host, "*") {
		r.Errorf(v, "%s is not a host: expected %s", quote(host), form)
		return "", false
	}
	return host, true
}

func (r healthCheckDecoder) probeHeaders(v value) ([]*resourcev1.Field, bool) {
	if v.Has("Host") || v.Has("host") {
		r.Errorf(v, "Host cannot be set here: use the host key of health_check")
		return nil, false
	}
	headers, ok := r.staticHeaders(v, func(name string) bool { return fixedFields[name] != "" })
	if len(headers) > syntax.MaxEdits {
		r.Errorf(v, "too many headers: %d (limit %d)", len(headers), syntax.MaxEdits)
		return nil, false
	}
	return headers, ok
}

// sentText reads the text that a TCP probe sends. A secret is not trimmed, since line endings are part of most
// protocols.
func (r healthCheckDecoder) sentText(v value) (text string, ok bool) {
	secret := isSecret(v)
	if secret {
		text, _, ok = r.secret(v)
	} else {
		text, ok = r.inlineText(v, `a string such as "PING\r\n", or {file: NAME}`)
	}
	switch {
	case !ok:
		return "", false
	case text == "" || !secret && isFileMarker(text):
		r.Errorf(v, `nothing to send: use a string such as "PING\r\n", or remove the key`)
		return "", false
	case len(text) > maxSendBytes:
		r.Errorf(v, "text too long: %d bytes (limit %d)", len(text), maxSendBytes)
		return "", false
	case isFileMarker(text):
		return text, true
	case strings.HasSuffix(text, `\n`):
		r.Warnf(v, `ends with a backslash and an n, not with a line ending: escapes work only in double quotes in the config`)
	}
	if secret {
		r.keepSecret(text)
	} else if model.IsLoginCommand(text) {
		r.Warnf(v, "this value is visible to anyone who can read the config: move it to a file and use {file: NAME}")
	}
	return text, true
}

// expectedText reads the string that a response must contain.
func (r healthCheckDecoder) expectedText(v value) (string, bool) {
	text, ok := r.Text(v, `a string such as "ready"`)
	switch {
	case !ok:
	case text == "":
		r.Errorf(v, `an empty string matches every body: use a string such as "ready", or remove the key`)
	case len(text) > maxExpectedBodyBytes:
		r.Errorf(v, "text too long: %d bytes (limit %d)", len(text), maxExpectedBodyBytes)
	default:
		return text, true
	}
	return "", false
}

// statuses reads a list such as "200-299,404". Ranges are sorted and merged, so that equal sets yield equal
// resources.
func (r healthCheckDecoder) statuses(v value) ([]*resourcev1.StatusRange, bool) {
	const form = `statuses such as 200, "200,204" or "200-399"`
	text, ok := r.Text(v, form)
	if !ok {
		return nil, false
	}
	var ranges []*resourcev1.StatusRange
	for part := range strings.SplitSeq(text, ",") {
		one, err := parseStatusRange(strings.TrimSpace(part))
		if err != nil {
			r.Errorf(v, "%s: expected %s", err, form)
			return nil, false
		}
		ranges = append(ranges, one)
	}
	slices.SortFunc(ranges, func(a, b *resourcev1.StatusRange) int { return cmp.Compare(a.First, b.First) })
	merged := ranges[:1]
	for _, next := range ranges[1:] {
		if last := merged[len(merged)-1]; next.First <= last.Last+1 {
			last.Last = max(last.Last, next.Last)
		} else {
			merged = append(merged, next)
		}
	}
	return merged, true
}

func parseStatusRange(text string) (*resourcev1.StatusRange, error) {
	from, to, ranged := strings.Cut(text, "-")
	if !ranged { // 5xx is 500-599
		from, to = strings.ReplaceAll(strings.ToLower(text), "x", "0"), strings.ReplaceAll(strings.ToLower(text), "x", "9")
	}
	first, err1 := strconv.ParseUint(from, 10, 32)
	last, err2 := strconv.ParseUint(to, 10, 32)
	switch {
	case errors.Join(err1, err2) != nil:
		return nil, fmt.Errorf("%s is not a status", quote(text))
	case first < 100 || last > 599:
		return nil, fmt.Errorf("%s is not a status from 100 to 599", quote(text))
	case first > last:
		return nil, fmt.Errorf("%s is an inverted range", quote(text))
	}
	return &resourcev1.StatusRange{First: uint32(first), Last: uint32(last)}, nil
}

// Outlier detection bounds. An ejection shorter than a request has no effect, and a backend that needs more
// than a day should be removed from the config.
const (
	minEjection, maxEjection                = 100 * time.Millisecond, 24 * time.Hour
	minOutlierWindow, maxOutlierWindow      = time.Second, time.Hour
	maxConsecutive, maxMinimumRequests      = 10_000, 1_000_000
	defaultBaseEjection, defaultMaxEjection = 30 * time.Second, 5 * time.Minute
)

func defaultOutlierDetection() *resourcev1.OutlierDetection {
	return &resourcev1.OutlierDetection{
		ConsecutiveFailures: 5, BaseEjectionTime: durationpb.New(defaultBaseEjection), MaxEjectionPercent: 50,
		MinimumRequests: 20, Interval: durationpb.New(10 * time.Second),
	}
}

func noOutlierDetection() *resourcev1.OutlierDetection {
	o := defaultOutlierDetection()
	o.ConsecutiveFailures, o.MaxEjectionTime = 0, durationpb.New(defaultMaxEjection)
	return o
}

type outlierDecoder struct{ *syntax.Reader }

var outlierSection = section[outlierDecoder, resourcev1.OutlierDetection]{
	Form: "a mapping such as {consecutive_failures: 5, base_ejection_time: 30s}",
	Keys: []key[outlierDecoder, resourcev1.OutlierDetection]{
		{Name: "consecutive_failures", Form: "number, 0 to 10000", Default: "5",
			Doc: "the number of consecutive failures required to eject a backend; 0 disables this check",
			Read: func(r outlierDecoder, v value, o *resourcev1.OutlierDetection) {
				r.CountInto(v, maxConsecutive, &o.ConsecutiveFailures)
			}},
		{Name: "failure_percent", Form: "number, 0 to 100", Default: "0",
			Doc: "the failure percentage at which a backend is ejected; 0 disables this check",
			Read: func(r outlierDecoder, v value, o *resourcev1.OutlierDetection) {
				r.CountInto(v, 100, &o.FailurePercent)
			}},
		{Name: "minimum_requests", Form: "number, 0 to 1000000", Default: "20",
			Doc: "the minimum number of requests per `interval` for `failure_percent` to apply",
			Read: func(r outlierDecoder, v value, o *resourcev1.OutlierDetection) {
				r.CountInto(v, maxMinimumRequests, &o.MinimumRequests)
			}},
		{Name: "interval", Form: "duration, 1s to 1h", Default: "10s",
			Doc: "the window over which `failure_percent` is measured; " +
				"each window without an ejection shortens the next ejection by `base_ejection_time`",
			Read: func(r outlierDecoder, v value, o *resourcev1.OutlierDetection) {
				r.DurationInto(v, minOutlierWindow, maxOutlierWindow, &o.Interval)
			}},
		{Name: "base_ejection_time", Form: "duration, 100ms to 24h", Default: "30s",
			Doc: "the base ejection duration, multiplied by the number of ejections",
			Read: func(r outlierDecoder, v value, o *resourcev1.OutlierDetection) {
				r.DurationInto(v, minEjection, maxEjection, &o.BaseEjectionTime)
			}},
		{Name: "max_ejection_time", Form: "duration, 100ms to 24h", Default: "5m",
			Doc: "the maximum duration of an ejection; the default is raised to `base_ejection_time` if that is longer",
			Read: func(r outlierDecoder, v value, o *resourcev1.OutlierDetection) {
				r.DurationInto(v, minEjection, maxEjection, &o.MaxEjectionTime)
			}},
		{Name: "max_ejection_percent", Form: "number, 0 to 100", Default: "50",
			Doc: "the maximum percentage of the route's backends ejected at once, rounded down: with 50, " +
				"one of three backends can be ejected, but not a sole backend",
			Read: func(r outlierDecoder, v value, o *resourcev1.OutlierDetection) {
				r.CountInto(v, 100, &o.MaxEjectionPercent)
			}},
		{Name: "panic_percent", Form: "number, 0 to 100", Default: "0",
			Doc: "the panic threshold: ejections are ignored if, together with failed health checks, " +
				"they would leave no backends or less than this percentage",
			Read: func(r outlierDecoder, v value, o *resourcev1.OutlierDetection) { r.CountInto(v, 100, &o.PanicPercent) }},
	},
}

// decode reads an outlier_detection section, using defaults for omitted keys.
func (r outlierDecoder) decode(v value) (*resourcev1.OutlierDetection, bool) {
	before := r.ErrorCount()
	o := defaultOutlierDetection()
	outlierSection.Read(r, v, o)
	if r.ErrorCount() != before {
		return nil, false
	}
	switch base := o.BaseEjectionTime.AsDuration(); {
	case o.MaxEjectionTime == nil:
		o.MaxEjectionTime = durationpb.New(max(base, defaultMaxEjection))
	case o.MaxEjectionTime.AsDuration() < base:
		r.Errorf(v, "max_ejection_time is shorter than base_ejection_time (%s): "+
			"increase it, or remove max_ejection_time",
			visible.Duration(base))
		return nil, false
	}
	if o.ConsecutiveFailures == 0 && o.FailurePercent == 0 {
		r.Warnf(v, "never ejects a backend: set consecutive_failures or failure_percent, or remove the section")
	}
	return o, true
}

const (
	// maxConcurrency is the upper bound of the limits on concurrent and pending requests.
	maxConcurrency = 1_000_000
	// Bounds and default of pending_timeout.
	minPendingTimeout, maxPendingTimeout = time.Millisecond, time.Hour
	defaultPending                       = 5 * time.Second
)

// breakerSettings is the circuit_breaker section as written.
type breakerSettings struct {
	connections, requests, pending option[uint32]
	timeout                        option[time.Duration]
	scope                          option[string]
}

type breakerDecoder struct{ *syntax.Reader }

var circuitBreakerSection = section[breakerDecoder, breakerSettings]{
	Form: "a mapping such as {max_requests: 1000, max_pending: 100}",
	Keys: []key[breakerDecoder, breakerSettings]{
		{Name: "max_connections", Form: "number, 0 to 1000000", Default: "0",
			Doc: "the maximum number of concurrent requests and upgraded connections per backend; " +
				"excess requests go to other backends; 0 means no limit",
			Read: func(r breakerDecoder, v value, s *breakerSettings) {
				s.connections.Take(v, r.AsUint32(0, maxConcurrency))
			}},
		{Name: "max_requests", Form: "number, 0 to 1000000", Default: "0",
			Doc:  "the maximum number of concurrent requests across all backends; 0 means no limit",
			Read: func(r breakerDecoder, v value, s *breakerSettings) { s.requests.Take(v, r.AsUint32(0, maxConcurrency)) }},
		{Name: "max_pending", Form: "number, 0 to 1000000", Default: "0",
			Doc:  "the maximum number of requests queued when a limit is reached; excess requests get 503; 0 disables queuing",
			Read: func(r breakerDecoder, v value, s *breakerSettings) { s.pending.Take(v, r.AsUint32(0, maxConcurrency)) }},
		{Name: "pending_timeout", Form: "duration, 1ms to 1h", Default: "5s",
			Doc: "the queue timeout, after which a request gets 503",
			Read: func(r breakerDecoder, v value, s *breakerSettings) {
				s.timeout.Take(v, r.AsDuration(minPendingTimeout, maxPendingTimeout))
			}},
		{Name: "scope", Since: 3, Form: "node or cluster", Default: "node",
			Doc: "whether `max_connections` and `max_requests` apply per node or cluster-wide",
			Read: func(r breakerDecoder, v value, s *breakerSettings) {
				s.scope.Take(v, r.AsChoice("node", "cluster"))
			}},
	},
}

// decode reads a circuit_breaker section. It returns nil if no limit is set.
func (r breakerDecoder) decode(v value) (*resourcev1.CircuitBreaker, bool) {
	var s breakerSettings
	if !circuitBreakerSection.ReadValid(r, v, &s) {
		return nil, false
	}
	out := &resourcev1.CircuitBreaker{
		MaxConnections: s.connections.Value, MaxRequests: s.requests.Value, MaxPending: s.pending.Value,
	}
	if s.scope.Value == "cluster" {
		out.Scope = resourcev1.RateScope_RATE_SCOPE_CLUSTER
	}
	switch {
	case out.MaxConnections == 0 && out.MaxRequests == 0:
		if out.MaxPending > 0 {
			r.Warnf(s.pending.At, "has no effect: without max_connections or max_requests, no requests are queued")
		}
		if s.scope.IsSet() {
			r.Warnf(s.scope.At, "has no effect: set max_connections or max_requests")
		}
		return nil, true
	case out.MaxPending > 0:
		out.PendingTimeout = durationpb.New(s.timeout.Or(defaultPending))
	case s.timeout.IsSet():
		r.Warnf(s.timeout.At, "has no effect: max_pending is 0, so no requests are queued")
	}
	return out, true
}
