package config

import (
	"errors"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"
	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/visible"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Secrets are the texts that a document takes from files with {file: NAME}, as its resources contain them. Resources do not
// mark them, so that nodes of every version can serve them; only the document tells which ones they are.
type Secrets map[string]bool

// hiddenText is shown in place of a secret.
const hiddenText = "(secret)"

// secretSettings is {file: NAME} as written.
type secretSettings struct{ file option[string] }

var secretSection = section[secretSettings]{
	form: "a text, {file: NAME} or {literal: TEXT}",
	keys: []key[secretSettings]{
		{name: "file", form: "file name", about: "the file that has the text; read next to the document and sent along with it",
			read: func(r *reader, v value, s *secretSettings) {
				take(&s.file, v, func(v value) (string, bool) { return r.pathOf(v, "a file with the text") })
			}},
	},
}

// credentialName matches the names of header fields whose values are usually secret.
var credentialName = regexp.MustCompile(`(?i)^(authorization|cookie)$|token|secret|password|api[-_]?key`)

// isCredential reports whether a header's value is usually secret, although the document has it as a text.
func isCredential(name, value string) bool {
	return credentialName.MatchString(name) && value != "" && !strings.Contains(value, "{")
}

// isOfCredential reports whether a value belongs to a header field whose values are usually secret.
func isOfCredential(l located) bool {
	s := l.where().step
	if s != nil && s.index != noIndex {
		s = s.parent
	}
	return s != nil && credentialName.MatchString(s.key)
}

// mayBeSecret reports whether a value is a credential, or may be one in place of the path of its file.
func mayBeSecret(l located) bool { return isOfCredential(l) || isFileKey(l) }

// quoteUnlessSecret quotes a value for a message, unless it may be secret.
func quoteUnlessSecret(l located, text string) string {
	if mayBeSecret(l) && !(isFileKey(l) && looksLikePath(text)) {
		return "the value"
	}
	return quote(text)
}

// isSecret reports whether a file is named in place of a text.
func isSecret(v value) bool { return v.node.Kind == yaml.MappingNode && !v.has("literal") }

// secretField reads the value of a header field, which is a template, from a file.
func (r *reader) secretField(v value, name string) (string, bool) {
	text, ok := r.secretValue(v, name)
	if !ok || isFileMarker(text) {
		return text, ok
	}
	return r.keepSecret(asTemplate(text)), true
}

// secretValue reads the value of a header field from a file, as it is sent.
func (r *reader) secretValue(v value, name string) (string, bool) {
	text, file, ok := r.secret(v)
	text = strings.Trim(text, " \t\r\n")
	switch {
	case !ok:
		return "", false
	case strings.EqualFold(name, "Host"):
		r.errorf(v, "Host is not secret: write it here")
	case isFileMarker(text):
		return text, true
	case text == "":
		r.errorf(v, "%s is empty: write the value into it", quote(file))
	case len(text) > longestFieldValue:
		r.errorf(v, "%s has %d bytes: a header's value has at most %d", quote(file), len(text), longestFieldValue)
	case strings.ContainsAny(text, "\r\n"):
		r.errorf(v, "%s has several lines: a header's value is one line", quote(file))
	case !visible.Is(text):
		r.errorf(v, "%s has a control character or an invisible one: write only the value into it", quote(file))
	default:
		return text, true
	}
	return "", false
}

// secretBody reads the body of a response from a file. Its length is checked with the other settings of the response.
func (r *reader) secretBody(v value) (string, bool) {
	text, file, ok := r.secret(v)
	text = strings.TrimRight(text, "\r\n")
	switch {
	case !ok:
		return "", false
	case isFileMarker(text):
		return text, true
	case strings.ContainsFunc(text, func(c rune) bool { return isControl(c) && c != '\n' && c != '\r' }):
		r.errorf(v, "%s is not a text: send it from a backend", quote(file))
		return "", false
	}
	return r.keepSecret(text), true
}

// secret reads the text of a file, in UTF-8 and without a byte order mark.
func (r *reader) secret(v value) (text, file string, ok bool) {
	var s secretSettings
	r.recordsShape(v, func() shape { return literalSection.shape(r) }) // valid wherever a secret is
	before := r.errorCount()
	if !secretSection.read(r, v, &s) || r.errorCount() > before {
		return "", "", false
	}
	if !s.file.isSet() {
		r.errorf(v, "the file is missing: write {file: NAME}, or a text")
		return "", "", false
	}
	file = s.file.value
	data, ok := r.textOf(s.file)
	switch {
	case !ok:
		return "", file, false
	case r.isNameOnly(s.file):
		return fileMarker + file, file, true
	case !utf8.Valid(data):
		r.errorf(s.file.at, "%s is not UTF-8: save it as UTF-8", quote(file))
		return "", file, false
	}
	return strings.TrimLeft(string(data), "\uFEFF"), file, true
}

// textOf returns the content of a file that has a text. If the file was not sent, control has a stored copy only if the active
// document uses the file as a text, too. Otherwise anyone who may apply a document could have a stored private key sent to clients.
func (r *reader) textOf(file option[string]) ([]byte, bool) {
	data, err := r.files.get(file.value)
	if err == nil || data == nil && errors.Is(err, ErrStored) {
		return r.content(file)
	}
	stored, errStored := r.files.get(fileMarker + file.value)
	switch {
	case stored != nil && errors.Is(errStored, ErrStored):
		r.warnf(file.at, "%s was not found: control uses its stored copy", quote(file.value))
		return stored, true
	case errors.Is(err, ErrStored):
		r.errorf(file.at, "%s was not found, and control has stored it as a key or certificate, not as a text", quote(file.value))
		return nil, false
	}
	return r.content(file) // reports the error
}

func (r *reader) keepSecret(text string) string {
	if text != "" {
		if r.secrets == nil {
			r.secrets = make(Secrets)
		}
		r.secrets[text] = true
	}
	return text
}

// asTemplate returns a template without variables that yields the text.
func asTemplate(text string) string { return strings.ReplaceAll(text, "{", "{{") }

// fileMarker begins a text of which only the file is known; see [ErrStored]. No other text has a NUL. It also begins the name
// under which [StoredFiles] has a text.
const fileMarker = "\x00file:"

func isFileMarker(text string) bool { return strings.HasPrefix(text, fileMarker) }

// mayHaveSecrets matches documents that may take texts from files. cert_file and the like do not match.
var mayHaveSecrets = regexp.MustCompile(`\bfile\b`)

// SecretsOf returns the secrets of resources that were made of a document and decoded from a bundle.
func SecretsOf(document []byte, made *Resources) Secrets {
	if made == nil || !mayHaveSecrets.Match(document) {
		return nil
	}
	secrets, routes := make(Secrets), byKey(made.Routes)
	parseNames(document, func(names *Resources) bool {
		all := true
		for _, route := range names.Routes {
			same, ok := routes[RouteKey(route)]
			all = all && ok
			eachSecret(route, same, func(text, _, _ string) { secrets[text] = true })
		}
		eachTracingSecret(names.Listener.GetTracing(), made.Listener.GetTracing(), func(text, _ string) { secrets[text] = true })
		return all
	})
	return secrets
}

// Cover reports whether s has all secrets of other.
func (s Secrets) Cover(other Secrets) bool {
	for text := range other {
		if !s[text] {
			return false
		}
	}
	return true
}

// HideField returns a header field that a node sends, "Name: value", without its value if that is a secret.
func (s Secrets) HideField(line string) string {
	name, value, _ := strings.Cut(line, ": ")
	if s[asTemplate(value)] {
		return name + ": " + hiddenText
	}
	return line
}

// HideTarget returns a request target that a node sends, without the secrets in its query.
func (s Secrets) HideTarget(target string) string {
	path, query, _ := strings.Cut(target, "?")
	if query == "" || len(s) == 0 {
		return target
	}
	parameters := strings.Split(query, "&")
	for i, parameter := range parameters {
		name, value, _ := strings.Cut(parameter, "=")
		for text := range s {
			if value == EncodeParameter(strings.ReplaceAll(text, "{{", "{")) {
				parameters[i] = name + "=" + hiddenText
			}
		}
	}
	return path + "?" + strings.Join(parameters, "&")
}

// HidePolicy returns a line of [PoliciesOf] without secrets.
func (s Secrets) HidePolicy(line string) string {
	for text := range s {
		line = strings.ReplaceAll(line, strconv.Quote(text), strconv.Quote(hiddenText))
	}
	return line
}

// sentText is a text of a route that a document can take from a file.
type sentText struct {
	// key is where the document has it: "request_headers: Authorization".
	key  string
	text *string
	// field is the name of the header field or query parameter; empty for a body, which is no template.
	field string
}

func sentTexts(route *resourcev1.Route) (out []sentText) {
	add := func(key string, edits *resourcev1.FieldEdits) {
		for _, f := range slices.Concat(edits.GetSet(), edits.GetAdd()) {
			out = append(out, sentText{key + ": " + f.Name, &f.Value, f.Name})
		}
	}
	add("request_headers", route.GetRequestHeaders())
	add("response_headers", route.GetResponseHeaders())
	for _, f := range route.GetRewrite().GetQuery().GetSet() {
		out = append(out, sentText{"rewrite: query " + f.Name, &f.Value, f.Name})
	}
	if respond := route.GetRespond(); respond != nil {
		out = append(out, sentText{"respond: body", &respond.Body, ""})
	}
	return out
}

// eachSecret calls yield for each secret of a route, with its file and that file's content. named is the route with only the
// names of the files, and made is the route itself, or nil.
func eachSecret(named, made *resourcev1.Route, yield func(text, file, content string)) {
	texts := sentTexts(made)
	for i, t := range sentTexts(named) {
		file, ok := strings.CutPrefix(*t.text, fileMarker)
		if !ok || i >= len(texts) || texts[i].key != t.key {
			continue
		}
		text := *texts[i].text
		content := text
		if t.field != "" {
			content = strings.ReplaceAll(text, "{{", "{")
		}
		yield(text, file, content)
	}
}

// hideSecrets returns two versions of a route without secrets, and a line for each secret that differs between them. A text is
// also hidden if it was or becomes a secret, or is a credential: apply runs in CI, whose logs many can read. a may be nil.
func hideSecrets(a, b *resourcev1.Route, ofA, ofB Secrets) (hiddenA, hiddenB *resourcev1.Route, changed []string) {
	if len(sentTexts(a))+len(sentTexts(b)) == 0 {
		return a, b, nil
	}
	before, after, secret := make(map[string][]string), make(map[string][]string), make(map[string]bool)
	for _, side := range []struct {
		route *resourcev1.Route
		texts map[string][]string
	}{{a, before}, {b, after}} {
		for _, t := range sentTexts(side.route) {
			side.texts[t.key] = append(side.texts[t.key], *t.text)
			secret[t.key] = secret[t.key] || ofA[*t.text] || ofB[*t.text] || isCredential(t.field, *t.text)
		}
	}
	hide := func(route *resourcev1.Route) *resourcev1.Route {
		if route == nil {
			return nil
		}
		route = proto.CloneOf(route)
		for _, t := range sentTexts(route) {
			if secret[t.key] {
				*t.text = hiddenText
			}
		}
		return route
	}
	for _, key := range slices.Sorted(maps.Keys(secret)) {
		if secret[key] && len(before[key]) == len(after[key]) && !slices.Equal(before[key], after[key]) {
			changed = append(changed, key+": "+hiddenText+" changed")
		}
	}
	return hide(a), hide(b), changed
}
