package model

import (
	"slices"
	"time"

	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// DefaultSession is the default of auth.oidc.session.
const DefaultSession = 12 * time.Hour

// DefaultScopes returns the default of auth.oidc.scopes, sorted.
func DefaultScopes() []string { return []string{"email", "openid", "profile"} }

// SessionKeyEntry names the entry that holds the session key, in the control plane's store and on nodes. The session
// key encrypts the cookies of auth.oidc, and has SessionKeyBytes bytes.
const (
	SessionKeyEntry = "session/key"
	SessionKeyBytes = 32
)

// InheritedSuffix ends the name of the client secret in a team's route that inherits the cluster's
// login. A field would make older nodes refuse configs that they have always served.
const InheritedSuffix = ".inherited"

const (
	// RecentLogins is the number of a route's latest logins that decide whether its login is failing.
	RecentLogins = 5
	// MaxReportedLogins limits the logins in a node's status.
	MaxReportedLogins = 50 * RecentLogins
)

// MatchesClaim reports whether a login has a condition on a claim.
func MatchesClaim(m *resourcev1.OidcAuth, claim string) bool {
	return slices.ContainsFunc(m.GetClaims(), func(c *resourcev1.ClaimMatch) bool {
		return c.GetName() == claim
	})
}

// ChecksVerifiedEmail reports whether a login rejects unverified addresses by itself: it uses the
// email claim, and has no condition on email_verified.
func ChecksVerifiedEmail(m *resourcev1.OidcAuth) bool {
	forwards := slices.ContainsFunc(m.GetClaimHeaders(), func(h *resourcev1.ClaimHeader) bool {
		return h.GetClaim() == "email"
	})
	uses := forwards || MatchesClaim(m, "email") || len(m.GetEmailDomains()) > 0
	return uses && !MatchesClaim(m, "email_verified")
}
