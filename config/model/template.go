package model

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/pyserve/pyserve/config/visible"
)

// Variable identifies a request attribute, such as the path or host, that a template can reference.
type Variable uint8

const (
	// NoVariable marks a literal part.
	NoVariable Variable = iota
	// VariablePath is the normalized, percent-encoded path, before any prefix is stripped.
	VariablePath
	// VariableHost is the host in the client's request, without the port.
	VariableHost
	// VariableQuery is the raw query, without the "?".
	VariableQuery
	// VariableClientIP is the client's address.
	VariableClientIP
	// VariableGroup is a capture group of the route's regex.
	VariableGroup
	// VariableScheme is the client's scheme, "http" or "https".
	VariableScheme
	VariableMethod
	// VariableRequestID is the request's X-Request-ID.
	VariableRequestID
	// VariablePort is the port to which the client connected.
	VariablePort
	// VariableHeader is a header of the client's request.
	VariableHeader
)

// VariableNames lists the variables that response bodies expand too. It lacks {port}, which is
// literal text there.
var VariableNames = map[string]Variable{
	"path": VariablePath, "host": VariableHost, "query": VariableQuery, "client_ip": VariableClientIP,
	"scheme": VariableScheme, "method": VariableMethod, "request_id": VariableRequestID,
}

// IsReserved reports whether v's name is unavailable to capture groups. Variables added after 0.1.0 are not
// reserved; a group with the same name shadows them.
func (v Variable) IsReserved() bool { return v < VariableGroup }

// TemplatePart is either literal text or a variable.
type TemplatePart struct {
	// Literal is empty for a variable.
	Literal  string
	Variable Variable
	// Group is the capture group's name, for VariableGroup.
	Group string
	// Header is the header's name in lower case, for VariableHeader.
	Header string
}

// Template is a string with request variables.
type Template []TemplatePart

// MaxVariables bounds the size of an expanded template, since each variable may be as long as a request
// target.
const MaxVariables = 16

// ParseTemplate parses a template. "{name}" references a variable or a capture group listed in groups. "{{" and
// an unpaired "}" are literal braces.
func ParseTemplate(text string, groups []string) (Template, error) {
	var parts Template
	var literal strings.Builder
	end := func() {
		if literal.Len() > 0 {
			parts = append(parts, TemplatePart{Literal: literal.String()})
			literal.Reset()
		}
	}
	variables := 0
	for rest := text; rest != ""; {
		before, after, found := strings.Cut(rest, "{")
		literal.WriteString(before)
		if rest = after; !found {
			break
		}
		if after, doubled := strings.CutPrefix(rest, "{"); doubled {
			literal.WriteByte('{')
			rest = after
			continue
		}
		name, after, closed := strings.Cut(rest, "}")
		part, err := variablePart(name, groups)
		switch {
		case !closed:
			return nil, errors.New(`unclosed "{": use "{{" for a literal brace`)
		case err != nil:
			return nil, err
		}
		if variables++; variables > MaxVariables {
			return nil, fmt.Errorf("too many variables in the template (limit %d)", MaxVariables)
		}
		end()
		parts, rest = append(parts, part), after
	}
	end()
	return parts, nil
}

// otherNames maps Caddy placeholders to variables.
var otherNames = map[string]string{
	"uri": "{path}?{query}", "http.request.uri": "{path}?{query}", "http.request.uri.path": "{path}", "http.request.uri.query": "{query}",
	"remote_host": "{client_ip}", "http.request.remote.host": "{client_ip}", "remote": "{client_ip}", "remote_addr": "{client_ip}",
	"http.request.host": "{host}", "hostport": "{host}", "http.request.hostport": "{host}", "request_uri": "{path}?{query}",
	"http.request.scheme": "{scheme}", "http.request.method": "{method}", "http.request.uuid": "{request_id}",
}

var headerVariable = sync.OnceValue(func() *regexp.Regexp {
	return regexp.MustCompile("^header:[\\w!#$%&'*+.^`|~-]{1,128}$")
})

func variablePart(name string, groups []string) (TemplatePart, error) {
	variable, known := VariableNames[name]
	switch group := slices.Contains(groups, name); {
	case known && group && variable.IsReserved():
		return TemplatePart{}, fmt.Errorf("{%s} is both a variable and a capture group: rename the group", name)
	case group:
		return TemplatePart{Variable: VariableGroup, Group: name}, nil
	case known:
		return TemplatePart{Variable: variable}, nil
	case name == "port":
		return TemplatePart{Variable: VariablePort}, nil
	case headerVariable().MatchString(name):
		return TemplatePart{Variable: VariableHeader, Header: strings.ToLower(name[len("header:"):])}, nil
	case strings.HasPrefix(name, "header:"):
		return TemplatePart{}, errors.New("invalid header name: expected a variable such as " +
			"{header:User-Agent}")
	}
	if strings.Trim(name, "0123456789") == "" && name != "" {
		return TemplatePart{}, fmt.Errorf("{%s} is not a known variable: "+
			"name the group, such as (?P<id>.*), and use {id}",
			visible.ShortWord(name))
	}
	if same := otherNames[strings.ToLower(name)]; same != "" {
		return TemplatePart{}, fmt.Errorf("{%s} is not a known variable: use %s", visible.ShortWord(name), same)
	}
	names := append([]string{"path", "host", "query", "client_ip"}, groups...)
	if guess := visible.Nearest(name, names); guess != "" {
		return TemplatePart{}, fmt.Errorf(`{%s} is not a known variable: `+
			`did you mean {%s}? Use "{{" for a literal brace`,
			visible.ShortWord(name), guess)
	}
	return TemplatePart{}, fmt.Errorf(`{%s} is not a known variable: use {%s}, or "{{" for a literal brace`,
		visible.ShortWord(name), strings.Join(names, "}, {"))
}

// BracedWord matches a word in braces, including any extra opening braces.
var BracedWord = regexp.MustCompile(`\{+\w+\}`)

// ParseBody parses a response body. Only known variables and groups in single braces are expanded, because
// bodies often contain JSON or client-side templates such as {{path}}. A body without variables has one part.
func ParseBody(text string, groups []string) (Template, error) {
	var parts Template
	rest := 0
	for _, m := range BracedWord.FindAllStringIndex(text, -1) {
		name := text[m[0]+1 : m[1]-1]
		part := TemplatePart{Variable: VariableNames[name]}
		if slices.Contains(groups, name) {
			part = TemplatePart{Variable: VariableGroup, Group: name}
		}
		if part.Variable == NoVariable {
			continue
		}
		if m[0] > rest {
			parts = append(parts, TemplatePart{Literal: text[rest:m[0]]})
		}
		// This limit is approximate, since literals also count as parts. The config parser enforces the exact
		// limit; nodes must continue to accept bodies that are already stored.
		if parts, rest = append(parts, part), m[1]; len(parts) > 2*MaxVariables {
			return nil, fmt.Errorf("too many variables in the body (limit %d)", MaxVariables)
		}
	}
	if rest < len(text) {
		parts = append(parts, TemplatePart{Literal: text[rest:]})
	}
	return parts, nil
}

// Has reports whether the template uses a variable.
func (t Template) Has(v Variable) bool {
	return slices.ContainsFunc(t, func(part TemplatePart) bool { return part.Variable == v })
}

func (t Template) CountVariables() (n int) {
	for _, part := range t {
		if part.Variable != NoVariable {
			n++
		}
	}
	return n
}

// GroupsOf returns the group numbers and names that a template may use, given [regexp.Regexp.SubexpNames].
func GroupsOf(names []string) []string {
	groups := make([]string, 0, 2*len(names))
	for i := range names {
		groups = append(groups, strconv.Itoa(i))
	}
	for _, name := range names {
		if name != "" {
			groups = append(groups, name)
		}
	}
	return groups
}

// GroupIndex returns the index of a group from [GroupsOf]. An out-of-range number is treated as a name, as in
// (?P<404>.*).
func GroupIndex(e *regexp.Regexp, group string) int {
	if i, err := strconv.Atoi(group); err == nil && i <= e.NumSubexp() && strconv.Itoa(i) == group {
		return i
	}
	return e.SubexpIndex(group)
}

// EscapeTemplate returns a template that expands to text.
func EscapeTemplate(text string) string { return strings.ReplaceAll(text, "{", "{{") }
