package filter

import (
	"slices"
	"sync"
	"time"

	"github.com/pyserve/pyserve/node/budget"
	"github.com/pyserve/pyserve/node/telemetry/tracing"
	"github.com/pyserve/pyserve/node/wire/forwarded"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// Context is the request state exposed to filters and sources. It is reused, so its contents must not be
// retained after the request.
type Context struct {
	Engine
	Request *http1.Request
	Client  *forwarded.Client
	Start   time.Time
	Trace   *tracing.Request // nil if the request is not traced
	Target  Target
	// Call reports whether the request is a gRPC, gRPC-Web or Connect call.
	Call bool
	// Synthetic reports whether the request is an assertion, whose response no client gets.
	Synthetic bool

	// User is the authenticated user, for the access log.
	User string
	// Identity distinguishes the route's authenticated clients from each other. It is empty if the auth method
	// established none.
	Identity string
	// LoginCookies holds the login cookies that were removed from the request, each as "NAME=VALUE;".
	LoginCookies []byte
	// OriginAllowed reports whether the route's CORS policy allows the request's origin.
	OriginAllowed bool

	response Response
	states   []resetter // the first used entries belong to the current request
	used     int
	shared   *sync.Map
}

// Engine provides the proxy's services to filters.
type Engine interface {
	// Owner returns the account to which the request's memory is charged.
	Owner() budget.Owner
	// Sleep pauses a request filter. It returns early if the request cannot continue, for example because the
	// client has disconnected; the engine then ends the request, whatever the filter returns.
	Sleep(time.Duration)
	// LeaveLoop lets a nonblocking filter wait, or compute for long, during the rest of this request.
	LeaveLoop()
	// LoginFilters returns the login filters of all routes for the request's host.
	LoginFilters() []LoginFilter
	// LoginVersion returns a number that changes whenever the result of LoginFilters may.
	LoginVersion() uint64
	// HTTPSPort returns the port for redirects to HTTPS.
	HTTPSPort() int
}

// Target is the request target, as routed and as forwarded.
type Target struct {
	Host     []byte // canonical, as routes match it
	Path     []byte // normalized
	Matched  []byte // Path, or Path without segment parameters if only that matched the route
	Routed   []byte // Path, starting with the route's literal prefix
	Stripped int    // length of the prefix that the route strips from Routed
	Upgrade  bool   // whether a protocol upgrade is offered to the backend

	// Rewritten and Query, if non-nil, replace the forwarded path and query.
	Rewritten, Query []byte
	// Prefix is the public path prefix, and Mount is the corresponding prefix of the backend's path.
	Prefix, Mount []byte
	// SentPrefix is the value of X-Forwarded-Prefix.
	SentPrefix []byte
}

// NewContext returns a Context for a series of requests. shared holds the values of [Shared].
func NewContext(e Engine, r *http1.Request, client *forwarded.Client, shared *sync.Map) Context {
	return Context{Engine: e, Request: r, Client: client, shared: shared}
}

// maxHeaderBuffer is the maximum capacity in bytes of a reusable response header buffer.
const maxHeaderBuffer = http1.MaxHead

// Reset ends the request: it resets the filters' states and clears the context.
func (c *Context) Reset() {
	for _, s := range c.states[:c.used] {
		s.reset()
	}
	buf, states, cookies := c.response.Header.Buf, c.states, c.LoginCookies[:0]
	*c = NewContext(c.Engine, c.Request, c.Client, c.shared)
	if c.states, c.LoginCookies = states, cookies; cap(buf) <= maxHeaderBuffer {
		c.response.Header.Buf = buf
	}
}

// State returns the request's value of type T, which should be a private type of the filter. It allocates only on a
// context's first use of T. After the request, the value is zeroed, or its Reset method is called if it has one; that
// method can release resources and keep buffers.
func State[T any](c *Context) *T {
	i := slices.IndexFunc(c.states, func(s resetter) bool { _, ok := s.(*state[T]); return ok })
	if i < 0 {
		i, c.states = len(c.states), append(c.states, new(state[T]))
	}
	s := c.states[i].(*state[T])
	if i >= c.used {
		c.states[i], c.states[c.used] = c.states[c.used], s
		c.used++
	}
	return &s.value
}

type resetter interface{ reset() }

type state[T any] struct{ value T }

func (s *state[T]) reset() {
	if r, ok := any(&s.value).(interface{ Reset() }); ok {
		r.Reset()
		return
	}
	*s = state[T]{}
}

// Shared returns the node-wide value of type T, shared by all routes and revisions. It starts as the zero
// value and must be safe for concurrent use.
func Shared[T any](c *Context) *T {
	v, ok := c.shared.Load((*T)(nil))
	if !ok {
		v, _ = c.shared.LoadOrStore((*T)(nil), new(T))
	}
	return v.(*T)
}
