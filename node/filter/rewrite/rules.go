package rewrite

import (
	"bytes"
	"fmt"
	"strings"

	"github.com/pyserve/pyserve/config"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Rules are a route's compiled edits. Each field is nil if unset.
type Rules struct {
	Path            *Path
	RequestHeaders  *RequestEdits
	ResponseHeaders *ResponseEdits
	Host            Template // replaces the forwarded Host
	Fixed           *Response
}

// New compiles the rules of a route. The error names the key that is invalid.
func New(r *resourcev1.Route) (rules Rules, err error) {
	if r.RequestHeaders == nil && r.ResponseHeaders == nil && r.Redirect == nil && r.Respond == nil && r.ForwardPath == "" && r.Rewrite == nil {
		return rules, nil
	}
	c := &compiler{path: r.GetPath(), regex: r.GetMatch() == resourcev1.PathMatch_PATH_MATCH_REGEX}
	request, host, err := newEdits("request_headers", r.GetRequestHeaders(), c)
	if err != nil {
		return rules, err
	}
	response, _, err := newEdits("response_headers", r.GetResponseHeaders(), c)
	if err != nil {
		return rules, err
	}
	rules = Rules{RequestHeaders: (*RequestEdits)(request), ResponseHeaders: (*ResponseEdits)(response), Host: host}
	var path Path
	if r.ForwardPath != "" {
		if path.forward, err = c.compile(r.ForwardPath); err != nil {
			return rules, keyError("forward_path", err)
		}
		path.expression = c.expression
	}
	if path.target, err = newTarget(r.GetRewrite(), c); err != nil {
		return rules, err
	}
	if path.forward != nil || path.target != nil {
		rules.Path = &path
	}
	rules.Fixed, err = newResponse(r, c)
	return rules, err
}

func keyError(key string, err error) error { return fmt.Errorf("%s: %w", key, err) }

// Response is the response of a route without backends: a redirect or a fixed text.
type Response struct {
	Status      int
	ContentType string

	body     []byte
	template Template // of the body; nil: it has no variables
	escape   *strings.Replacer

	location     Template // nil: it is not a redirect
	appendsQuery bool     // the request's query is appended to location
	dropsQuery   bool     // location ends in "?", which says to drop the query
	relative     bool     // location begins with a path
	needsHost    bool     // location contains the request's host
}

// newResponse returns the response of a route; nil: the route has backends.
func newResponse(r *resourcev1.Route, c *compiler) (*Response, error) {
	if respond := r.GetRespond(); respond != nil {
		made := &Response{Status: int(respond.GetStatus()), ContentType: respond.GetContentType(), body: []byte(respond.GetBody())}
		if !r.GetRespondVariables() {
			return made, nil
		}
		made.escape = escapesFor(made.ContentType)
		var err error
		if made.template, err = c.compileBody(respond.GetBody()); err != nil {
			return nil, keyError("respond.body", err)
		}
		return made, nil
	}
	redirect := r.GetRedirect()
	if redirect == nil {
		return nil, nil
	}
	location, err := c.compile(redirect.GetTo())
	if err != nil {
		return nil, keyError("redirect.to", err)
	}
	made := &Response{Status: int(redirect.GetStatus()), location: location, appendsQuery: true}
	for i, p := range location {
		made.dropsQuery = strings.HasSuffix(p.literal, "?")
		made.appendsQuery = made.appendsQuery && p.variable != config.VariableQuery && !strings.ContainsAny(p.literal, "?#")
		made.needsHost = made.needsHost || p.variable == config.VariableHost
		made.relative = made.relative || i == 0 && !strings.HasPrefix(p.literal, "http") && p.variable != config.VariableScheme
	}
	return made, nil
}

// IsRedirect reports whether the response has a Location.
func (r *Response) IsRedirect() bool { return r.location != nil }

// LacksHost reports whether Location needs the request's host, and the request has none.
func (r *Response) LacksHost(v *Variables) bool {
	return r.needsHost && len(v.Client.Hostname(v.Request)) == 0
}

// AppendLocation appends the URL of a redirect. A path that begins with two slashes would be a host (RFC 3986 section 4.2), and browsers
// read a backslash as a slash: a request for "//evil.example" must not lead there.
func (r *Response) AppendLocation(out []byte, v *Variables) []byte {
	start := len(out)
	out = r.location.Append(out, v)
	if r.relative {
		rest := bytes.TrimLeft(out[start:], `/\`)
		out[start] = '/'
		out = out[:start+1+copy(out[start+1:], rest)]
	}
	query, _ := v.Request.Query()
	switch {
	case r.appendsQuery && len(query) > 0:
		return append(append(out, '?'), query...)
	case r.dropsQuery || !r.appendsQuery && len(query) == 0:
		return bytes.TrimSuffix(out, questionMark)
	}
	return out
}

var questionMark = []byte("?")
