package model

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/config/site"
	"github.com/pyserve/pyserve/config/visible"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// FormatErrorPages formats error pages on one line, with content hashes.
func FormatErrorPages(p *resourcev1.ErrorPages) string {
	var parts []string
	for _, page := range p.GetPages() {
		statuses := strconv.Itoa(int(page.GetFirst()))
		if page.GetFirst() != page.GetLast() {
			statuses = statuses[:1] + "xx"
		}
		parts = append(parts, fmt.Sprintf("%s %s #%.8s", statuses, page.GetType(), page.GetText()))
	}
	if p.GetBackend() {
		parts = append(parts, "also for backend errors")
	}
	return cmp.Or(strings.Join(parts, ", "), "off")
}

// FormatMessage formats a message on one line, without unset fields.
func FormatMessage(m protoreflect.Message) string {
	if d, ok := m.Interface().(*durationpb.Duration); ok {
		return visible.Duration(d.AsDuration())
	}
	var parts []string
	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		if f := fields.Get(i); m.Has(f) {
			parts = append(parts, string(f.Name())+" "+FormatField(m, f))
		}
	}
	return strings.Join(parts, ", ")
}

// unset holds the display text for unset fields whose default value is not displayed as "none".
var unset = map[protoreflect.FullName]string{
	"pyserve.resource.v1.LoadBalancing.panic_percent": strconv.Itoa(DefaultPanicPercent),
	"pyserve.resource.v1.Sticky.same_site":            "lax",
	"pyserve.resource.v1.Sticky.path":                 `"/"`,
	"pyserve.resource.v1.ForwardAuth.relay":           "true",
	"pyserve.resource.v1.Pool.send_proxy_protocol":    "off",
	"pyserve.resource.v1.Pool.http2":                  "auto",
}

func FormatField(m protoreflect.Message, f protoreflect.FieldDescriptor) string {
	if text := unset[f.FullName()]; !m.Has(f) && (text != "" || f.HasPresence()) {
		return cmp.Or(text, "none")
	}
	if !f.IsList() {
		return valueText(f, m.Get(f))
	}
	list := m.Get(f).List()
	items := make([]string, list.Len())
	for i := range items {
		items[i] = valueText(f, list.Get(i))
	}
	return "[" + strings.Join(items, "; ") + "]"
}

func valueText(f protoreflect.FieldDescriptor, v protoreflect.Value) string {
	switch f.Kind() {
	case protoreflect.MessageKind:
		return FormatMessage(v.Message())
	case protoreflect.StringKind:
		switch ContentOf(f) {
		case resourcev1.Content_CONTENT_FILE:
			return "SHA-256 " + v.String()[:min(8, len(v.String()))] // long enough to show a change
		case resourcev1.Content_CONTENT_SITE:
			return cmp.Or(site.ID(v.String()).Short(), "none")
		}
		return strconv.Quote(v.String())
	case protoreflect.EnumKind:
		return FormatEnum(f.Enum(), v.Enum())
	}
	return v.String()
}

// FormatEnum returns the config name of an enum value, such as "round_robin" for
// BALANCING_POLICY_ROUND_ROBIN.
func FormatEnum(e protoreflect.EnumDescriptor, n protoreflect.EnumNumber) string {
	zero := string(e.Values().Get(0).Name())
	value := e.Values().ByNumber(n)
	if value == nil {
		return strconv.Itoa(int(n))
	}
	return strings.ToLower(strings.TrimPrefix(string(value.Name()), strings.TrimSuffix(zero, "UNSPECIFIED")))
}

// PoliciesOf describes the options of a route and one of its pools for explain, one line each, as in
// "retries: attempts 2, connect_failure true". Timeouts and retries are always included.
func PoliciesOf(route *resourcev1.Route, pool *resourcev1.Pool) []string {
	hasBackend := route.GetRedirect() == nil && route.GetRespond() == nil && route.GetFiles() == nil
	var limits, others []string
	if route.GetTcp() != nil {
		limits = tcpPolicies(route)
	}
	for _, o := range RouteOptions {
		if route.GetTcp() != nil || o.implicit || o.NeedsBackend && !hasBackend && !(o.withFiles && route.GetFiles() != nil) {
			continue
		}
		lines := &others
		if o.isLimit {
			lines = &limits
		}
		if text, ok := routeOptionText(&o, route); ok {
			*lines = append(*lines, o.Name+": "+text)
		}
	}
	for _, o := range PoolOptions {
		if !o.implicit && o.IsSet(pool) {
			others = append(others, o.Name+": "+FormatField(pool.ProtoReflect(), o.Field))
		}
	}
	if text := formatProbe(pool.GetHealthCheck()); text != "" {
		others = append(others, "health_check: "+text)
	}
	return append(limits, others...)
}

func routeOptionText(o *Option, route *resourcev1.Route) (text string, ok bool) {
	switch {
	case o.Name == "timeouts":
		var parts []string
		for _, t := range TimeoutsOf(route).List() {
			parts = append(parts, t.Key+" "+t.Value)
		}
		return strings.Join(parts, ", "), true
	case o.Name == "retries" && route.GetRetries() == nil:
		return "once, if the request is safe to repeat and no response has started", true
	case !o.IsSet(route):
		return "", false
	case o.Name == "retries" && route.GetRetries().GetAttempts() == 0:
		return "never", true
	case o.Name == "rewrite_redirects":
		return "false", true
	case o.Name == "mirror" && route.GetMirror().GetTargets() != nil:
		return formatMirrors(route.GetMirror().GetTargets()), true
	case o.Name == "error_pages":
		return FormatErrorPages(route.GetErrorPages()), true
	}
	return FormatField(route.ProtoReflect(), o.Field), true
}
