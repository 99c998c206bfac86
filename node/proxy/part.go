package proxy

import (
	"errors"
	"fmt"
	"slices"

	"github.com/pyserve/pyserve/node/filter/rewrite"
	"github.com/pyserve/pyserve/node/source"
	"github.com/pyserve/pyserve/node/source/fixed"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// part holds the options of one part of a split. They are not filters, because a retry can move a request to another
// part after the filters have run. Each field is nil if unset.
type part struct {
	path            *rewrite.Path    // the part's rewrite, or else the route's
	host            rewrite.Template // likewise
	requestHeaders  *rewrite.RequestEdits
	responseHeaders *rewrite.ResponseEdits
	respond         source.Responder
	noUnderscores   bool // request_headers.remove_underscores
}

// compileParts compiles the parts of a route's split, or returns nil if none has edits or a response.
func compileParts(r *resourcev1.Route, inherited rewriteRules) ([]part, error) {
	if !slices.ContainsFunc(r.GetSplit(), func(p *resourcev1.Part) bool {
		return p.Rewrite != nil || p.RequestHeaders != nil || p.ResponseHeaders != nil || p.Respond != nil
	}) {
		return nil, nil
	}
	parts := make([]part, len(r.Split))
	for i, from := range r.Split {
		own := &resourcev1.Route{
			Path: r.Path, Match: r.Match, ForwardPath: r.ForwardPath, Rewrite: from.Rewrite,
			RequestHeaders: from.RequestHeaders, ResponseHeaders: from.ResponseHeaders,
			Respond: from.Respond, RespondVariables: from.RespondVariables,
		}
		p := &parts[i]
		p.noUnderscores = from.GetRequestHeaders().GetRemoveUnderscores()
		var errs [4]error
		if p.path = inherited.Path; from.Rewrite != nil {
			p.path, errs[0] = rewrite.NewPath(own)
		}
		if p.requestHeaders, p.host, errs[1] = rewrite.NewRequestEdits(own); p.host == nil {
			p.host = inherited.Host
		}
		p.responseHeaders, errs[2] = rewrite.NewResponseEdits(own)
		p.respond, errs[3] = fixed.New(own)
		if err := errors.Join(errs[:]...); err != nil {
			return nil, fmt.Errorf("split part %d: %w", i+1, err)
		}
	}
	return parts, nil
}

// pathRewrite returns the request's rewrite, or nil.
func (req *request) pathRewrite() *rewrite.Path {
	if req.part != nil {
		return req.part.path
	}
	return req.route.rules.Path
}

// hostTemplate returns the template that replaces the forwarded Host, or nil.
func (req *request) hostTemplate() rewrite.Template {
	if req.part != nil {
		return req.part.host
	}
	return req.route.rules.Host
}

// enterPart applies the options of the part with the given 1-based number in place of the previous part's. With 0,
// only the route's options apply. It fails if the part's rewrite rejects the path.
func (req *request) enterPart(number int) *Failure {
	if req.route.parts == nil {
		return nil
	}
	before := req.pathRewrite()
	if req.part = nil; number > 0 {
		req.part = &req.route.parts[number-1]
	}
	path, t := req.pathRewrite(), &req.ctx.Target
	if path == before {
		return nil
	}
	t.Rewritten, t.Query, t.Mount = nil, nil, nil
	t.Prefix, t.SentPrefix = t.Routed[:t.Stripped], t.Routed[:t.Stripped]
	if path == nil {
		return nil
	}
	r := path.FilterRequest(&req.ctx)
	if r == nil {
		return nil
	}
	r.Setting = "rewrite"
	return failureOf(r)
}

// editsResponseHeader reports whether the route or the request's part changes the named response header.
func (req *request) editsResponseHeader(name []byte) bool {
	changes := func(e *rewrite.ResponseEdits) bool { return e != nil && e.Changes(name) }
	return changes(req.route.rules.ResponseHeaders) || req.part != nil && changes(req.part.responseHeaders)
}

// selectPart selects the request's part before the cache computes its key, and reports whether the part ended the
// request.
func (x *Exchange) selectPart() (_ *Failure, ended bool) {
	if f := x.enterPart(x.backend.selection.SelectPart(x.cookies)); f != nil {
		return f, true
	}
	if x.part == nil || x.part.respond == nil {
		return nil, false
	}
	return x.respond(x.fromSource(x.part.respond)), true
}
