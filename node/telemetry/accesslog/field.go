package accesslog

import (
	"fmt"
	"strconv"
	"strings"
)

// field is a column of the access log.
type field struct {
	name string
	// about is the description shown in docs/reference/access-log.md.
	about string
	// text returns a string field's value. Numeric fields set append instead.
	text   func(*record) *value
	append func(dst []byte, r *record) []byte
}

func text(name, about string, of func(*record) *value) field {
	return field{name: name, about: about, text: of}
}

func number(name, about string, of func(*record) int64) field {
	return field{name: name, about: about, append: func(dst []byte, r *record) []byte { return strconv.AppendInt(dst, of(r), 10) }}
}

// fields lists all fields in the default JSON order. Add new ones at the end, for compatibility.
var fields = []field{
	{name: "time", about: "request start time, in UTC"},
	{name: "client", about: "client IP address, resolved through trusted proxies"},
	text("method", "", func(r *record) *value { return &r.method }),
	text("host", "requested host", func(r *record) *value { return &r.host }),
	text("target", "path and query, as received; API keys are redacted", func(r *record) *value { return &r.target }),
	text("proto", "HTTP version, such as `HTTP/1.1`", func(r *record) *value { return &r.proto }),
	number("status", "response status; 0 if the request was aborted without a response", func(r *record) int64 { return r.status }),
	number("received", "request body bytes", func(r *record) int64 { return r.received }),
	number("sent", "response body bytes", func(r *record) int64 { return r.sent }),
	{name: "took", about: "seconds from receiving the request headers to the end of the response, or to the upgrade",
		append: func(dst []byte, r *record) []byte { return appendSeconds(dst, r.took) }},
	{name: "upstream_took", about: "seconds until the backend started responding, over all attempts",
		append: func(dst []byte, r *record) []byte { return appendSeconds(dst, r.upstreamTook) }},
	text("route", "route name; `none` if no route matched", func(r *record) *value { return &r.route }),
	text("backend", "last backend tried, as configured; empty if the proxy generated the response",
		func(r *record) *value { return &r.backend }),
	text("request_id", "`X-Request-ID`, as shown on error pages and accepted by `pyservectl why`",
		func(r *record) *value { return &r.id }),
	text("user_agent", "", func(r *record) *value { return &r.userAgent }),
	text("referer", "", func(r *record) *value { return &r.referer }),
	text("class",
		"failure class: `client`, `upstream_before_bytes`, `upstream_after_bytes` or `ours`; empty on success",
		func(r *record) *value { return &r.class }),
	number("retries", "attempts after the first", func(r *record) int64 { return r.retries }),
	number("part", "1-based part of the route's `split`; 0 without a split", func(r *record) int64 { return r.part }),
	text("user", "authenticated user name", func(r *record) *value { return &r.user }),
	text("grpc_status", "gRPC status, such as `UNAVAILABLE`", func(r *record) *value { return &r.grpcStatus }),
	text("listener", "listener that accepted the connection", func(r *record) *value { return &r.listener }),
	text("trace_id", "[trace](../guides/tracing.md) ID; empty if `server.tracing` is off",
		func(r *record) *value { return &r.traceID }),
	text("cache", "`hit`, `stale`, `revalidated`, `miss` or `bypass`; empty if the route has no cache",
		func(r *record) *value { return &r.cache }),
	text("endpoint", "address of the last endpoint tried", func(r *record) *value { return &r.endpoint }),
}

// ParseFields validates field names for Options.Fields.
func ParseFields(names []string) error {
	seen := make(map[string]bool)
	for _, name := range names {
		if fieldNamed(name) == nil {
			var all []string
			for _, f := range fields {
				all = append(all, f.name)
			}
			return fmt.Errorf("unknown access log field %q: must be one of %s", name, strings.Join(all, ", "))
		}
		if seen[name] {
			return fmt.Errorf("field %q is listed twice", name)
		}
		seen[name] = true
	}
	return nil
}

func fieldNamed(name string) *field {
	for i := range fields {
		if fields[i].name == name {
			return &fields[i]
		}
	}
	return nil
}

// chosen returns the named access log fields, or all fields if names is empty.
func chosen(names []string) []field {
	if len(names) == 0 {
		return fields
	}
	var list []field
	for _, name := range names {
		list = append(list, *fieldNamed(name))
	}
	return list
}
