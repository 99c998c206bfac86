package opens

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/credentials"
	"github.com/pyserve/pyserve/config/ipset"
	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

const (
	modeRequest = resourcev1.ClientAuthMode_CLIENT_AUTH_MODE_REQUEST
	modeRequire = resourcev1.ClientAuthMode_CLIENT_AUTH_MODE_REQUIRE
)

const trustChanged = "trusted_proxies changed"

// guards compares the access rules of two configs. Its methods return the reason why the second rule
// may admit a request that the first one rejects, or "".
type guards struct {
	before, after *model.Resources
	// trustsMore is set if a proxy has become trusted. distrusted holds the networks that no longer
	// are, or nil.
	trustsMore bool
	distrusted *ipset.Set

	// Many routes share the same large files.
	addresses map[string]*ipset.Set
	reasons   map[any]string
}

func newGuards(before, after *model.Resources) *guards {
	g := &guards{before: before, after: after, addresses: map[string]*ipset.Set{}, reasons: map[any]string{}}
	outside := func(networks, others []string) []string {
		set, _ := ipset.Of(others) // the parser has validated all networks
		return slices.DeleteFunc(slices.Clone(networks), func(network string) bool {
			one, _ := ipset.Of([]string{network})
			return set != nil && set.Covers(one)
		})
	}
	old, next := before.Listener.GetTrustedProxies(), after.Listener.GetTrustedProxies()
	otherHeader := before.Listener.GetClientIpHeader() != after.Listener.GetClientIpHeader()
	g.trustsMore = len(outside(next, old)) > 0 || otherHeader && len(next) > 0
	g.distrusted, _ = ipset.Of(outside(old, next))
	return g
}

// once returns the result of the first call with a key.
func (g *guards) once(key any, compare func() string) string {
	reason, known := g.reasons[key]
	if !known {
		reason = compare()
		g.reasons[key] = reason
	}
	return reason
}

// sameTrust reports whether a cell's requests have the same client address under both configs.
func (g *guards) sameTrust(at cell) bool { return !g.trustOpens(at, nil) }

// trustOpens reports whether a request may newly count as coming from an admitted address: because
// a proxy can now claim it, or because it is that of a proxy that is no longer trusted.
func (g *guards) trustOpens(at cell, admitted *ipset.Set) bool {
	return g.trustsMore || at.before.GetProxyProtocol() != at.after.GetProxyProtocol() ||
		g.distrusted != nil && g.distrusted.Overlaps(admitted)
}

// set returns the union of networks and a file of either config, or nil if there are neither.
func (g *guards) set(networks []string, file string) *ipset.Set {
	key := strings.Join(networks, "\n") + "\n"
	if len(networks) == 0 && file == "" {
		return nil
	}
	if g.addresses[key+file] == nil {
		g.addresses[key+file], _ = ipset.Parse(append([]byte(key), g.file(file)...))
	}
	return g.addresses[key+file]
}

// file returns a file of either config. Files are named by their content.
func (g *guards) file(name string) []byte {
	if text, ok := g.before.Files[name]; ok {
		return text
	}
	return g.after.Files[name]
}

// admitted returns a set that contains every client that a route serves, or nil for all.
func (g *guards) admitted(r *route) *ipset.Set {
	if allow := g.set(r.GetIp().GetAllow(), r.GetIp().GetAllowFile()); r.clients.Covers(allow) {
		return allow
	}
	return r.clients
}

// weakened compares the rules of two routes.
func (g *guards) weakened(at cell, a, b *route) string {
	if denies(a.Route) {
		return fmt.Sprintf("fixed %d response removed", a.GetRespond().GetStatus())
	}
	for i := range model.AccessOptions {
		o, reason := &model.AccessOptions[i], ""
		switch {
		case !o.IsSet(a.Route):
		case o.Name == "ip":
			reason = g.weakenedIP(at, a.GetIp(), b)
		case !o.IsSet(b.Route):
			reason = o.Name + " removed"
		case a.ProtoReflect().Get(o.Field).Equal(b.ProtoReflect().Get(o.Field)):
		case o.Name == "auth":
			reason = g.weakenedAuth(a.GetAuth(), b.GetAuth())
		default:
			reason = o.Name + " changed"
		}
		if reason != "" {
			return reason
		}
	}
	return ""
}

func (g *guards) weakenedIP(at cell, a *resourcev1.AddressFilter, b *route) string {
	allowed, denied := g.set(a.GetAllow(), a.GetAllowFile()), g.set(a.GetDeny(), a.GetDenyFile())
	admitted, stillDenied := g.admitted(b), g.set(b.GetIp().GetDeny(), b.GetIp().GetDenyFile())
	reason := g.once([4]*ipset.Set{allowed, denied, admitted, stillDenied}, func() string {
		switch {
		case !allowed.Covers(admitted):
			return "ip allows more addresses"
		case denied == nil || denied.Len() == 0 || !denied.Overlaps(admitted):
		case stillDenied == nil || !stillDenied.Covers(denied):
			return "ip denies fewer addresses"
		}
		return ""
	})

	switch {
	case reason != "" && b.GetIp() == nil:
		return "ip removed"
	case reason == "" && g.trustOpens(at, admitted):
		return trustChanged
	}
	return reason
}

func (g *guards) weakenedAuth(a, b *resourcev1.Auth) string {
	switch {
	case a.GetBasic() != nil && b.GetBasic() != nil:
		return g.newLines(a.GetBasic().GetUsersFile(), b.GetBasic().GetUsersFile(),
			"auth has a new user or password")
	case a.GetApiKey() != nil && b.GetApiKey() != nil:
		x, y := a.GetApiKey(), b.GetApiKey()
		if y.GetHeader() != "" && !strings.EqualFold(x.GetHeader(), y.GetHeader()) ||
			y.GetQuery() != "" && x.GetQuery() != y.GetQuery() {
			return "auth accepts keys in another header or parameter"
		}
		return g.newLines(x.GetKeysFile(), y.GetKeysFile(), "auth has a new API key")
	case a.GetForward() != nil && b.GetForward() != nil:
		x, y := a.GetForward(), b.GetForward()
		if x.GetUrl() != y.GetUrl() || !slices.Equal(x.GetRequestHeaders(), y.GetRequestHeaders()) ||
			!slices.EqualFunc(x.GetHeaders(), y.GetHeaders(), sameField) {
			return "auth sends a different request to the auth service"
		}
		if y.GetInsecureSkipVerify() && !x.GetInsecureSkipVerify() {
			return "auth no longer verifies the auth service's certificate"
		}
		return ""
	case a.GetJwt() != nil && b.GetJwt() != nil:
		return weakenedJWT(a.GetJwt(), b.GetJwt())
	case a.GetOidc() != nil && b.GetOidc() != nil:
		return weakenedOIDC(a.GetOidc(), b.GetOidc())
	}
	return "auth has another method"
}

func sameField(a, b *resourcev1.Field) bool {
	return a.GetName() == b.GetName() && a.GetValue() == b.GetValue()
}

// newLines returns reason if the second file has a line that the first one lacks.
func (g *guards) newLines(before, after, reason string) string {
	return g.once([2]string{before, after}, func() string {
		if subset(strings.Split(string(g.file(after)), "\n"), strings.Split(string(g.file(before)), "\n")) {
			return ""
		}
		return reason
	})
}

func weakenedJWT(a, b *resourcev1.JwtAuth) string {
	issuers := func(m *resourcev1.JwtAuth) []string {
		switch {
		case m.GetIssuer() != "":
			return []string{m.GetIssuer()}
		case len(m.GetIssuers()) == 0 && m.GetDiscoveryUrl() != "":
			return []string{m.GetDiscoveryUrl()} // stands for the discovered issuer
		}
		return m.GetIssuers()
	}
	switch {
	case a.GetJwksUrl() != b.GetJwksUrl() || a.GetJwksFile() != b.GetJwksFile() ||
		a.GetDiscoveryUrl() != b.GetDiscoveryUrl(),
		!bytes.Equal(a.GetCaPem(), b.GetCaPem()):
		return "auth trusts other signing keys"
	case widensList(issuers(a), issuers(b)):
		return "auth accepts another issuer"
	case a.GetAudience() != "" && a.GetAudience() != b.GetAudience():
		return "auth accepts another audience"
	}
	return weakenedClaims(a.GetClaims(), b.GetClaims())
}

func weakenedOIDC(a, b *resourcev1.OidcAuth) string {
	lifetime := func(m *resourcev1.OidcAuth) int64 {
		return int64(cmp.Or(m.GetSession().AsDuration(), model.DefaultSession))
	}
	// Only email_domains also rejects a missing email_verified.
	needsVerified := func(m *resourcev1.OidcAuth, lenient bool) bool {
		verified := []*resourcev1.ClaimMatch{{Name: "email_verified", Values: []string{"true"}}}
		return weakenedClaims(verified, m.GetClaims()) == "" ||
			model.ChecksVerifiedEmail(m) && (lenient || len(m.GetEmailDomains()) > 0)
	}
	switch {
	case a.GetDiscoveryUrl() != b.GetDiscoveryUrl() || a.GetClientId() != b.GetClientId(),
		!bytes.Equal(a.GetCaPem(), b.GetCaPem()):
		return "auth uses another provider or client"
	case widensList(a.GetEmailDomains(), b.GetEmailDomains()):
		return "auth accepts more email domains"
	case needsVerified(a, true) && !needsVerified(b, true), needsVerified(a, false) && !needsVerified(b, false):
		return "auth accepts unverified email addresses"
	case lifetime(b) > lifetime(a):
		return "auth accepts older sessions"
	}
	return weakenedClaims(a.GetClaims(), b.GetClaims())
}

func weakenedClaims(before, after []*resourcev1.ClaimMatch) string {
	for _, a := range before {
		i := slices.IndexFunc(after, func(b *resourcev1.ClaimMatch) bool { return b.GetName() == a.GetName() })
		if i < 0 || !subset(after[i].GetValues(), a.GetValues()) {
			return "auth accepts more values of the claim " + a.GetName()
		}
	}
	return ""
}

// weakenedTLS compares the client certificates that a needed for a host with those that b needs in a cell.
func (g *guards) weakenedTLS(at cell, host string, a, b *route) string {
	before, after := at.before.certificateRule(host, a), at.after.certificateRule(at.host, b)
	from, to := before.GetSettings(), after.GetSettings()
	verifies := func(m *resourcev1.ClientAuth) bool {
		return m.GetMode() == modeRequire || m.GetMode() == modeRequest
	}
	for _, m := range b.GetHeaders() {
		if at.before.strips(m.GetName()) && !at.after.strips(m.GetName()) {
			return "clients can set the header " + m.GetName()
		}
		supplied := func(s *resourcev1.ClientAuth) bool {
			return verifies(s) && slices.ContainsFunc(model.CertificateHeaders(s), func(header string) bool {
				return strings.EqualFold(header, m.GetName())
			})
		}
		if at.before.strips(m.GetName()) && supplied(to) && !supplied(from) {
			return "client certificates can now match the condition on " + m.GetName()
		}
	}

	switch {
	case !verifies(from):
		return ""
	case from.GetMode() == modeRequire && to.GetMode() != modeRequire:
		return "client certificate no longer required"
	case !verifies(to):
		return "client certificate no longer verified"
	case from.VerifyDepth != nil && (to.VerifyDepth == nil || to.GetVerifyDepth() > from.GetVerifyDepth()):
		return "client_auth accepts longer chains"
	}
	for _, header := range model.CertificateHeaders(from) {
		if !at.after.strips(header) {
			return "clients can set the header " + header
		}
	}
	return g.once([2]*resourcev1.ClientAuthRule{before, after}, func() string {
		return weakenedTrust(before, after)
	})
}

func weakenedTrust(before, after *resourcev1.ClientAuthRule) string {
	cas := func(r *resourcev1.ClientAuthRule) (all []string) {
		for _, block := range credentials.ParsePEM(r.GetSettings().GetCaPem()) {
			all = append(all, string(block.DER))
		}
		return all
	}
	if !subset(cas(after), cas(before)) {
		return "client_auth trusts another CA"
	}
	if bytes.Equal(before.GetCrlPem(), after.GetCrlPem()) {
		return ""
	}

	revoked, _ := credentials.ParseRevocations(before.GetCrlPem()) // the parser has validated both
	still, _ := credentials.ParseRevocations(after.GetCrlPem())
	for serial, issuers := range revoked {
		if !subset(issuers, still[serial]) {
			return "crl_file is older, or lacks a revoked certificate"
		}
	}
	return ""
}
