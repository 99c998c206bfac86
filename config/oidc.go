package config

import (
	"bytes"
	"net/url"
	"slices"
	"strings"
	"time"
	"unicode"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// oidcSettings is the oidc section as written.
type oidcSettings struct {
	discoveryURL, clientID, secretFile, caFile, logoutURL option[string]

	scopes  []string
	domains []string
	claims  []*resourcev1.ClaimMatch
	headers []*resourcev1.ClaimHeader
	session time.Duration
}

// maxSession is the longest cookie lifetime that browsers accept.
const maxSession = 400 * 24 * time.Hour

var oidcSection = section[authDecoder, oidcSettings]{
	Form: "a mapping with discovery_url, client_id and client_secret_file",
	Keys: []key[authDecoder, oidcSettings]{
		{Name: "discovery_url", Form: "URL", Doc: "the provider's `" + discoveryPath + "` URL; required",
			Read: func(r authDecoder, v value, s *oidcSettings) { s.discoveryURL.Take(v, r.webURL) }},
		{Name: "client_id", Form: "text", Doc: "the client ID that the provider has assigned; required",
			Read: func(r authDecoder, v value, s *oidcSettings) {
				s.clientID.Take(v, func(v value) (string, bool) { return r.Text(v, "a client ID such as wiki") })
			}},
		{Name: "client_secret_file", Form: "file name", Doc: "a file that contains the client secret; required",
			Read: func(r authDecoder, v value, s *oidcSettings) { s.secretFile.Take(v, r.AsFilePath("the client secret")) }},
		{Name: "ca_file", Since: 5, Form: "file name",
			Doc:  "the PEM CA bundle that verifies a private provider, instead of the system's CAs",
			Read: func(r authDecoder, v value, s *oidcSettings) { s.caFile.Take(v, r.FileName) }},
		{Name: "scopes", Form: "list of scopes", Default: "[openid, email, profile]",
			Doc:  "the scopes to request; `openid` is always included",
			Read: func(r authDecoder, v value, s *oidcSettings) { s.scopes = r.scopes(v) }},
		{Name: "claims", Form: "mapping of claims to a value or a list of values", Default: "{}",
			Doc:  "required claims, as in `auth.jwt`; without these and `email_domains`, every account is admitted",
			Read: func(r authDecoder, v value, s *oidcSettings) { s.claims = r.claims(v) }},
		{Name: "email_domains", Since: 5, Form: "list of domains", Default: "[]",
			Doc:  "admits only verified email addresses of exactly these domains",
			Read: func(r authDecoder, v value, s *oidcSettings) { s.domains = r.emailDomains(v) }},
		{Name: "claim_headers", Form: "mapping of headers to claims", Default: "{}",
			Doc:  "claims to send to the backend as headers; client headers with these names are removed",
			Read: func(r authDecoder, v value, s *oidcSettings) { s.headers = r.claimHeaders(v) }},
		{Name: "session", Form: "duration, 1s to 9600h", Default: "12h", Doc: "the session lifetime, counted from the login",
			Read: func(r authDecoder, v value, s *oidcSettings) { s.session, _ = r.Duration(v, time.Second, maxSession) }},
		{Name: "logout_url", Since: 5, Form: "URL",
			Doc:  "where a logout continues, exactly as written, instead of the provider's `end_session_endpoint`",
			Read: func(r authDecoder, v value, s *oidcSettings) { s.logoutURL.Take(v, r.browserURL) }},
	},
}

func (r authDecoder) oidcAuth(v value) (*resourcev1.OidcAuth, bool) {
	before := r.ErrorCount()
	var s oidcSettings
	if !oidcSection.Read(r, v, &s) {
		return nil, false
	}
	out := &resourcev1.OidcAuth{
		DiscoveryUrl: s.discoveryURL.Value, ClientId: s.clientID.Value, Scopes: s.scopes, Claims: s.claims, ClaimHeaders: s.headers,
		ClientSecretFile: r.nodeFile(s.secretFile, "client secret", r.clientSecret),
		CaPem:            r.providerCA(s.caFile, s.discoveryURL.Value),
		LogoutUrl:        s.logoutURL.Value, EmailDomains: s.domains,
	}
	if s.session != 0 && s.session != model.DefaultSession {
		out.Session = durationpb.New(s.session)
	}
	switch {
	case r.ErrorCount() > before:
	case !s.discoveryURL.IsSet():
		r.Errorf(v, "missing discovery_url: set it to the issuer's URL followed by %s", discoveryPath)
	case out.ClientId == "":
		r.Errorf(v, "missing client_id: register a web application with the provider, and set it to the client ID")
	case !s.secretFile.IsSet():
		r.Errorf(v, "missing client_secret_file: set it to a file that contains the client secret")
	default:
		r.checkDiscoveryURL(s.discoveryURL)
		r.warnOpenLogin(v, out)
	}
	return out, r.ErrorCount() == before
}

// warnOpenLogin warns if the claims do not keep strangers out.
func (r authDecoder) warnOpenLogin(v value, m *resourcev1.OidcAuth) {
	restricts := func(c *resourcev1.ClaimMatch) bool { return c.GetName() != "email_verified" }
	multiTenant := strings.Contains(m.DiscoveryUrl, "/common/v2.0/") || strings.Contains(m.DiscoveryUrl, "/organizations/v2.0/")
	switch {
	case !slices.ContainsFunc(m.Claims, restricts) && len(m.EmailDomains) == 0:
		r.Warnf(v, "admits every account at the provider, which for Google means anyone: "+
			"set claims, such as {groups: [staff]}, or email_domains")
	case multiTenant && !model.MatchesClaim(m, "tid"):
		r.Warnf(v, "trusts the claims of every Microsoft Entra ID tenant: require tid in claims, or use your tenant's URL")
	}
}

// emailDomains reads a non-empty list of domains, and returns them in lower case and sorted.
func (r authDecoder) emailDomains(v value) (domains []string) {
	before := r.ErrorCount()
	r.List(r.Words(v), "a list such as [example.com]", func(item value) {
		text, ok := r.Text(item, "a domain such as example.com")
		invalid := func(c rune) bool {
			return c != '.' && c != '-' && !unicode.IsLetter(c) && !unicode.IsDigit(c)
		}
		if ok && (strings.ContainsFunc(text, invalid) || slices.Contains(strings.Split(text, "."), "")) {
			r.Errorf(item, "%s is not a domain: list each one without @ or wildcards, such as example.com", quote(text))
		}
		domains = append(domains, strings.ToLower(text))
	})
	if len(domains) == 0 && r.ErrorCount() == before {
		r.Errorf(v, "an empty list would admit every address: add a domain, or remove the key")
	}

	slices.Sort(domains)
	return slices.Compact(domains)
}

// browserURL reads a URL to which browsers are redirected.
func (r authDecoder) browserURL(v value) (string, bool) {
	text, ok := r.Text(v, "a URL such as https://id.example.com/logout")
	if !ok {
		return "", false
	}
	u, err := url.Parse(text)
	unescaped := strings.ContainsFunc(text, func(c rune) bool { return c <= ' ' || c > '~' })
	if err != nil || u.Hostname() == "" || u.Scheme != "https" && u.Scheme != "http" || unescaped {
		r.Errorf(v, "%s is not an absolute, percent-encoded URL such as https://id.example.com/logout",
			quote(text))
		return "", false
	}
	return text, true
}

// scopes reads a list of scopes (RFC 6749 section 3.3). It returns them sorted, or nil for the default.
func (r authDecoder) scopes(v value) []string {
	scopes := []string{"openid"}
	r.List(r.Words(v), "a list such as [openid, email]", func(item value) {
		text, ok := r.Text(item, "a scope such as email")
		if ok && (text == "" || strings.ContainsFunc(text, func(c rune) bool { return c < ' ' || c > '~' || c == '"' || c == '\\' })) {
			r.Errorf(item, "%s is not a valid scope", quote(text))
		}
		scopes = append(scopes, strings.Fields(text)...)
	})
	slices.Sort(scopes)
	if scopes = slices.Compact(scopes); slices.Equal(scopes, model.DefaultScopes()) {
		return nil
	}
	return scopes
}

// clientSecret returns a file's only line.
func (r authDecoder) clientSecret(file option[string], data []byte) []byte {
	secret := bytes.TrimSpace(bytes.TrimPrefix(data, []byte("\uFEFF")))
	if len(secret) == 0 || bytes.ContainsFunc(secret, func(c rune) bool { return c < ' ' }) {
		r.Errorf(file.At, "%s must contain one line with the client secret", quote(file.Value))
	}
	r.warnQuoted(file.At, quote(file.Value), string(secret))
	return secret
}
