// Package rewrite implements the options that edit requests and responses: rewrite, request_headers and
// response_headers. It also provides the templates used by these options, redirects and fixed responses.
//
// Header edits run on serialized header lines, including those added by the proxy, so a route without edits
// pays nothing.
package rewrite

import (
	"regexp"
	"strconv"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/wire/forwarded"
	"github.com/pyserve/pyserve/node/wire/http1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Variables holds the values of a request's template variables.
type Variables struct {
	Request  *http1.Request
	Client   *forwarded.Client
	Path     []byte // normalized
	Compared []byte // the path that matched the route
	groups   []int  // submatches of the route's regex in Compared; nil until needed

	// The input and submatches of the last rewrite or replacement regex. matches is nil if it did not match.
	matched []byte
	matches []int
}

// VariablesOf returns the request's variables.
func VariablesOf(c *filter.Context) *Variables {
	v := filter.State[Variables](c)
	v.Request, v.Client, v.Path, v.Compared = c.Request, c.Client, c.Target.Path, c.Target.Matched
	return v
}

// group returns a submatch of the route's regex, which runs at most once per request.
func (v *Variables) group(e *regexp.Regexp, i int) []byte {
	if v.groups == nil {
		v.groups = e.FindSubmatchIndex(v.Compared)
	}
	if 2*i+1 >= len(v.groups) || v.groups[2*i] < 0 {
		return nil
	}
	return v.Compared[v.groups[2*i]:v.groups[2*i+1]]
}

// adjacent returns capture group i of the rewrite or replacement regex that is defined in the same config
// section as the template.
func (v *Variables) adjacent(i int) []byte {
	if 2*i+1 >= len(v.matches) || v.matches[2*i] < 0 {
		return nil
	}
	return v.matched[v.matches[2*i]:v.matches[2*i+1]]
}

// Template is a compiled model.Template.
type Template []templatePart

type templatePart struct {
	literal    string
	variable   model.Variable
	header     string         // set only for VariableHeader
	expression *regexp.Regexp // set only for VariableGroup
	group      int
	adjacent   bool // the group belongs to the section's regex, not the route's
}

// Part returns the literal text or the variable of the template's i'th part.
func (t Template) Part(i int) (literal string, variable model.Variable) {
	return t[i].literal, t[i].variable
}

// Literal returns the text of a template without variables.
func (t Template) Literal() (text string, ok bool) {
	if len(t) != 1 || t[0].variable != model.NoVariable {
		return "", false
	}
	return t[0].literal, true
}

// Append appends the expanded template. No value can contain a line break: the path, groups and query were parsed as
// parts of a request target, and the host and the headers are validated.
func (t Template) Append(out []byte, v *Variables) []byte {
	for i := range t {
		switch p := &t[i]; p.variable {
		case model.NoVariable:
			out = append(out, p.literal...)
		case model.VariablePath:
			out = append(out, v.Path...)
		case model.VariableHost:
			out = append(out, v.Client.Hostname(v.Request)...)
		case model.VariableQuery:
			query, _ := v.Request.Query()
			out = append(out, query...)
		case model.VariableClientIP:
			out = v.Client.RealIP.AppendTo(out)
		case model.VariableScheme:
			out = append(out, v.Client.Scheme...)
		case model.VariableMethod:
			out = append(out, v.Request.MethodName()...)
		case model.VariableRequestID:
			out = append(out, v.Client.RequestID...)
		case model.VariablePort:
			out = strconv.AppendUint(out, uint64(v.Client.Port(v.Request)), 10)
		case model.VariableHeader:
			out = appendHeader(out, v.Request, p.header)
		case model.VariableGroup:
			if p.adjacent {
				out = append(out, v.adjacent(p.group)...)
			} else {
				out = append(out, v.group(p.expression, p.group)...)
			}
		}
	}
	return out
}

// appendHeader appends the combined value of a request header (RFC 9110 section 5.3, RFC 9113
// section 8.2.3).
func appendHeader(out []byte, r *http1.Request, name string) []byte {
	separator := ", "
	if name == "cookie" {
		separator = "; "
	}
	start := len(out)
	for i := r.Lookup(name, 0); i >= 0; i = r.Lookup(name, i+1) {
		if len(out) > start && len(r.Value(i)) > 0 {
			out = append(out, separator...)
		}
		out = append(out, r.Value(i)...)
	}
	return out
}

// compiler compiles a route's templates, and its regex if a template needs it.
type compiler struct {
	path       string
	regex      bool // path is a regular expression
	expression *regexp.Regexp
	names      []string
}

func (c *compiler) compile(text string) (Template, error) {
	return c.compileWith(model.ParseTemplate, text)
}

func newCompiler(r *resourcev1.Route) *compiler {
	return &compiler{path: r.GetPath(), regex: r.GetMatch() == resourcev1.PathMatch_PATH_MATCH_REGEX}
}

// Compile compiles a template that may refer to the groups of the route's regex.
func Compile(r *resourcev1.Route, text string) (Template, error) { return newCompiler(r).compile(text) }

// CompileBody is like Compile, but for a response body, in which unrecognized braces are literal.
func CompileBody(r *resourcev1.Route, text string) (Template, error) {
	return newCompiler(r).compileWith(model.ParseBody, text)
}

func (c *compiler) compileWith(parser parser, text string) (Template, error) {
	if c.regex && c.names == nil {
		expression, err := regexp.Compile(c.path)
		if err != nil {
			return nil, err
		}
		c.names, c.expression = expression.SubexpNames(), expression
	}
	out, groups, err := parse(parser, text, c.names)
	for i, name := range groups {
		out[i].expression, out[i].group = c.expression, c.expression.SubexpIndex(name)
	}
	return out, err
}

// compileNextTo compiles a template that may refer to the capture groups of expression, the regex defined in the
// same config section.
func compileNextTo(expression *regexp.Regexp, text string) (Template, error) {
	out, groups, err := parse(model.ParseTemplate, text, model.GroupsOf(expression.SubexpNames()))
	for i, name := range groups {
		out[i].adjacent, out[i].group = true, model.GroupIndex(expression, name)
	}
	return out, err
}

type parser func(text string, groups []string) (model.Template, error)

// parse parses text as a template. groups maps the index of each template part that references a capture group
// to the group's name.
func parse(parser parser, text string, names []string) (out Template, groups map[int]string, err error) {
	parsed, err := parser(text, names)
	if err != nil {
		return nil, nil, err
	}
	out = make(Template, len(parsed))
	for i, p := range parsed {
		out[i] = templatePart{literal: p.Literal, variable: p.Variable, header: p.Header}
		if p.Variable == model.VariableGroup {
			if groups == nil {
				groups = make(map[int]string)
			}
			groups[i] = p.Group
		}
	}
	return out, groups, nil
}
