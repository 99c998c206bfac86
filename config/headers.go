package config

import (
	"cmp"
	"errors"
	"fmt"
	resyntax "regexp/syntax"
	"slices"
	"strings"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

const (
	// maxHeaderValueBytes is the maximum length of a header value as written, in bytes.
	maxHeaderValueBytes = 4096
	// maxHeaderNameBytes is the maximum length of a header name, in bytes.
	maxHeaderNameBytes = 128
)

// fieldRules maps the lowercase name of each protected header to the reason it cannot be changed.
type fieldRules map[string]string

const (
	reasonHopByHop  = "is a hop-by-hop header, which the proxy handles"
	reasonFraming   = "controls message framing, which the proxy manages"
	reasonHandshake = "is required for the WebSocket handshake"
)

// fixedFields cannot be changed in requests or in responses.
var fixedFields = fieldRules{
	"connection": reasonHopByHop, "keep-alive": reasonHopByHop, "proxy-connection": reasonHopByHop, "te": reasonHopByHop,
	"upgrade": reasonHopByHop, "http2-settings": reasonHopByHop, "proxy-authenticate": reasonHopByHop,
	"proxy-authorization": reasonHopByHop, "proxy-authentication-info": reasonHopByHop,
	"content-length": reasonFraming, "transfer-encoding": reasonFraming, "trailer": "lists the trailers, " +
		"which the proxy does not change",
	"sec-websocket-key": reasonHandshake, "sec-websocket-accept": reasonHandshake, "sec-websocket-version": reasonHandshake,
	"sec-websocket-extensions": reasonHandshake,
}

var (
	requestFields = fieldRules{
		"expect": "is handled by the proxy", "max-forwards": "is decremented by each proxy",
		"via": "is set by the proxy, which uses it to detect loops",
	}
	responseFields = fieldRules{"date": "is required in every response", "sec-websocket-protocol": reasonHandshake}
	// replacedFields are set by the proxy and must not be repeated. They are allowed in set but not in add.
	replacedFields = []string{"host", "x-forwarded-for", "x-forwarded-proto", "x-forwarded-host", "x-real-ip", "x-request-id"}
)

// fieldEdits is a request_headers or response_headers section as written.
type fieldEdits struct {
	entry *entry
	rules fieldRules
	// request is true for request_headers.
	request bool
	resourcev1.FieldEdits
}

func newFieldEdits(e *entry, request bool) *fieldEdits {
	if request {
		return &fieldEdits{entry: e, rules: requestFields, request: true}
	}
	return &fieldEdits{entry: e, rules: responseFields}
}

type headerDecoder struct{ *fileReader }

var fieldEditsSection = section[headerDecoder, fieldEdits]{
	Form: "a mapping such as {set: {X-Frame-Options: DENY}, remove: [Server]}",
	Keys: []key[headerDecoder, fieldEdits]{
		{Name: "set", Form: "mapping of names to values or `{file: NAME}`", Doc: "sets a header, replacing any existing values",
			Read: func(r headerDecoder, v value, e *fieldEdits) { e.Set = r.fields(v, e, false) }},
		{Name: "add", Form: "mapping of names to values or `{file: NAME}`, or to lists of them",
			Doc:  "adds a header, keeping any existing values",
			Read: func(r headerDecoder, v value, e *fieldEdits) { e.Add = r.fields(v, e, true) }},
		{Name: "remove", Form: "list of names", Doc: "removes the named headers",
			Read: func(r headerDecoder, v value, e *fieldEdits) { e.Remove = r.removed(v, e) }},
		{Name: "replace", Form: "mapping of names to `{regex: …, to: …}`",
			Doc: "replaces the first match of an RE2 regex in each header with that name, before the other edits; " +
				"`to` is a template that may reference groups by number or name",
			Read: func(r headerDecoder, v value, e *fieldEdits) { e.Replace = r.replacements(v, e) }},
	},
}

var requestEditsSection = section[headerDecoder, fieldEdits]{
	Form: fieldEditsSection.Form,
	Keys: append(slices.Clone(fieldEditsSection.Keys), key[headerDecoder, fieldEdits]{
		Name: "remove_underscores", Since: 5, Form: "true or false", Default: "false",
		Doc:  "only in `request_headers`: drops the client's headers whose names contain an underscore",
		Read: func(r headerDecoder, v value, e *fieldEdits) { e.RemoveUnderscores, _ = r.Bool(v) },
	}),
}

// decode reads a request_headers or response_headers section. It returns nil if there are no edits.
func (r headerDecoder) decode(v value, e *entry, request bool) (*resourcev1.FieldEdits, bool) {
	edits, keys := newFieldEdits(e, request), &fieldEditsSection
	if request {
		keys = &requestEditsSection
	}
	if !keys.ReadValid(r, v, edits) {
		return nil, false
	}
	for _, f := range edits.Set {
		if slices.Contains(edits.Remove, strings.ToLower(f.Name)) {
			r.Warnf(v, "%s is in both the set and remove sections: keep only one entry", f.Name)
		}
	}
	if len(edits.Set)+len(edits.Add)+len(edits.Remove)+len(edits.Replace) == 0 && !edits.RemoveUnderscores {
		return nil, true
	}
	return &edits.FieldEdits, true
}

// fields reads header names and values. It sorts them by name, since the order of distinct headers is
// insignificant.
func (r headerDecoder) fields(v value, e *fieldEdits, add bool) []*resourcev1.Field {
	if syntax.IsNull(v.Node) {
		return nil
	}
	if v.Node.Kind != yaml.MappingNode {
		r.WrongValue(v, "expected a mapping such as {X-Frame-Options: DENY}")
		return nil
	}
	var out []*resourcev1.Field
	for name, child := range v.Entries() {
		at := syntax.PlaceOf(name, child.Step)
		if !r.fieldName(at, name.Value, e, add) {
			continue
		}
		same := func(f *resourcev1.Field) bool { return strings.EqualFold(f.Name, name.Value) }
		if len(out) <= syntax.MaxEdits && slices.ContainsFunc(out, same) { // a longer list is rejected below
			r.Errorf(at, "duplicate key (names are case-insensitive): remove one of them")
			continue
		}
		r.checkSide(at, name.Value, e.request)
		take := func(item value) {
			if e.request && syntax.IsSetByDefault(name.Value, item.Node.Value) {
				return
			}
			if text := item.Node.Value; syntax.Placeholder.MatchString(text) && !otherVariables.MatchString(text) {
				r.CheckForeign(item, true)
			}
			if isSecret(item) {
				if text, ok := r.secretField(item, name.Value); ok {
					out = append(out, &resourcev1.Field{Name: name.Value, Value: text})
				}
				return
			}
			if text, ok := r.fieldValue(item, name.Value, e); ok {
				if e.request && model.IsCredential(name.Value, text) {
					r.Warnf(item, "this value is visible to anyone who can read the config: "+
						"move it to a file and use {file: NAME}")
				}
				field := &resourcev1.Field{Name: name.Value, Value: text}
				use := &e.entry.templates[len(e.entry.templates)-1]
				use.Into, use.IsHeader = &field.Value, true
				out = append(out, field)
			}
		}
		if add && child.Node.Kind == yaml.SequenceNode {
			r.List(child, "", take)
		} else {
			take(child)
		}
	}
	if len(out) > syntax.MaxEdits {
		r.Errorf(v, "too many headers: %d (limit %d)", len(out), syntax.MaxEdits)
	}
	slices.SortStableFunc(out, func(a, b *resourcev1.Field) int {
		return cmp.Compare(strings.ToLower(a.Name), strings.ToLower(b.Name))
	})
	return out
}

// requestOnly lists the request-only headers in lower case.
var requestOnly = []string{"authorization", "cookie", "user-agent", "referer", "if-none-match", "if-modified-since",
	"if-match", "if-unmodified-since", "range"}

// checkSide warns about response headers that are set on requests, and vice versa.
func (r headerDecoder) checkSide(at place, name string, request bool) {
	folded := strings.ToLower(name)
	switch {
	case request && folded == "content-disposition":
	case request && syntax.IsResponseHeader(name):
		r.Warnf(at, "%s is a response header: move it under response_headers", name)
	case !request && slices.Contains(requestOnly, folded):
		r.Warnf(at, "%s is a request header: move it under request_headers", name)
	}
}

// removed reads a list of header names and returns them sorted and in lower case.
func (r headerDecoder) removed(v value, e *fieldEdits) []string {
	var out []string
	r.List(v, "a list of names such as [Server]", func(item value) {
		name, ok := r.Text(item, "a header name such as Server")
		via := e.request && strings.EqualFold(name, "via") // Via disables compression on some servers
		if !ok || !via && !r.fieldName(item, name, e, false) {
			return
		}
		switch name = strings.ToLower(name); {
		case e.request && name == "host":
			r.Errorf(item, "Host is required in every request and cannot be removed")
		case len(out) <= syntax.MaxEdits && slices.Contains(out, name):
			r.Warnf(item, "%s is listed twice", quote(name))
		default:
			out = append(out, name)
		}
	})
	if len(out) > syntax.MaxEdits {
		r.Errorf(v, "too many headers: %d (limit %d)", len(out), syntax.MaxEdits)
	}
	slices.Sort(out)
	return out
}

// fieldName reports whether name is a valid header that may be edited. Underscores are treated as hyphens,
// because many servers do not distinguish them.
func (r headerDecoder) fieldName(at located, name string, e *fieldEdits, add bool) bool {
	folded := strings.ReplaceAll(strings.ToLower(name), "_", "-")
	reason, fixed := fixedFields[folded]
	if !fixed {
		reason, fixed = e.rules[folded]
	}
	switch {
	case !syntax.IsToken(name):
		r.Errorf(at, "%s is not a header name: use only letters, digits and hyphens", quote(name))
	case len(name) > maxHeaderNameBytes:
		r.Errorf(at, "header name too long: %d bytes (limit %d)", len(name), maxHeaderNameBytes)
	case fixed:
		r.Errorf(at, "%s %s: remove it", name, reason)
	case add && e.request && slices.Contains(replacedFields, folded):
		r.Errorf(at, "%s is set by the proxy and cannot be repeated: move it to the set section", name)
	default:
		return true
	}
	return false
}

// fieldValue reads a header value. The value's template is validated later, once the capture groups of the
// route's path regex are known.
func (r headerDecoder) fieldValue(v value, name string, e *fieldEdits) (string, bool) {
	text, ok := r.Template(v, `a value such as "nosniff"`)
	switch {
	case !ok:
		return "", false
	case len(text) > maxHeaderValueBytes:
		r.Errorf(v, "header value too long: %d bytes (limit %d)", len(text), maxHeaderValueBytes)
		return "", false
	case strings.ContainsFunc(text, syntax.IsControl):
		r.Errorf(v, "%s contains a control character, such as a line break: remove it",
			syntax.QuoteUnlessSecret(v, text))
		return "", false
	case strings.Trim(text, " \t") != text:
		r.Errorf(v, "%s has leading or trailing whitespace, which HTTP ignores: remove it",
			syntax.QuoteUnlessSecret(v, text))
		return "", false
	}
	r.WarnIfInvisible(v, text)
	e.entry.useTemplate(v.Where(), text, e.templateCheck(name))
	return text, true
}

// templateCheck returns the additional check for the templates of a header, or nil.
func (e *fieldEdits) templateCheck(name string) func(model.Template) error {
	switch name = strings.ToLower(name); {
	case e.request && name == "host":
		return checkHostTemplate
	case !e.request && (name == "location" || name == "refresh"):
		return syntax.CheckNoHeader
	}
	return nil
}

// checkHostTemplate rejects variables other than {host} and {port}, so that clients cannot control
// Host through the path or query.
func checkHostTemplate(t model.Template) error {
	if len(t) == 0 {
		return errors.New("missing value: expected the host to send to the backend")
	}
	for _, part := range t {
		switch part.Variable {
		case model.NoVariable:
			if c := strings.IndexFunc(part.Literal, syntax.InvalidInHost); c >= 0 {
				return fmt.Errorf("%s is not valid in a host: expected a host, optionally with a port",
					quote(part.Literal[c:c+1]))
			}
		case model.VariableHost, model.VariablePort:
		default:
			return errors.New("{host} is the only variable allowed in Host: use {host} or a host name")
		}
	}
	return nil
}

// checkHostEdit rejects an entry with preserve_host that also sets Host.
func (r *reader) checkHostEdit(e *entry) {
	if e.preserveHost.Value && setsHost(e.requestHeaders.Value) {
		r.Errorf(e.preserveHost.At, "cannot be combined with Host in request_headers: remove one of them")
	}
}

func setsHost(edits *resourcev1.FieldEdits) bool {
	return slices.ContainsFunc(edits.GetSet(), func(f *resourcev1.Field) bool { return strings.EqualFold(f.Name, "host") })
}

// replacementSettings is a regex replacement in a header, as written.
type replacementSettings struct{ regex, to option[string] }

var replacementSection = section[headerDecoder, replacementSettings]{
	Form: `a mapping such as {regex: "^https:", to: "http:"}`,
	Keys: []key[headerDecoder, replacementSettings]{
		{Name: "regex", Form: "RE2 regex", Doc: "",
			Read: func(r headerDecoder, v value, s *replacementSettings) {
				s.regex.Take(v, r.AsText(`a regex such as "^https:"`))
			}},
		{Name: "to", Form: "template", Doc: "",
			Read: func(r headerDecoder, v value, s *replacementSettings) {
				s.to.Take(v, r.AsTemplate(`a string such as "http:"`))
			}},
	},
}

// replacements reads the replace section of request_headers or response_headers, and returns its entries sorted
// by header name.
func (r headerDecoder) replacements(v value, e *fieldEdits) []*resourcev1.FieldReplacement {
	if syntax.IsNull(v.Node) {
		return nil
	}
	if v.Node.Kind != yaml.MappingNode {
		r.WrongValue(v, `expected a mapping such as {Destination: {regex: "^https:", to: "http:"}}`)
		return nil
	}
	var out []*resourcev1.FieldReplacement
	for name, child := range v.Entries() {
		at := syntax.PlaceOf(name, child.Step)
		if !r.fieldName(at, name.Value, e, false) {
			continue
		}
		if e.request && strings.EqualFold(name.Value, "host") {
			r.Errorf(at, "Host cannot be partially replaced: move it to the set section, or use preserve_host: true")
			continue
		}
		same := func(f *resourcev1.FieldReplacement) bool { return strings.EqualFold(f.Name, name.Value) }
		if len(out) <= syntax.MaxEdits && slices.ContainsFunc(out, same) { // a longer list is rejected below
			r.Errorf(at, "duplicate key (names are case-insensitive): remove one of them")
			continue
		}
		if one := r.replacement(child, name.Value, e); one != nil {
			one.Name = name.Value
			out = append(out, one)
		}
	}
	if len(out) > syntax.MaxEdits {
		r.Errorf(v, "too many headers: %d (limit %d)", len(out), syntax.MaxEdits)
	}
	slices.SortFunc(out, func(a, b *resourcev1.FieldReplacement) int {
		return cmp.Compare(strings.ToLower(a.Name), strings.ToLower(b.Name))
	})
	return out
}

func (r headerDecoder) replacement(v value, name string, e *fieldEdits) *resourcev1.FieldReplacement {
	var s replacementSettings
	if !replacementSection.ReadValid(r, v, &s) {
		return nil
	}
	switch to := s.to.Value; {
	case !s.regex.IsSet() || !s.to.IsSet():
		r.Errorf(v, `missing regex or to: set both, such as {regex: "^https:", to: "http:"}`)
		return nil
	case !r.CheckRegex(s.regex.At, s.regex.Value):
		return nil
	case len(to) > maxHeaderValueBytes:
		r.Errorf(s.to.At, "header value too long: %d bytes (limit %d)", len(to), maxHeaderValueBytes)
		return nil
	case strings.ContainsFunc(to, syntax.IsControl):
		r.Errorf(s.to.At, "%s contains a control character, such as a line break: remove it", quote(to))
		return nil
	}
	one := &resourcev1.FieldReplacement{Regex: s.regex.Value, To: s.to.Value}
	own, err := resyntax.Parse(one.Regex, resyntax.Perl)
	if err != nil {
		return nil // already reported by CheckRegex
	}
	r.WarnIfInvisible(value{Node: v.Node, Step: s.to.At.Step}, one.To)
	rewriteDecoder(r).ownTemplate(e.entry, s.to.At, &one.To, own, e.templateCheck(name))
	return one
}

// staticHeaders reads the headers of a request that the node originates. The values have no variables. It sorts the
// headers, since their order is insignificant. isReserved is called with lower-case names.
func (r *fileReader) staticHeaders(v value, isReserved func(name string) bool) ([]*resourcev1.Field, bool) {
	before := r.ErrorCount()
	if syntax.IsNull(v.Node) {
		return nil, true
	}
	if v.Node.Kind != yaml.MappingNode {
		r.WrongValue(v, "expected a mapping such as {Authorization: {file: token}}")
		return nil, false
	}
	var out []*resourcev1.Field
	for name, item := range v.Entries() {
		field := &resourcev1.Field{Name: name.Value}
		switch {
		case !syntax.IsToken(name.Value), strings.EqualFold(name.Value, "Host"), isReserved(strings.ToLower(name.Value)):
			r.Errorf(syntax.PlaceOf(name, item.Step), "%s cannot be set here: expected a header such as Authorization",
				quote(name.Value))
			continue
		case slices.ContainsFunc(out, func(f *resourcev1.Field) bool { return strings.EqualFold(f.Name, field.Name) }):
			r.Errorf(syntax.PlaceOf(name, item.Step), "duplicate key (names are case-insensitive): remove one of them")
			continue
		}
		var ok bool
		if field.Value, ok = r.staticHeader(item, name.Value); ok {
			out = append(out, field)
		}
	}
	slices.SortFunc(out, func(a, b *resourcev1.Field) int {
		return strings.Compare(strings.ToLower(a.Name), strings.ToLower(b.Name))
	})
	return out, r.ErrorCount() == before
}

func (r *fileReader) staticHeader(v value, name string) (string, bool) {
	if isSecret(v) {
		text, ok := r.secretValue(v, name)
		if ok && !isFileMarker(text) {
			r.keepSecret(text)
		}
		return text, ok
	}
	text, ok := r.inlineText(v, "a value, or {file: NAME}")
	switch {
	case !ok:
		return "", false
	case len(text) > maxHeaderValueBytes || strings.ContainsFunc(text, func(c rune) bool { return c < ' ' || c > '~' }):
		r.Errorf(v, "invalid header value: must be at most %d printable ASCII characters", maxHeaderValueBytes)
		return "", false
	case model.IsCredential(name, text):
		r.Warnf(v, "this value is visible to anyone who can read the config: move it to a file and use {file: NAME}")
	}
	return text, true
}
