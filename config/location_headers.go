package config

import (
	"cmp"
	"slices"
	"strings"

	"gopkg.in/yaml.v3"

	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// headerLine is one item of a location's headers.
type headerLine struct {
	at          value
	name, value string
}

// headerLines reads a list of "Name: value" items.
func (r *reader) headerLines(v value) []headerLine {
	var out []headerLine
	const form = `a line such as "X-Frame-Options: DENY"`
	r.list(v, "a list such as [\"X-Frame-Options: DENY\"]", func(item value) {
		text, ok := r.template(item, form)
		if !ok {
			return
		}
		name, rest, colon := strings.Cut(text, ":")
		if !colon {
			r.errorf(item, "%s has no colon: write %s", quote(text), form)
			return
		}
		out = append(out, headerLine{item, name, strings.TrimSpace(rest)})
	})
	return out
}

// applyHeaders translates headers and cache_control.
func (l *location) applyHeaders(r *reader, e *entry) {
	isDirect := e.respondsDirectly()
	request := &fieldEdits{entry: e, rules: requestFields, request: true}
	response := &fieldEdits{entry: e, rules: responseFields}
	for _, line := range l.headers {
		into := request
		if isDirect || line.isOfResponses() {
			into = response
		}
		switch translates := into == request && !r.isLiteral(line.at); {
		case translates && (isSetByDefault(line.name, line.value) || line.isOfUpgrades()):
		case translates && line.is("host", "$http_host"):
			e.preserveHost = option[bool]{true, line.at.where()}
		default:
			if into == request && strings.EqualFold(line.name, "Cache-Control") {
				r.warnf(line.at, "is sent to the backend: write cache_control to set it in the response")
			}
			l.setField(r, into, line.at, line.name, l.template(r, line.at.where(), line.value, e))
		}
	}
	if l.cacheControl.isSet() {
		at := value{node: &yaml.Node{Line: int(l.cacheControl.at.line), Column: int(l.cacheControl.at.column)}, step: l.cacheControl.at.step}
		l.setField(r, response, at, "Cache-Control", l.template(r, at.where(), l.cacheControl.value, e))
	}
	if len(request.Set) > 0 {
		e.requestHeaders = option[*resourcev1.FieldEdits]{&request.FieldEdits, l.at}
	}
	if len(response.Set)+len(response.Add) > 0 {
		e.responseHeaders = option[*resourcev1.FieldEdits]{&response.FieldEdits, l.at}
	}
}

// responseOnly are the fields that only responses have, in lower case. A name that ends with a hyphen is a prefix.
var responseOnly = []string{
	"access-control-allow-", "access-control-expose-headers", "access-control-max-age", "strict-transport-security", "content-security-policy",
	"content-security-policy-report-only", "x-frame-options", "x-content-type-options", "x-xss-protection", "referrer-policy", "permissions-policy",
	"feature-policy", "cross-origin-", "origin-agent-cluster", "clear-site-data", "set-cookie", "server", "x-powered-by", "etag", "expires", "age", "vary",
	"location", "retry-after", "www-authenticate", "x-robots-tag", "x-download-options", "x-permitted-cross-domain-policies", "x-dns-prefetch-control",
	"x-ua-compatible", "server-timing", "timing-allow-origin", "alt-svc", "refresh", "report-to", "reporting-endpoints", "nel", "expect-ct", "sourcemap",
	"accept-ranges", "accept-ch", "x-cache", "x-cache-status", "x-accel-expires", "content-disposition",
}

// addedFields may occur several times in a response. They are added to the backend's fields instead of replacing them.
var addedFields = []string{"set-cookie", "vary", "server-timing", "www-authenticate"}

// isOfResponses reports whether the field is for responses only.
func (h *headerLine) isOfResponses() bool {
	name := strings.ToLower(h.name)
	return slices.ContainsFunc(responseOnly, func(known string) bool {
		return name == known || strings.HasSuffix(known, "-") && strings.HasPrefix(name, known)
	})
}

func (h *headerLine) is(name, value string) bool {
	return strings.EqualFold(h.name, name) && strings.NewReplacer("{", "", "}", "").Replace(h.value) == value
}

// isOfUpgrades reports whether nginx needs the field for WebSockets or idle connections. Nodes need neither.
func (h *headerLine) isOfUpgrades() bool {
	return h.is("Upgrade", "$http_upgrade") || h.is("Connection", "$connection_upgrade") || h.is("Connection", "$http_connection") ||
		h.is("Connection", "") || h.is("Connection", `""`) || strings.EqualFold(h.name, "Connection") && strings.EqualFold(strings.Trim(h.value, `"'`), "upgrade")
}

// setField sets a field, or adds it if a response may have several. For several fields with one name, the last one
// counts.
func (l *location) setField(r *reader, into *fieldEdits, at value, name, text string) {
	if !r.fieldName(at, name, into, false) {
		return
	}
	written := value{&yaml.Node{Kind: yaml.ScalarNode, Tag: stringTag, Value: text, Line: at.node.Line, Column: at.node.Column}, at.step}
	text, ok := r.fieldValue(written, name, into)
	if !ok {
		return
	}
	if !into.request && !into.entry.respondsDirectly() && slices.Contains(addedFields, strings.ToLower(name)) {
		into.Add = append(into.Add, &resourcev1.Field{Name: name, Value: text})
		slices.SortStableFunc(into.Add, byFieldName)
		if len(into.Add) == maxEdits+1 {
			r.errorf(at, "a location adds at most %d fields: delete this one", maxEdits)
		}
		return
	}
	into.Set = slices.DeleteFunc(into.Set, func(f *resourcev1.Field) bool { return strings.EqualFold(f.Name, name) })
	into.Set = append(into.Set, &resourcev1.Field{Name: name, Value: text})
	if len(into.Set) == maxEdits+1 {
		r.errorf(at, "a location sets at most %d fields: delete this one", maxEdits)
	}
	slices.SortFunc(into.Set, byFieldName)
}

func byFieldName(a, b *resourcev1.Field) int {
	return cmp.Compare(strings.ToLower(a.Name), strings.ToLower(b.Name))
}
