package auth

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unicode"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/credentials"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/filter/errorpage"
	"github.com/pyserve/pyserve/node/wire/http1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// OIDC is a route's filter for OpenID Connect. It is not a [Policy], because it also responds to the reserved paths,
// and because a request with a known session stays on its event loop.
type OIDC struct {
	*oidcPolicy
	// route is a hash of the route's name. It precedes the state parameter and the session cookie's value, so that the
	// callback and the logout pass the same filters as the request that started the login.
	route     string
	inherited bool
	log       *loginLog
}

// oidcPolicy is shared by an owner's routes with equal settings, and the teams' routes that inherit them.
type oidcPolicy struct {
	set      *Set
	settings *resourcev1.OidcAuth
	secret   string
	scopes   []string
	lifetime time.Duration
	tokens   *jwtAuth // verifies ID tokens, and checks and caches the sessions' claims
	// client is a hash of the team, the provider and the client ID. A host's routes with the same client share sessions.
	client             string
	needsVerifiedEmail bool // see model.ChecksVerifiedEmail

	secretInBody atomic.Bool // the provider last accepted client_secret_post
	warnIssuer   sync.Once
}

// CompileOIDC returns the filter for the named route.
func (s *Set) CompileOIDC(env *filter.Env, route string, settings *resourcev1.OidcAuth) (*OIDC, error) {
	secret, err := env.File(settings.GetClientSecretFile())
	if err != nil {
		return nil, fmt.Errorf("auth: client_secret_file: %w", err)
	}

	o := &OIDC{route: shortHash(route), log: &loginLog{}}
	team := model.TeamOf(route)
	settings = proto.CloneOf(settings)
	settings.ClientSecretFile, o.inherited = strings.CutSuffix(settings.ClientSecretFile, model.InheritedSuffix)
	if o.inherited {
		team = ""
	}

	key, err := proto.MarshalOptions{Deterministic: true}.Marshal(settings)
	if err != nil {
		return nil, err
	}
	o.oidcPolicy, err = filter.Cached(env, team+"/"+string(key), func() (*oidcPolicy, error) {
		return s.newOIDC(team, settings, string(secret))
	})
	if err != nil {
		return nil, fmt.Errorf("auth: %w", err)
	}
	return o, nil
}

func (s *Set) newOIDC(team string, m *resourcev1.OidcAuth, secret string) (*oidcPolicy, error) {
	tokens, err := s.newJWT(&resourcev1.JwtAuth{
		DiscoveryUrl: m.GetDiscoveryUrl(), CaPem: m.GetCaPem(), Audience: m.GetClientId(),
		Claims: m.GetClaims(), ClaimHeaders: m.GetClaimHeaders(),
	}, nil)
	p := &oidcPolicy{
		set: s, settings: m, secret: secret, scopes: m.GetScopes(), tokens: tokens,
		lifetime:           cmp.Or(m.GetSession().AsDuration(), model.DefaultSession),
		client:             shortHash(team, m.GetDiscoveryUrl(), m.GetClientId()),
		needsVerifiedEmail: model.ChecksVerifiedEmail(m),
	}
	if len(p.scopes) == 0 {
		p.scopes = model.DefaultScopes()
	}
	return p, err
}

// shortHash returns 96 bits of a hash, which is too many for a team to find a preimage of another team's hash.
func shortHash(parts ...string) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q", parts))
	return hex.EncodeToString(sum[:12])
}

// Inherited reports whether the route is a team's, and has the cluster's login.
func (o *OIDC) Inherited() bool { return o.inherited }

// Equal implements [filter.Restriction].
func (o *OIDC) Equal(other filter.Restriction) bool {
	same, ok := other.(*OIDC)
	return ok && same.oidcPolicy == o.oidcPolicy
}

// Authenticates implements [filter.Restriction].
func (o *OIDC) Authenticates() bool { return true }

// LacksCredentials implements [filter.Restriction].
func (o *OIDC) LacksCredentials(hasHeader, _ func(name string) bool) bool {
	return !hasHeader("cookie")
}

// IdentityHeaders implements [filter.Identifier].
func (o *OIDC) IdentityHeaders() []string { return o.tokens.headers }

// ReadsHeader implements [filter.Identifier].
func (o *OIDC) ReadsHeader(string) bool { return false }

// IsAnonymous implements [filter.LoginFilter].
func (o *OIDC) IsAnonymous(c *filter.Context) bool {
	return !bytes.Contains(c.LoginCookies, []byte(o.client+"=")) && !isNavigation(c) &&
		!filter.IsLoginPath(c.Target.Path)
}

// FilterRequest admits a request with a session, and otherwise starts, completes or ends a login.
func (o *OIDC) FilterRequest(c *filter.Context) *filter.Response {
	key := o.set.sessionKey.Load()
	if key == nil && c.Synthetic { // a plan does not create the cluster's first key
		key = new(sessionKey)
		rand.Read(key[:]) // never fails
	}
	if key == nil {
		return c.Reject(http.StatusServiceUnavailable, "Logins are not available yet.",
			errors.New("this node has not received the session key from a control node"))
	}
	switch string(c.Target.Path) {
	case filter.LoginPath:
		return o.startLogin(newCookieJar(c, key), parameter(c, "return"), parameter(c, "account") == "choose")
	case filter.CallbackPath:
		return o.finishLogin(newCookieJar(c, key))
	case filter.LogoutPath:
		return logOut(newCookieJar(c, key))
	}

	end := []byte{0}
	hash := credentials.Sum256(o.tokens.cacheKey[:], key[:], c.Client.Scheme, end, c.Client.Hostname(c.Request), end, c.LoginCookies)
	result, ok := o.tokens.valid.get(hash)
	current := ok && result.version == c.LoginVersion() && c.Start.Before(result.expires)
	if !current || c.Start.UnixMilli() >= result.renew && isNavigation(c) {
		var refusal *filter.Response
		if result, refusal = o.checkSession(newCookieJar(c, key)); refusal != nil {
			return refusal
		}
		o.tokens.valid.put(hash, result, c.Start)
	}
	admit(c, result.identity)
	return nil
}

// checkSession returns the identity in the request's session, or else a redirect to the provider or a rejection.
func (o *OIDC) checkSession(jar *cookieJar) (result verified, _ *filter.Response) {
	c := jar.c
	needs := o.needs(c)
	s, err := o.validSession(jar, needs)
	if err != nil {
		return result, o.requireLogin(jar, err)
	}

	renew, cause := needs.renewal(s)
	if !c.Start.Before(renew) && isNavigation(c) && jar.cookies[renewalCookie] != cause {
		if _, err := o.provider(); err == nil { // otherwise the session still serves this page
			jar.set(renewalCookie, cause, renewalPause)
			return result, o.startLogin(jar, requestTarget(c), false)
		}
	}

	identity, err := o.authorize(s)
	if err != nil {
		c.User = s.Subject
		r := c.Reject(http.StatusForbidden, fmt.Sprintf("Your account does not have access to this page: %v.", err), err)
		r.Links = []filter.Link{o.chooseAccount(pageOf(c)), {Text: "Log out", URL: filter.LogoutPath}}
		if keys, err := o.provider(); err == nil && keys.metadata.EndSession == "" &&
			o.isEndpoint(keys.metadata.Issuer) {
			const text = "If the provider offers no other account, first sign out there"
			r.Links = append(r.Links, filter.Link{Text: text, URL: keys.metadata.Issuer})
		}
		return result, r
	}
	return verified{identity, s.end(o.oidcPolicy), c.LoginVersion(), renew.UnixMilli()}, nil
}

// validSession returns the request's session, unless it has expired or is outdated for the route.
func (o *OIDC) validSession(jar *cookieJar, n needs) (*session, error) {
	s, err := jar.session(o.client)
	if err != nil {
		return nil, err
	}

	s.addSubjectClaim()
	switch {
	case !jar.c.Start.Before(s.end(o.oidcPolicy)):
		return nil, errors.New("the session has expired")
	case s.lacksClaimsFor(o.oidcPolicy) && s.Needs != n.digest():
		return nil, errors.New("the session predates a change of claims or claim_headers")
	}
	return s, nil
}

// authorize returns the identity in a session, or why its user has no access.
func (p *oidcPolicy) authorize(s *session) (Identity, error) {
	claims, domains := s.Claims, p.settings.GetEmailDomains()
	verified := claimValues(claims, "email_verified")
	if len(domains) > 0 && len(verified) == 0 { // claims may then accept it, as false
		claims = maps.Clone(claims)
		claims["email_verified"] = false
	}

	identity, refusal := p.tokens.authorize(claims)
	emails := claimValues(claims, "email")
	switch {
	case refusal != nil:
		return identity, refusal.Err
	case p.needsVerifiedEmail && slices.Contains(verified, "false"):
		return identity, errors.New("claim email_verified is false")
	case len(domains) == 0:
	case len(emails) != 1:
		return identity, errors.New("claim email is missing")
	case !slices.Contains(domains, emailDomain(emails[0])):
		return identity, errors.New("claim email has a domain that is not in email_domains")
	case p.needsVerifiedEmail && !slices.Equal(verified, []string{"true"}):
		return identity, errors.New("claim email_verified is missing")
	}
	identity.User, identity.ID = s.Subject, ""
	return identity, nil
}

// emailDomain lowers only ASCII letters, so that no other letter folds into another domain.
func emailDomain(address string) string {
	at := strings.LastIndexByte(address, '@')
	if at < 1 {
		return ""
	}
	return strings.Map(func(c rune) rune {
		if c > unicode.MaxASCII {
			return c
		}
		return unicode.ToLower(c)
	}, address[at+1:])
}

// requireLogin redirects a page navigation to the provider, and rejects any other request.
func (o *OIDC) requireLogin(jar *cookieJar, cause error) *filter.Response {
	c := jar.c
	if isNavigation(c) {
		return o.startLogin(jar, requestTarget(c), false)
	}
	r := c.Reject(http.StatusUnauthorized, loginRequired, cause)
	r.Header.Add("WWW-Authenticate", `OIDC realm=""`) // RFC 9110 section 11.6.1 requires a challenge
	r.Links = []filter.Link{{Text: "Log in", URL: o.loginURL(pageOf(c))}}
	return r
}

// isNavigation reports whether a browser is loading a page. Browsers send Sec-Fetch-Mode only over TLS and to
// localhost. A service worker that passes a navigation on can change the mode to same-origin.
func isNavigation(c *filter.Context) bool {
	if c.Request.Method != http1.GET || c.Request.Upgrade || c.Call {
		return false
	}
	if mode := c.Request.EndToEnd("sec-fetch-mode"); mode != nil && string(mode) != "same-origin" {
		return string(mode) == "navigate"
	}
	return strings.Contains(errorpage.Accept(c.Request), "text/html")
}

// FilterResponse keeps a shared cache in front of the proxy from storing a response that is not public. Such a cache
// does that by itself only for requests with Authorization (RFC 9111 section 3.5).
func (o *OIDC) FilterResponse(_ *filter.Context, r *filter.Response) error {
	r.PrivateUnlessPublic = true
	return nil
}
