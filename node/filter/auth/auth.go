// Package auth authenticates requests according to a route's auth option: basic auth, an API key, a JWT, an
// external authentication service, or a login with OpenID Connect, which has its own filter, [OIDC].
//
// A [Policy] returns either the client's identity or a refusal. It fails closed: no error in a service, a file or this
// package admits a request. The package reads parsed request headers; routing and writing responses are left to the
// caller.
//
// Call NewSet once, Set.Compile for each route, Policy.Authenticate for each request, and finally Set.Close.
package auth

import (
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"sync/atomic"

	"github.com/golang-jwt/jwt/v5"

	"github.com/pyserve/pyserve/config/credentials"
	"github.com/pyserve/pyserve/node/filter/rewrite"
	"github.com/pyserve/pyserve/node/telemetry/tracing"
	"github.com/pyserve/pyserve/node/wire/forwarded"
	"github.com/pyserve/pyserve/node/wire/http1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Request is the input to a policy, which does not retain it.
type Request struct {
	*http1.Request
	Client *forwarded.Client
	// Path is the normalized path that routes match and backends receive.
	Path []byte
	// Via is the proxy's Via element, used for loop detection.
	Via string
	// Trace supplies the parent span for an authentication service. It is nil if the request is not traced.
	Trace *tracing.Request
}

// variables returns the values for templates.
func (r *Request) variables() *rewrite.Variables {
	return &rewrite.Variables{Request: r.Request, Client: r.Client, Path: r.Path}
}

// Identity describes an authenticated client.
type Identity struct {
	// User is the client's name, for logs.
	User string
	// ID distinguishes clients if User cannot, because it is empty or not unique.
	ID string
	// Fields are headers for the backend. The caller must remove client headers with the same names.
	Fields []Field
	// Cookies are Set-Cookie values for the client.
	Cookies []string
}

// Field is a header. A nil Value omits the header.
type Field struct {
	Name  string
	Value []byte
}

// Refusal is the response to a rejected request.
type Refusal struct {
	// Status is 401, 403, a redirect to a login or, if the policy could not decide, 5xx.
	Status int
	// Message is for the client, and Err for the log. Err may be nil.
	Message string
	Err     error
	// Challenge is the WWW-Authenticate value of a 401 or 403, or empty.
	Challenge string
	// Cookies are the Set-Cookie values to add to the proxy's error response.
	Cookies []string
	// Response, if non-nil, replaces the proxy's error response.
	Response *Response
}

// Response is an authentication service's response.
type Response struct {
	// Fields are header lines, excluding hop-by-hop headers and Content-Length.
	Fields []byte
	Body   []byte
}

// Policy is the auth option of one or more routes. It is safe for concurrent use.
type Policy struct{ method }

// method is an authentication method.
type method interface {
	authenticate(*Request) (Identity, *Refusal)
	traits() traits
}

// traits describes a method to logs, `pyservectl plan` and `pyservectl explain`.
type traits struct {
	header, query string               // where clients send credentials; "" if unused
	keys          *credentials.APIKeys // the valid values of query
	identity      []string             // the headers that tell backends who the client is
	sent          []string             // the headers that are listed for an authentication service
	usesService   bool                 // an authentication service decides, and may need no credentials
}

// Authenticate returns the client's identity or a refusal.
func (p *Policy) Authenticate(r *Request) (Identity, *Refusal) { return p.authenticate(r) }

// Set creates policies. Policies from the same Set share files, key sets, connections and the password hashing
// limit. It is safe for concurrent use.
type Set struct {
	// File resources are named by their content hash, so the name is a sufficient cache key.
	users   shared[string, userFile]
	apiKeys shared[string, credentials.APIKeys]
	keySets shared[keySource, keySet]

	// Tokens are cheap to issue, so they must not evict passwords, which are expensive to verify.
	tokens, passwords *cache

	hashes            *hashLimit
	tokenParser       *jwt.Parser
	fetcher           *fetcher
	service           *http.Transport
	unverifiedService *http.Transport            // for insecure_skip_verify
	sessionKey        atomic.Pointer[sessionKey] // nil until SetSessionKey
}

// NewSet returns a Set. Close it after the last request.
func NewSet(logger *slog.Logger) *Set {
	unverified := newServiceTransport()
	unverified.TLSClientConfig.InsecureSkipVerify = true
	return &Set{
		hashes: newHashLimit(), tokenParser: newTokenParser(), fetcher: newFetcher(logger), service: newServiceTransport(),
		tokens: newCache(), passwords: newCache(), unverifiedService: unverified,
	}
}

// SizeCaches sizes the caches of verified credentials for a memory budget in bytes. Call it before New.
func (s *Set) SizeCaches(budget int64) { s.tokens.limit, s.passwords.limit = budget/16, budget/32 }

// Close stops background fetches. Afterwards, policies reject requests that would need a fetch.
func (s *Set) Close() {
	s.fetcher.close()
	s.CloseIdle()
}

// New returns the policy for settings. file looks up a file resource by name. Errors name the invalid config key.
func (s *Set) New(settings *resourcev1.Auth, file func(name string) ([]byte, error)) (*Policy, error) {
	policy := &Policy{}
	var err error
	switch m := settings.GetMethod().(type) {
	case *resourcev1.Auth_Basic:
		policy.method, err = s.newBasic(m.Basic, file)
	case *resourcev1.Auth_Forward:
		transport := s.service
		if m.Forward.GetInsecureSkipVerify() {
			transport = s.unverifiedService
		}
		policy.method, err = newForwardAuth(m.Forward, transport)
	case *resourcev1.Auth_Jwt:
		policy.method, err = s.newJWT(m.Jwt, file)
	case *resourcev1.Auth_ApiKey:
		policy.method, err = s.newAPIKey(m.ApiKey, file)
	default:
		err = errors.New("no authentication method configured")
	}
	if err != nil {
		return nil, fmt.Errorf("auth: %w", err)
	}
	return policy, nil
}

// unauthorized returns the refusal for missing or invalid credentials.
func unauthorized(sentence, challenge string, err error) *Refusal {
	return &Refusal{Status: http.StatusUnauthorized, Message: sentence, Challenge: challenge, Err: err}
}

// authorization returns the credentials of the Authorization header if it uses scheme. Duplicate headers are rejected,
// because the backend might read a different one.
func authorization(r *Request, scheme string) (credentials []byte, err error) {
	at := r.Lookup("authorization", 0)
	if at < 0 {
		return nil, errNoCredentials
	}
	if r.Lookup("authorization", at+1) >= 0 {
		return nil, errors.New("multiple Authorization headers")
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

var errNoCredentials = errors.New("missing credentials")

const loginRequired = "Authentication is required."
