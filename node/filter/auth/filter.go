package auth

import (
	"cmp"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/wire/forwarded"
	"github.com/pyserve/pyserve/node/wire/http1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Compile returns the policy for a route's settings. Routes and generations with equal settings share a policy, and so
// its verified credentials.
func (s *Set) Compile(env *filter.Env, settings *resourcev1.Auth) (*Policy, error) {
	key, err := proto.MarshalOptions{Deterministic: true}.Marshal(settings)
	if err != nil {
		return nil, err
	}
	return filter.Cached(env, string(key), func() (*Policy, error) { return s.New(proto.CloneOf(settings), env.File) })
}

// Equal implements [filter.Restriction].
func (p *Policy) Equal(other filter.Restriction) bool { return other == p }

// Authenticates implements [filter.Restriction].
func (p *Policy) Authenticates() bool { return true }

// LacksCredentials implements [filter.Restriction].
func (p *Policy) LacksCredentials(hasHeader, hasParameter func(name string) bool) bool {
	t := p.traits()
	return !t.usesService && !(t.header != "" && hasHeader(t.header)) && !(t.query != "" && hasParameter(t.query))
}

// IdentityHeaders implements [filter.Identifier].
func (p *Policy) IdentityHeaders() []string { return p.traits().identity }

// ReadsHeader implements [filter.Identifier].
func (p *Policy) ReadsHeader(name string) bool {
	t := p.traits()
	same := func(own string) bool { return strings.EqualFold(own, name) }
	return same(t.header) || slices.ContainsFunc(t.sent, same) ||
		slices.ContainsFunc(t.identity, same) // a service may read it; the policy then replaces it
}

// QueryKey implements [filter.QueryKeyChecker].
func (p *Policy) QueryKey() string { return p.traits().query }

// IsKey implements [filter.QueryKeyChecker].
func (p *Policy) IsKey(value []byte) (ok bool) {
	if keys := p.traits().keys; keys != nil {
		_, ok = keys.Name(value)
	}
	return ok
}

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
	admit(c, identity)
	return nil
}

// admit records the client's identity, and adds it to the request's headers.
func admit(c *filter.Context, identity Identity) {
	s := filter.State[requestState](c)
	c.User, c.Identity, s.cookies = identity.User, cmp.Or(identity.ID, identity.User), identity.Cookies
	for _, f := range identity.Fields {
		s.head = c.Request.Reserve(f.Name, f.Value, s.head)
	}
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
	addCookies(r, refusal.Cookies)
	return r
}

// FilterResponse adds the authentication service's cookies and, if there are any, marks the response private so
// that shared caches do not store it.
func (p *Policy) FilterResponse(c *filter.Context, r *filter.Response) error {
	addCookies(r, filter.State[requestState](c).cookies)
	return nil
}

func addCookies(r *filter.Response, cookies []string) {
	for _, cookie := range cookies {
		if http1.CheckValue(cookie) == nil {
			r.Header.Add("Set-Cookie", cookie)
			r.Private = true
		}
	}
}

// SkipReason implements [filter.Explainer].
func (p *Policy) SkipReason(c *filter.Context) string {
	_, hasQuery := c.Request.Query()
	hasHeader := func(name string) bool { return c.Request.Lookup(name, 0) >= 0 }
	switch {
	case p.traits().usesService:
		return "it requires a call to the authentication service"
	case !p.LacksCredentials(hasHeader, func(string) bool { return hasQuery }) && !filter.Shared[explainLimiter](c).allow():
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
