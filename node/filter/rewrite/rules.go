package rewrite

import (
	"fmt"

	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Rules are a route's compiled edits. Each field is nil if unset.
type Rules struct {
	Path            *Path
	RequestHeaders  *RequestEdits
	ResponseHeaders *ResponseEdits
	Host            Template // replaces the forwarded Host
}

// New compiles a route's rules. Errors name the invalid config key.
func New(r *resourcev1.Route) (rules Rules, err error) {
	if r.RequestHeaders == nil && r.ResponseHeaders == nil && r.ForwardPath == "" && r.Rewrite == nil {
		return rules, nil
	}
	c := newCompiler(r)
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
	return rules, nil
}

func keyError(key string, err error) error { return fmt.Errorf("%s: %w", key, err) }

var questionMark = []byte("?")
