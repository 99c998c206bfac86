package diff

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/site"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// setting is a config key and its value in YAML flow style.
type setting struct {
	key, value string
	isDefault  bool
	children   []setting // non-nil for a section or mapping
}

// defaults holds the values that a section omits, by message and field. Other fields default to zero.
var defaults = map[string]string{
	"ApiKeyAuth.header": `"X-API-Key"`,
	"Cache.default_ttl": "0s", "Cache.max_object_bytes": "8MiB",
	"Cache.stale_if_error": "0s", "Cache.stale_while_revalidate": "0s", "CacheKey.query": "all",
	"CircuitBreaker.pending_timeout": "5s", "CircuitBreaker.scope": "node",
	"Compression.algorithms": "[zstd, br, gzip]", "Compression.min_bytes": "1KiB",
	"Cors.headers": `["*"]`, "Cors.max_age": "10m", "Cors.methods": `["*"]`,
	"Fault.percent": "100", "Files.index": `"index.html"`, "Files.keep_previous": "1h",
	"ForwardAuth.relay":             "true",
	"HealthCheck.expected_statuses": `"200-399"`, "HealthCheck.interval": "5s", "HealthCheck.path": "/",
	"HealthCheck.healthy_threshold": "2", "HealthCheck.timeout": "2s", "HealthCheck.unhealthy_threshold": "3",
	"HealthCheck.ssl":       "inherited",
	"LoadBalancing.hash_on": "client_ip", "LoadBalancing.panic_percent": "1", "LoadBalancing.policy": "round_robin",
	"Mirror.percent": "100", "Mirror.port": "80",
	"OidcAuth.scopes": "[openid, email, profile]", "OidcAuth.session": "12h",
	"OutlierDetection.base_ejection_time": "30s", "OutlierDetection.consecutive_failures": "5",
	"OutlierDetection.interval": "10s", "OutlierDetection.max_ejection_percent": "50",
	"OutlierDetection.max_ejection_time": "5m", "OutlierDetection.minimum_requests": "20",
	"Pool.http2": "auto", "Pool.send_proxy_protocol": "off",
	"RateLimit.key": "client_ip", "RateLimit.per": "1s", "RateLimit.scope": "node",
	"Redirect.status": "308", "Respond.content_type": `"text/plain; charset=utf-8"`, "Respond.status": "200",
	"Retries.attempts": "2", "Retries.backoff": "0s", "Retries.budget_percent": "20", "Retries.per_try_timeout": "0s",
	"Retries.statuses": "[connect_failure, 502, 503, 504]",
	"Sticky.cookie":    `"pyserve_backend"`, "Sticky.same_site": "lax",
}

// settingOf returns a field in config notation. The key is empty if another field's setting includes the field.
func settingOf(m protoreflect.Message, f protoreflect.FieldDescriptor) setting {
	name := strings.TrimPrefix(string(f.FullName()), "pyserve.resource.v1.")
	s, initial := setting{key: string(f.Name())}, defaults[name]
	switch {
	case f.IsList() && f.Message() != nil && name != "HealthCheck.expected_statuses":
		s = mapping(s.key, m.Get(f).List())
	case f.IsList():
		items := make([]string, m.Get(f).List().Len())
		for i := range items {
			items[i] = scalar(f, m.Get(f).List().Get(i))
		}
		s.value, s.isDefault = list(items), len(items) == 0 && initial == ""
	case isSection(f) && (m.Has(f) || f.ContainingOneof() == nil):
		s = section(s.key, m.Get(f).Message())
		s.isDefault = s.isDefault && f.ContainingOneof() == nil
	case m.Has(f):
		s.value = scalar(f, m.Get(f))
	case f.Kind() == protoreflect.StringKind:
		s.value, s.isDefault = "none", true
	case f.HasPresence() || f.Enum() != nil:
		s.value, s.isDefault = cmp.Or(initial, "none"), true
	default:
		s.value, s.isDefault = scalar(f, m.Get(f)), initial == ""
	}
	s.translate(name, m.Interface())
	s.isDefault = s.isDefault || s.value == initial
	return s
}

// translate adjusts the fields that resources store in another form than the config.
func (s *setting) translate(name string, m any) {
	switch name {
	case "CacheKey.no_query", "JwtAuth.issuers", "LoadBalancing.hash_name", "RateLimit.header", "Retries.connect_failure":
		s.key = ""
	case "ApiKeyAuth.header":
		*s = setting{key: s.key, value: quote(m.(*resourcev1.ApiKeyAuth).GetHeader())}
	case "CacheKey.query":
		if m.(*resourcev1.CacheKey).GetNoQuery() {
			s.value = "none"
		} else if s.value == "[]" {
			s.value = "all"
		}
	case "Files.cache_control":
		s.children = nil // compare it as a whole, since the order matters
	case "Files.keep_previous":
		*s = setting{key: s.key, value: duration(m.(*resourcev1.Files).GetKeepPrevious())}
	case "Files.site":
		s.key = "dir"
	case "Files.static_site":
		s.key = "static_dir"
	case "HealthCheck.expected_statuses":
		if s.key = "expected_status"; s.value == "[]" {
			s.value, s.isDefault = "none", true
		} else {
			s.value = quote(strings.NewReplacer("[", "", "]", "", " ", "").Replace(s.value))
		}
	case "Https.redirect":
		if s.isDefault {
			s.value = "false"
		}
	case "JwtAuth.issuer":
		if issuers := m.(*resourcev1.JwtAuth).GetIssuers(); len(issuers) > 0 {
			*s = setting{key: s.key, value: list(quoteAll(issuers))}
		}
	case "LoadBalancing.hash_on":
		hashName := m.(*resourcev1.LoadBalancing).GetHashName()
		*s = group("hash", []setting{
			{key: "on", value: s.value, isDefault: s.value == defaults[name]},
			{key: "name", value: quote(hashName), isDefault: hashName == ""},
		})
	case "OidcAuth.scopes":
		if s.value == "[]" {
			s.value, s.isDefault = defaults[name], true
		}
	case "Pool.slow_start", "Route.max_body_bytes":
		if s.value == "0" || s.value == "0s" || s.value == "none" {
			s.value, s.isDefault = "off", true
		}
	case "RateLimit.burst":
		s.isDefault = m.(*resourcev1.RateLimit).GetBurst() == m.(*resourcev1.RateLimit).GetRequests()
	case "RateLimit.key":
		if header := m.(*resourcev1.RateLimit).GetHeader(); header != "" {
			s.value = quote("header:" + header)
		}
	case "Sticky.path":
		if s.isDefault {
			s.value = "/"
		}
	case "Retries.statuses":
		*s = setting{key: "on", value: list(retryConditions(m.(*resourcev1.Retries)))}
	}
}

func retryConditions(r *resourcev1.Retries) (items []string) {
	if r.GetConnectFailure() {
		items = append(items, "connect_failure")
	}
	for rest := r.GetStatuses(); len(rest) > 0; {
		first, n := int(rest[0]), 1
		switch {
		case first < len(model.GRPCStatuses):
			items = append(items, strings.ToLower(model.GRPCStatuses[first]))
		case first%100 == 0 && len(rest) >= 100 && int(rest[99]) == first+99:
			items, n = append(items, strconv.Itoa(first/100)+"xx"), 100
		default:
			items = append(items, strconv.Itoa(first))
		}
		rest = rest[n:]
	}
	return items
}

func isSection(f protoreflect.FieldDescriptor) bool {
	return f.Message() != nil && !f.IsList() && f.Message().Name() != "Duration"
}

// section returns the setting for a message, which may be nil.
func section(key string, m protoreflect.Message) setting {
	fields := m.Descriptor().Fields()
	children := make([]setting, 0, fields.Len())
	for i := range fields.Len() {
		if s := settingOf(m, fields.Get(i)); s.key != "" {
			children = append(children, s)
		}
	}
	return group(key, children)
}

// mapping returns the setting for a list of messages whose first field is the key. Repeated keys form a list.
func mapping(key string, entries protoreflect.List) setting {
	children, values := []setting{}, map[string][]string{}
	for i := range entries.Len() {
		m := entries.Get(i).Message()
		fields := m.Descriptor().Fields()
		name, value := m.Get(fields.Get(0)).String(), settingOf(m, fields.Get(1)).value
		if fields.Len() > 2 && (fields.Get(1).Name() != "exact" || !m.Has(fields.Get(1))) {
			value = group("", section("", m).children[1:]).value
		} else if !fields.Get(1).IsList() {
			value = scalar(fields.Get(1), m.Get(fields.Get(1)))
		}
		if !plainKey.MatchString(name) {
			name = quote(name)
		}
		if values[name] = append(values[name], value); len(values[name]) == 1 {
			children = append(children, setting{key: name, value: value})
		}
	}
	for i, c := range children {
		if len(values[c.key]) > 1 {
			children[i].value = list(values[c.key])
		}
	}
	return group(key, children)
}

func group(key string, children []setting) setting {
	var parts []string
	for _, c := range children {
		if !c.isDefault {
			parts = append(parts, c.key+": "+c.value)
		}
	}
	return setting{key, "{" + strings.Join(parts, ", ") + "}", len(parts) == 0, children}
}

// compare returns a line for each key that differs between a and b, which are versions of the same setting.
func compare(prefix string, a, b setting) (details []string) {
	if a.value == b.value {
		return nil
	}
	if a.children != nil && b.children != nil {
		absent := setting{value: "none", isDefault: true}
		before := make(map[string]setting, len(a.children))
		for _, c := range a.children {
			before[c.key] = c
		}
		for _, c := range b.children {
			was, ok := before[c.key]
			if !ok {
				was = absent
			}
			delete(before, c.key)
			details = append(details, compare(prefix+c.key+" ", was, c)...)
		}
		for _, c := range a.children {
			if _, ok := before[c.key]; ok {
				details = append(details, compare(prefix+c.key+" ", c, absent)...)
			}
		}
	}
	if details == nil {
		return []string{prefix + a.value + " → " + b.value}
	}
	return details
}

func scalar(f protoreflect.FieldDescriptor, v protoreflect.Value) string {
	switch name := string(f.Name()); {
	case f.Message() != nil:
		if r, ok := v.Message().Interface().(*resourcev1.StatusRange); ok {
			return strings.Join(slices.Compact([]string{fmt.Sprint(r.First), fmt.Sprint(r.Last)}), "-")
		}
		return duration(v.Message().Interface().(*durationpb.Duration))
	case f.Enum() != nil:
		return model.FormatEnum(f.Enum(), v.Enum())
	case strings.HasSuffix(name, "_bytes"):
		return size(v.Uint())
	case model.ContentOf(f) == resourcev1.Content_CONTENT_FILE: // resources hold the hash of the content, not the file name
		return fmt.Sprintf("SHA-256 %.8s", v.String())
	case model.ContentOf(f) == resourcev1.Content_CONTENT_SITE:
		return "site " + site.ID(v.String()).Short()
	case f.Kind() == protoreflect.StringKind:
		return quote(v.String())
	}
	return v.String()
}

// size formats a number of bytes in the largest unit that divides it.
func size(n uint64) string {
	unit := ""
	for _, next := range []string{"KiB", "MiB", "GiB", "TiB"} {
		if n == 0 || n%1024 != 0 {
			break
		}
		n, unit = n/1024, next
	}
	return strconv.FormatUint(n, 10) + unit
}

var plainKey, plainPath = regexp.MustCompile(`^[\w.-]+$`), regexp.MustCompile(`^/[\w./-]*$`)

// quote formats a string as a YAML scalar. It prefers single quotes to escapes, which would obscure a regex.
func quote(text string) string {
	switch {
	case plainPath.MatchString(text):
		return text
	case strings.ContainsAny(text, `\"`) && strings.IndexFunc(text, func(c rune) bool { return !strconv.IsPrint(c) }) < 0:
		return "'" + strings.ReplaceAll(strings.ToValidUTF8(text, "\uFFFD"), "'", "''") + "'"
	}
	return strconv.Quote(text)
}

func quoteAll(texts []string) []string {
	quoted := make([]string, len(texts))
	for i, text := range texts {
		quoted[i] = quote(text)
	}
	return quoted
}

func list(items []string) string { return "[" + strings.Join(items, ", ") + "]" }
