// Package filter defines how route options process a request. Each option is a subpackage that implements the
// interfaces of one or more phases:
//
//  1. [RequestFilter], after routing: continue, respond or reject.
//  2. [ForwardFilter], before each backend attempt: edit the request header.
//  3. [ResponseFilter], for every final response, including proxy-generated responses: edit the header.
//  4. [BodyFilter], for a streamed response: transform the body.
//
// A single table in package proxy constructs the filters, with an [Env], and orders them for all phases. A route's
// filters are shared by all of its requests, so per-request data belongs in [State].
package filter

import (
	"errors"
	"io"

	"github.com/pyserve/pyserve/node/route"
)

// Filter is a compiled route option. It implements at least one of the phase interfaces.
type Filter any

// A RequestFilter runs before the request reaches a source or a backend.
type RequestFilter interface {
	// FilterRequest returns nil to continue, or the result of c.Respond or c.Reject to end the request.
	FilterRequest(c *Context) *Response
}

// A ForwardFilter edits the header that a backend receives.
type ForwardFilter interface {
	FilterForward(c *Context, h *Header) error
}

// A ResponseFilter edits a response before it is sent. It also runs if an earlier filter ended the request, so it must
// not assume that its own request phase ran. An error replaces the response with an error response.
type ResponseFilter interface {
	FilterResponse(c *Context, r *Response) error
}

// A BodyFilter transforms a streamed response body. It runs after the response filters, and the engine corrects
// Content-Length.
type BodyFilter interface {
	// FilterBody returns a writer that transforms the body into dst, or nil to leave the body unchanged.
	FilterBody(c *Context, dst io.Writer) BodyWriter
}

// A BodyWriter receives one response body. Flush is called after each read of a body of unknown length, and Close at
// the end of a complete body. Cleanup belongs in the filter's State, since Close is not called after a failure.
type BodyWriter interface {
	io.WriteCloser
	Flush() error
}

// An Explainer is a RequestFilter that `pyservectl explain` cannot always run, for example because it has side effects.
type Explainer interface {
	// SkipReason returns the reason to skip FilterRequest for this request, or "".
	SkipReason(c *Context) string
}

// A Limiter is a RequestFilter that counts requests. Assertions bypass FilterRequest, but a team's
// assertions must not guess credentials faster than a client could.
type Limiter interface {
	// CheckGuess rejects an assertion that has credentials if earlier ones have reached the limit.
	CheckGuess(c *Context) *Response
	// CountGuess counts an assertion whose credentials were rejected.
	CountGuess(c *Context)
}

// An Inheritor keeps state across revisions.
type Inheritor interface {
	// Inherit is called before the first request. previous is the filter for the same config option in the
	// route's previous revision.
	Inherit(previous Filter)
}

// A Restriction is a RequestFilter that restricts access. Its field in the Route message must have the mark
// restricts_access. The proxy keeps other routes from serving its paths, however they are spelled.
type Restriction interface {
	RequestFilter
	// Equal reports whether other, the filter for the same config option in another route, admits the same clients.
	Equal(other Restriction) bool
	// Authenticates reports whether the filter checks credentials. If so, the cache stores only public responses.
	Authenticates() bool
	// LacksCredentials reports whether a request would definitely be rejected, for `pyservectl plan`. hasHeader and
	// hasParameter report whether the request may contain the named header or query parameter.
	LacksCredentials(hasHeader, hasParameter func(name string) bool) bool
}

// LacksCredentials reports whether r would definitely reject the request.
func LacksCredentials(r Restriction, c *Context) bool {
	hasHeader := func(name string) bool { return c.Request.Lookup(name, 0) >= 0 }
	hasParameter := func(name string) bool {
		query, _ := c.Request.Query()
		_, found := route.Parameter(query, name)
		return found
	}
	return r.LacksCredentials(hasHeader, hasParameter)
}

// An Identifier is a Restriction that tells backends who the client is. Routes often share a backend, so the
// proxy also removes its headers from the requests for the owner's other routes of the host.
type Identifier interface {
	// IdentityHeaders returns the headers that the filter sets.
	IdentityHeaders() []string
	// ReadsHeader reports whether clients send their credentials in a header.
	ReadsHeader(name string) bool
}

// A QueryKeyChecker is a Restriction that may accept a key in the query. The proxy redacts the key from logs.
type QueryKeyChecker interface {
	// QueryKey returns the name of the query parameter, or "".
	QueryKey() string
	// IsKey reports whether value is a valid key.
	IsKey(value []byte) bool
}

// ErrTooLong is returned by a filter whose edits make the headers too large. The client receives a 431.
var ErrTooLong = errors.New("headers too large after route edits")

// TooLongMessage is the client-facing message for ErrTooLong.
const TooLongMessage = "The request headers are too large after route edits."
