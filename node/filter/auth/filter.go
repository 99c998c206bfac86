package auth

import (
	"net/http"
	"sync"
	"time"

	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/wire/forwarded"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// requestState is the filter's per-request state.
type requestState struct {
	request Request
	cookies []string
	head    []byte // backs the request head once identity headers are added
}

func (s *requestState) Reset() {
	if *s = (requestState{head: s.head}); cap(s.head) > http1.MaxHead {
		s.head = nil
	}
}

// FilterRequest authenticates the client, and adds its identity to the request's headers.
func (p *Policy) FilterRequest(c *filter.Context) *filter.Response {
	s := filter.State[requestState](c)
	s.request = Request{Request: c.Request, Client: c.Client, Path: c.Target.Routed, Via: "1.1 " + forwarded.Pseudonym,
		Trace: c.Trace}
	identity, refusal := p.Authenticate(&s.request)
	if refusal != nil {
		return refusal.respond(c)
	}
	c.User, s.cookies = identity.User, identity.Cookies
	for _, f := range identity.Fields {
		s.head = c.Request.Reserve(f.Name, f.Value, s.head)
	}
	return nil
}

func (refusal *Refusal) respond(c *filter.Context) *filter.Response {
	if page := refusal.Response; page != nil && !c.Call { // gRPC clients neither follow redirects nor display pages
		r := c.Respond(refusal.Status, page.Body)
		r.Header.Buf = append(r.Header.Buf, page.Fields...)
		r.Message, r.Err = "The authentication service failed.", refusal.Err // recorded only for a 5xx
		return r
	}
	r := c.Reject(refusal.Status, refusal.Message, refusal.Err)
	if r.Status < http.StatusBadRequest {
		r.Status = http.StatusUnauthorized
	}
	if refusal.Challenge != "" {
		r.Header.Add("WWW-Authenticate", refusal.Challenge)
	}
	return r
}

// FilterResponse adds the authentication service's cookies and, if there are any, marks the response private so
// that shared caches do not store it.
func (p *Policy) FilterResponse(c *filter.Context, r *filter.Response) error {
	for _, cookie := range filter.State[requestState](c).cookies {
		if http1.CheckValue(cookie) == nil {
			r.Header.Add("Set-Cookie", cookie)
			r.Private = true
		}
	}
	return nil
}

// SkipReason implements [filter.Explainer].
func (p *Policy) SkipReason(c *filter.Context) string {
	_, hasQuery := c.Request.Query()
	hasHeader := func(name string) bool { return c.Request.Lookup(name, 0) >= 0 }
	switch {
	case p.UsesService():
		return "it requires a call to the authentication service"
	case !p.Lacks(hasHeader, func(string) bool { return hasQuery }) && !filter.Shared[explainLimiter](c).allow():
		return "explain is limited to 10 credential checks per minute on each node"
	}
	return ""
}

// explainLimiter limits the credential checks made by `pyservectl explain`. These checks bypass rate limits, so
// a read-only operator could otherwise guess passwords.
type explainLimiter struct {
	mu     sync.Mutex
	minute time.Time // start of the current window
	count  int
}

const maxExplainedLogins = 10

func (l *explainLimiter) allow() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if now := time.Now(); now.Sub(l.minute) >= time.Minute {
		l.minute, l.count = now, 0
	}
	l.count++
	return l.count <= maxExplainedLogins
}
