package model

import (
	"regexp"
	"slices"
	"strconv"
	"strings"

	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Secrets are the texts that a document takes from files with {file: NAME}, as its resources contain them. Resources do not
// mark them, so that nodes of every version can serve them; only the document tells which ones they are.
type Secrets map[string]bool

// Redacted is shown in place of a secret.
const Redacted = "(secret)"

// CredentialName matches the names of header fields whose values are usually secret.
var CredentialName = regexp.MustCompile(`(?i)^(authorization|cookie)$|token|secret|password|api[-_]?key`)

// IsCredential reports whether a header's value is usually secret, although the document has it as a text.
func IsCredential(name, value string) bool {
	return CredentialName.MatchString(name) && value != "" && !strings.Contains(value, "{")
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
	if s[EscapeTemplate(value)] {
		return name + ": " + Redacted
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
				parameters[i] = name + "=" + Redacted
			}
		}
	}
	return path + "?" + strings.Join(parameters, "&")
}

// HidePolicy returns a line of [PoliciesOf] without secrets.
func (s Secrets) HidePolicy(line string) string {
	for text := range s {
		line = strings.ReplaceAll(line, strconv.Quote(text), strconv.Quote(Redacted))
	}
	return line
}

// SentText is a text of a route that a document can take from a file.
type SentText struct {
	// Key is where the document has it: "request_headers: Authorization".
	Key  string
	Text *string
	// Field is the name of the header field or query parameter; empty for a body, which is no template.
	Field string
}

func SentTexts(route *resourcev1.Route) (out []SentText) {
	add := func(key string, edits *resourcev1.FieldEdits) {
		for _, f := range slices.Concat(edits.GetSet(), edits.GetAdd()) {
			out = append(out, SentText{key + ": " + f.Name, &f.Value, f.Name})
		}
	}
	add("request_headers", route.GetRequestHeaders())
	add("response_headers", route.GetResponseHeaders())
	for _, f := range route.GetRewrite().GetQuery().GetSet() {
		out = append(out, SentText{"rewrite: query " + f.Name, &f.Value, f.Name})
	}
	if respond := route.GetRespond(); respond != nil {
		out = append(out, SentText{"respond: body", &respond.Body, ""})
	}
	return out
}
