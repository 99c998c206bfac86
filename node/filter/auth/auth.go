// Package auth finds out who sends a request, by the `auth` option of its route: a name and password, an API key, a signed token, or the response of an
// authentication service.
//
// A [Policy] returns the client's identity, or the refusal that the client gets. Without a clear result the client is refused: no failure of a service, a
// file or this package lets a request in. The package reads parsed heads and writes nothing to clients or backends. It does not choose the routes.
//
// Order of calls: NewSet once, Set.New for each new setting, Policy.Authenticate for each request, and Set.Close.
package auth

import (
	"errors"
	"fmt"
	"log/slog"
	"net/http"

	"github.com/pyserve/pyserve/config/credentials"
	"github.com/pyserve/pyserve/node/telemetry/tracing"
	"github.com/pyserve/pyserve/node/wire/forwarded"
	"github.com/pyserve/pyserve/node/wire/http1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Request is what policies read of a request. They do not keep it.
type Request struct {
	*http1.Request
	Client *forwarded.Client
	// Path is in normal form, as routes match it and backends get it.
	Path []byte
	// Via is the proxy's own element of Via, by which it finds loops.
	Via string
	// Trace has the span that a service gets as its parent. Nil: the request is not traced.
	Trace *tracing.Request
}

// Identity is what a policy knows about the client of a request.
type Identity struct {
	// User is the client's name, for logs.
	User string
	// Fields are header fields for the backend. The client's own fields with these names must be removed.
	Fields []Field
	// Cookies are Set-Cookie values for the client.
	Cookies []string
}

// Field is a header field. A nil value means that the backend gets no such field.
type Field struct {
	Name  string
	Value []byte
}

// Refusal is the response to a client that is not let in.
type Refusal struct {
	// Status is 401, 403 or, if the policy could not decide, 502, 503 or 504.
	Status int
	// Sentence is for the client, and Err for the log. Err may be nil.
	Sentence string
	Err      error
	// Challenge is the WWW-Authenticate field of a 401.
	Challenge string
	// Response replaces the proxy's own error response. Nil: there is none.
	Response *Response
}

// Response is a response of an authentication service.
type Response struct {
	// Fields are header lines, without those about the connection and the length.
	Fields []byte
	Body   []byte
}

// Policy is the auth option of one or several routes. It is safe for concurrent use.
type Policy struct {
	method
	queryKey string
}

// method is one of the ways to authenticate.
type method interface {
	authenticate(*Request) (Identity, *Refusal)
}

// Authenticate returns the client's identity, or why it is refused.
func (p *Policy) Authenticate(r *Request) (Identity, *Refusal) { return p.authenticate(r) }

// QueryKey returns the name of the query parameter that has a secret, which must not be logged. Empty: there is none.
func (p *Policy) QueryKey() string { return p.queryKey }

// Lacks reports whether a request has certainly no credentials. hasField and hasParameter report whether it may have a header field or a query
// parameter.
func (p *Policy) Lacks(hasField, hasParameter func(name string) bool) bool {
	switch m := p.method.(type) {
	case *basic, *jwt:
		return !hasField("authorization")
	case *apiKey:
		return !(m.header != "" && hasField(m.header)) && !(m.query != "" && hasParameter(m.query))
	}
	return false // the authentication service decides
}

// UsesService reports whether the policy sends a request to an authentication service.
func (p *Policy) UsesService() bool {
	_, ok := p.method.(*forwardAuth)
	return ok
}

// Set makes policies. They share its limit on password checks and its connections. Its methods may be called concurrently.
type Set struct {
	users     parsedFiles[userFile]
	apiKeys   parsedFiles[credentials.APIKeys]
	tokenKeys parsedFiles[[]credentials.TokenKey]

	hashes  *hashLimit
	fetcher *fetcher
	service *http.Transport
}

// NewSet returns a Set. Close it when no request uses its policies any more.
func NewSet(logger *slog.Logger) *Set {
	return &Set{hashes: newHashLimit(), fetcher: newFetcher(logger), service: newServiceTransport()}
}

// Close ends what runs in the background. Policies refuse clients afterwards if they need more than they have.
func (s *Set) Close() {
	s.fetcher.close()
	s.service.CloseIdleConnections()
}

// New returns the policy for the settings. file returns a resource of kind file by its name. The error names the key that is invalid.
func (s *Set) New(settings *resourcev1.Auth, file func(name string) ([]byte, error)) (*Policy, error) {
	made := &Policy{}
	var err error
	switch m := settings.GetMethod().(type) {
	case *resourcev1.Auth_Basic:
		made.method, err = s.newBasic(m.Basic, file)
	case *resourcev1.Auth_Forward:
		made.method, err = newForwardAuth(m.Forward, s.service)
	case *resourcev1.Auth_Jwt:
		made.method, err = s.newJWT(m.Jwt, file)
	case *resourcev1.Auth_ApiKey:
		made.method, err = s.newAPIKey(m.ApiKey, file)
		made.queryKey = m.ApiKey.GetQuery()
	default:
		err = errors.New("no method is set")
	}
	if err != nil {
		return nil, fmt.Errorf("auth: %w", err)
	}
	return made, nil
}

// unauthorized is the refusal of a client without valid credentials.
func unauthorized(sentence, challenge string, err error) *Refusal {
	return &Refusal{Status: http.StatusUnauthorized, Sentence: sentence, Challenge: challenge, Err: err}
}

// authorization returns the credentials in the Authorization field if it has this scheme. Several such fields are ambiguous: the backend might
// read another one than this package.
func authorization(r *Request, scheme string) (credentials []byte, err error) {
	at := r.Lookup("authorization", 0)
	if at < 0 {
		return nil, errNoCredentials
	}
	if r.Lookup("authorization", at+1) >= 0 {
		return nil, errors.New("the request has several Authorization fields")
	}
	value := r.Value(at)
	if len(value) <= len(scheme) || !http1.EqualFold(value[:len(scheme)], scheme) || value[len(scheme)] != ' ' {
		return nil, errNoCredentials
	}
	for value = value[len(scheme):]; len(value) > 0 && value[0] == ' '; {
		value = value[1:]
	}
	return value, nil
}

var errNoCredentials = errors.New("the request has no credentials")

const loginRequired = "Authentication is required."
