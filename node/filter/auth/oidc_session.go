package auth

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pyserve/pyserve/node/filter"
)

// session is the content of a session cookie.
type session struct {
	Subject string `json:"sub"`
	Issued  int64  `json:"iat"` // Unix milliseconds; each route applies its own lifetime
	// Login is the nonce of the login that created the session.
	Login string `json:"login"`
	// Claims holds the values of each needed claim, by its name in the config.
	Claims map[string]any `json:"claims,omitempty"`
	// Filtered lists the claims that hold only those values that some route accepted at the time.
	Filtered []string `json:"filtered,omitempty"`
	// Needs is the digest of the needs for which Claims was built.
	Needs   string `json:"needs"`
	IDToken string `json:"id_token,omitempty"` // the hint for the logout

	needsIDToken bool // the provider cannot log out without the hint; not stored
}

// end returns when the session expires for a policy.
func (s *session) end(p *oidcPolicy) time.Time { return time.UnixMilli(s.Issued).Add(p.lifetime) }

// serves reports whether p admits the session, with a value for each of its claim headers.
func (s *session) serves(p *oidcPolicy) bool {
	identity, err := p.authorize(s)
	return err == nil && !slices.ContainsFunc(identity.Fields, func(f Field) bool { return f.Value == nil })
}

// addSubjectClaim makes sub available to routes that did not use it at the time of the login.
func (s *session) addSubjectClaim() {
	if s.Claims == nil {
		s.Claims = map[string]any{}
	}
	s.Claims["sub"] = s.Subject
}

// lacksClaimsFor reports whether the provider may know something that is not in the session and that p would use.
func (s *session) lacksClaimsFor(p *oidcPolicy) bool {
	incomplete := func(name string) bool {
		_, known := s.Claims[name]
		return !known || slices.Contains(s.Filtered, name)
	}
	for _, c := range p.settings.GetClaims() {
		if incomplete(c.GetName()) && !satisfies(s.Claims, c) {
			return true
		}
	}
	for _, h := range p.settings.GetClaimHeaders() {
		if incomplete(h.GetClaim()) {
			return true
		}
	}
	return p.needsVerifiedEmail && incomplete("email_verified") ||
		len(p.settings.GetEmailDomains()) > 0 && incomplete("email")
}

// needs is the union of what the routes that share a session require from a login. One login must serve all of them,
// because a script's request to another route cannot be redirected.
type needs struct {
	Scopes map[string]bool
	// Accepted holds the values that some route accepts, for each claim that any route uses.
	Accepted map[string]map[string]bool
	// Forwarded holds the claims whose values are all needed.
	Forwarded map[string]bool

	lifetime time.Duration
	policies []*oidcPolicy
}

// needs returns the needs of the routes that have p's client and serve the request's host.
func (p *oidcPolicy) needs(c *filter.Context) needs {
	n := needs{Scopes: map[string]bool{}, Accepted: map[string]map[string]bool{}, Forwarded: map[string]bool{}}
	seen := map[*oidcPolicy]bool{}
	for _, f := range c.LoginFilters() {
		if o := f.(*OIDC); o.client == p.client && !seen[o.oidcPolicy] {
			seen[o.oidcPolicy] = true
			n.add(o.oidcPolicy)
		}
	}
	return n
}

func (n *needs) add(p *oidcPolicy) {
	use := func(claim string, values ...string) {
		if n.Accepted[claim] == nil {
			n.Accepted[claim] = map[string]bool{}
		}
		for _, value := range values {
			n.Accepted[claim][value] = true
		}
	}
	for _, c := range p.settings.GetClaims() {
		use(c.GetName(), c.GetValues()...)
	}
	for _, h := range p.settings.GetClaimHeaders() {
		use(h.GetClaim())
		n.Forwarded[h.GetClaim()] = true
	}
	if len(p.settings.GetEmailDomains()) > 0 {
		use("email")
		n.Forwarded["email"] = true
	}
	if p.needsVerifiedEmail {
		use("email_verified", "false")
	}
	for _, scope := range p.scopes {
		n.Scopes[scope] = true
	}
	n.lifetime = max(n.lifetime, p.lifetime)
	n.policies = append(n.policies, p)
}

// renewal returns the time from which a new login would help one of the routes, and a text that identifies
// the cause. Only a page load can renew a session, so it does that for the routes of its scripts too.
func (n needs) renewal(s *session) (at time.Time, cause string) {
	digest := n.digest()
	at = time.UnixMilli(s.Issued).Add(n.lifetime)
	for _, p := range n.policies {
		if s.Needs != digest && (s.lacksClaimsFor(p) || !s.serves(p)) {
			return time.UnixMilli(0), digest
		}
		if _, err := p.authorize(s); err == nil && s.end(p).Before(at) {
			at = s.end(p)
		}
	}
	return at, s.Login
}

func (n needs) digest() string {
	text, _ := json.Marshal(n) // maps of strings always marshal, with sorted keys
	return shortHash(string(text))
}

// missingFrom reports whether claims lacks a needed claim.
func (n needs) missingFrom(claims map[string]any) bool {
	return slices.ContainsFunc(slices.Collect(maps.Keys(n.Accepted)), func(name string) bool { return findClaim(claims, name) == nil })
}

// maxUnfilteredClaim is the size in bytes up to which a session keeps all values of a claim, so that it remains usable
// if the accepted values change.
const maxUnfilteredClaim = 256

// newSession returns a session with the needed part of claims.
func (n needs) newSession(claims map[string]any, now time.Time) *session {
	s := &session{Issued: now.UnixMilli(), Claims: map[string]any{}, Needs: n.digest()}
	s.Subject, _ = claims["sub"].(string)
	for name, accepted := range n.Accepted {
		values := claimValues(claims, name)
		if !n.Forwarded[name] && len(strings.Join(values, ",")) > maxUnfilteredClaim {
			values = slices.DeleteFunc(values, func(value string) bool { return !accepted[value] })
			s.Filtered = append(s.Filtered, name)
		}
		s.Claims[name] = values
	}
	return s
}
