package rewrite

import (
	"fmt"

	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// NewPath compiles a route's forward_path and rewrite, or returns nil if neither has an effect. Like the other
// constructors, it returns errors that name the invalid config key.
func NewPath(r *resourcev1.Route) (_ *Path, err error) {
	if r.GetForwardPath() == "" && r.GetRewrite() == nil {
		return nil, nil
	}
	c, path := newCompiler(r), &Path{}
	if r.ForwardPath != "" {
		if path.forward, err = c.compile(r.ForwardPath); err != nil {
			return nil, keyError("forward_path", err)
		}
		path.expression = c.expression
	}
	if path.target, err = newTarget(r.GetRewrite(), c); err != nil || path.forward == nil && path.target == nil {
		return nil, err
	}
	return path, nil
}

// NewRequestEdits compiles a route's request_headers. host replaces the forwarded Host. Both are nil if unused.
func NewRequestEdits(r *resourcev1.Route) (_ *RequestEdits, host Template, err error) {
	if r.GetRequestHeaders() == nil {
		return nil, nil, nil
	}
	edits, host, err := newEdits("request_headers", r.RequestHeaders, newCompiler(r))
	return (*RequestEdits)(edits), host, err
}

// NewResponseEdits compiles a route's response_headers, or returns nil if there are no edits.
func NewResponseEdits(r *resourcev1.Route) (*ResponseEdits, error) {
	if r.GetResponseHeaders() == nil {
		return nil, nil
	}
	edits, _, err := newEdits("response_headers", r.ResponseHeaders, newCompiler(r))
	return (*ResponseEdits)(edits), err
}

// NewHeaders compiles edits that set headers, independently of a route. It returns nil if there are none.
func NewHeaders(key string, set []*resourcev1.Field) (*Edits, error) {
	edits, _, err := newEdits(key, &resourcev1.FieldEdits{Set: set}, &compiler{})
	return edits, err
}

func keyError(key string, err error) error { return fmt.Errorf("%s: %w", key, err) }

var questionMark = []byte("?")
