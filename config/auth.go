package config

import (
	"cmp"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/credentials"
	"github.com/pyserve/pyserve/config/syntax"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// authSettings is the auth section as written. Exactly one method must be set.
type authSettings struct {
	basic   option[*resourcev1.BasicAuth]
	forward option[*resourcev1.ForwardAuth]
	jwt     option[*resourcev1.JwtAuth]
	apiKey  option[*resourcev1.ApiKeyAuth]
	oidc    option[*resourcev1.OidcAuth]
}

type authDecoder struct{ *reader }

var authSection = section[authDecoder, authSettings]{
	Form: "a mapping such as {basic: {users_file: htpasswd}}",
	Keys: []key[authDecoder, authSettings]{
		{Name: "basic", Form: "section", Doc: "HTTP basic authentication",
			Read: func(r authDecoder, v value, s *authSettings) { s.basic.Take(v, r.basicAuth) }},
		{Name: "forward", Form: "section",
			Doc:  "delegates authentication to an external service, such as oauth2-proxy, Authelia or Authentik",
			Read: func(r authDecoder, v value, s *authSettings) { s.forward.Take(v, r.forwardAuth) }},
		{Name: "jwt", Form: "section", Doc: "JWT authentication, with the token in `Authorization: Bearer`",
			Read: func(r authDecoder, v value, s *authSettings) { s.jwt.Take(v, r.jwtAuth) }},
		{Name: "api_key", Form: "section", Doc: "API key authentication",
			Read: func(r authDecoder, v value, s *authSettings) { s.apiKey.Take(v, r.apiKeyAuth) }},
		{Name: "oidc", Since: 4, Form: "section", Doc: "a login for browsers, with OpenID Connect",
			Read: func(r authDecoder, v value, s *authSettings) { s.oidc.Take(v, r.oidcAuth) }},
	},
}

// decode reads a route's authentication method.
func (r authDecoder) decode(v value) (*resourcev1.Auth, bool) {
	var s authSettings
	if !authSection.ReadValid(r, v, &s) {
		return nil, false
	}
	var methods []*resourcev1.Auth
	if s.basic.IsSet() {
		methods = append(methods, &resourcev1.Auth{Method: &resourcev1.Auth_Basic{Basic: s.basic.Value}})
	}
	if s.forward.IsSet() {
		methods = append(methods, &resourcev1.Auth{Method: &resourcev1.Auth_Forward{Forward: s.forward.Value}})
	}
	if s.jwt.IsSet() {
		methods = append(methods, &resourcev1.Auth{Method: &resourcev1.Auth_Jwt{Jwt: s.jwt.Value}})
	}
	if s.apiKey.IsSet() {
		methods = append(methods, &resourcev1.Auth{Method: &resourcev1.Auth_ApiKey{ApiKey: s.apiKey.Value}})
	}
	if s.oidc.IsSet() {
		methods = append(methods, &resourcev1.Auth{Method: &resourcev1.Auth_Oidc{Oidc: s.oidc.Value}})
	}
	if len(methods) != 1 {
		r.Errorf(v, "has %d authentication methods: use one of basic, forward, jwt, api_key and oidc, or auth: off", len(methods))
		return nil, false
	}
	return methods[0], true
}

// basicSettings is the basic section as written.
type basicSettings struct{ usersFile, realm option[string] }

var basicAuthSection = section[authDecoder, basicSettings]{
	Form: "a mapping such as {users_file: htpasswd}",
	Keys: []key[authDecoder, basicSettings]{
		{Name: "users_file", Form: "file name", Doc: "an htpasswd file, as created by `htpasswd -B`; required",
			Read: func(r authDecoder, v value, s *basicSettings) { s.usersFile.Take(v, r.ListFileName) }},
		{Name: "realm", Form: "text", Doc: "the realm that browsers may show in the login prompt",
			Read: func(r authDecoder, v value, s *basicSettings) { s.realm.Take(v, r.realm) }},
	},
}

func (r authDecoder) basicAuth(v value) (*resourcev1.BasicAuth, bool) {
	before := r.ErrorCount()
	var s basicSettings
	if !basicAuthSection.Read(r, v, &s) {
		return nil, false
	}
	if !s.usersFile.IsSet() && r.ErrorCount() == before {
		r.Errorf(v, "missing users_file: set it to an htpasswd file")
	}
	out := &resourcev1.BasicAuth{UsersFile: r.nodeFile(s.usersFile, "users", r.users), Realm: s.realm.Value}
	return out, r.ErrorCount() == before
}

// users validates an htpasswd file.
func (r authDecoder) users(file option[string], data []byte) []byte {
	users, weak, wrong := credentials.ParseUsers(data)
	r.rejectLines(file, wrong)
	for _, warning := range weak {
		r.Warnf(file.At, "%s, %s", quote(file.Value), warning)
	}
	if wrong != nil {
		return nil
	}
	if credentials.HasSHA1(users.Text()) {
		r.Uses(5, "{SHA} or {SSHA} hashes in users_file")
	}
	if users.Len() == 0 {
		r.Errorf(file.At, "%s contains no users: add a user with htpasswd -B", quote(file.Value))
	}
	return users.Text()
}

func (r authDecoder) realm(v value) (string, bool) {
	text, ok := r.Text(v, "a string such as Staff")
	invalid := func(c rune) bool { return c < ' ' || c > '~' || c == '"' || c == '\\' }
	if ok && (len(text) > 128 || strings.ContainsFunc(text, invalid)) {
		r.Errorf(v, "%s is not a valid realm: use at most 128 letters, digits and spaces", quote(text))
		return "", false
	}
	return text, ok
}

// apiKeySettings is the api_key section as written.
type apiKeySettings struct{ header, query, keysFile option[string] }

const defaultKeyHeader = "X-API-Key"

var apiKeySection = section[authDecoder, apiKeySettings]{
	Form: "a mapping such as {header: X-API-Key, keys_file: keys}",
	Keys: []key[authDecoder, apiKeySettings]{
		{Name: "header", Form: "header name, or empty", Default: defaultKeyHeader, Doc: "the header that carries the key",
			Read: func(r authDecoder, v value, s *apiKeySettings) {
				s.header.Take(v, func(v value) (string, bool) { return r.nameOrNone(v, defaultKeyHeader) })
			}},
		{Name: "query", Form: "parameter name",
			Doc: "an alternative query parameter for the key; it is redacted in the access log, " +
				"but browsers and other servers may record URLs",
			Read: func(r authDecoder, v value, s *apiKeySettings) {
				s.query.Take(v, func(v value) (string, bool) { return r.nameOrNone(v, "api_key") })
			}},
		{Name: "keys_file", Form: "file name", Doc: "one `NAME:KEY` line per key; nodes receive only key hashes; required",
			Read: func(r authDecoder, v value, s *apiKeySettings) { s.keysFile.Take(v, r.ListFileName) }},
	},
}

// nameOrNone reads a name that may be empty.
func (r authDecoder) nameOrNone(v value, example string) (string, bool) {
	if v.Node.Value == "" && v.Node.Tag == syntax.StringTag {
		return "", true
	}
	return r.Token(v, "a name such as "+example)
}

func (r authDecoder) apiKeyAuth(v value) (*resourcev1.ApiKeyAuth, bool) {
	before := r.ErrorCount()
	var s apiKeySettings
	if !apiKeySection.Read(r, v, &s) {
		return nil, false
	}
	out := &resourcev1.ApiKeyAuth{
		Header: s.header.Or(defaultKeyHeader), Query: s.query.Value, KeysFile: r.nodeFile(s.keysFile, "API keys", r.apiKeys),
	}
	switch {
	case r.ErrorCount() > before:
	case !s.keysFile.IsSet():
		r.Errorf(v, "missing keys_file: set it to a file with one NAME:KEY line per key")
	case out.Header == "" && out.Query == "":
		r.Errorf(v, "the header and query settings are both empty: set at least one")
	}
	return out, r.ErrorCount() == before
}

// apiKeys validates an API key file and returns its normalized content, in which the keys are replaced by their
// hashes.
func (r authDecoder) apiKeys(file option[string], data []byte) []byte {
	keys, warnings, wrong := credentials.ParseAPIKeys(data)
	r.rejectLines(file, wrong)
	for _, warning := range warnings {
		r.Warnf(file.At, "%s, %s", quote(file.Value), warning)
	}
	if wrong != nil {
		return nil
	}
	if keys.Len() == 0 {
		r.Errorf(file.At, "%s contains no keys: add one NAME:KEY line per key", quote(file.Value))
	}
	return keys.Text()
}

var forwardAuthSection = section[authDecoder, resourcev1.ForwardAuth]{
	Form: `a mapping such as {url: "http://127.0.0.1:4180/"}`,
	Keys: []key[authDecoder, resourcev1.ForwardAuth]{
		{Name: "url", Form: "URL",
			Doc: "the service's verification URL; a non-2xx response is relayed to the client " +
				"with its headers and body; required",
			Read: func(r authDecoder, v value, s *resourcev1.ForwardAuth) { s.Url, _ = r.webURL(v) }},
		{Name: "response_headers", Form: "list of headers", Default: "[]",
			Doc: "headers to copy from the service's response to the backend request, such as the user name; " +
				"client headers with these names are removed",
			Read: func(r authDecoder, v value, s *resourcev1.ForwardAuth) { s.ResponseHeaders = r.identityFields(v) }},
		{Name: "request_headers", Form: "list of headers", Default: "[]",
			Doc: "the client headers to send to the service; if empty, most headers are sent",
			Read: func(r authDecoder, v value, s *resourcev1.ForwardAuth) {
				r.List(r.Words(v), "a list such as [Cookie, Authorization]", func(item value) {
					if name, ok := r.Token(item, "a name such as Cookie"); ok {
						r.checkServiceHeader(item, name)
						s.RequestHeaders = append(s.RequestHeaders, name)
					}
				})
				slices.Sort(s.RequestHeaders)
			}},
		{Name: "headers", Since: 5, Form: "mapping of names to templates", Default: "{}",
			Doc:  "headers to set on the request to the service, such as `{X-Scheme: \"{scheme}\"}`",
			Read: func(r authDecoder, v value, s *resourcev1.ForwardAuth) { s.Headers = r.serviceHeaders(v) }},
		{Name: "login_url", Since: 5, Form: "URL or path template",
			Doc:  "where the service's 401 is redirected, with the original URL in the parameter `rd`",
			Read: func(r authDecoder, v value, s *resourcev1.ForwardAuth) { s.LoginUrl = r.loginURL(v) }},
		{Name: "relay", Since: 5, Form: "true or false", Default: "true",
			Doc: "with false, the client gets only cookies and the status 401, with `WWW-Authenticate`, or 403; " +
				"any other rejection or failure is a 500",
			Read: func(r authDecoder, v value, s *resourcev1.ForwardAuth) {
				if relay, ok := r.Bool(v); ok && !relay {
					s.Relay = &relay
				}
			}},
		{Name: "insecure_skip_verify", Since: 5, Form: "true or false", Default: "false",
			Doc:  "does not verify the service's certificate",
			Read: func(r authDecoder, v value, s *resourcev1.ForwardAuth) { s.InsecureSkipVerify, _ = r.Bool(v) }},
	},
}

var (
	// unsentServiceHeaders never reach an authentication service, because they describe the client's
	// connection or body.
	unsentServiceHeaders = strings.Fields(`connection content-length expect host http2-settings keep-alive proxy-authenticate
		proxy-authentication-info proxy-connection te trailer transfer-encoding upgrade`)
	// proxyServiceHeaders are set by the proxy in every request to an authentication service.
	proxyServiceHeaders = strings.Fields(`x-forwarded-for x-forwarded-host x-forwarded-method x-forwarded-proto x-forwarded-uri
		x-original-method x-original-uri x-original-url x-real-ip x-request-id`)
)

// checkServiceHeader warns if a header listed in forward.request_headers is never sent to the auth service.
func (r authDecoder) checkServiceHeader(v value, name string) {
	folded := foldHeaderName(name)
	switch {
	case folded == "host":
		r.Warnf(v, "%s is never sent to the auth service, which receives X-Forwarded-Host instead: remove it", name)
	case slices.Contains(unsentServiceHeaders, folded):
		r.Warnf(v, "%s is a connection or body header and is never sent to the auth service: remove it", name)
	case slices.Contains(proxyServiceHeaders, folded), folded == "proxy-authorization":
		if strings.Contains(name, "_") {
			r.Warnf(v, "%s is never sent to the auth service: use hyphens in the name", name)
		}
	case folded == "forwarded", strings.HasPrefix(folded, "x-forwarded-"):
		r.trustedHeaders = append(r.trustedHeaders, v.Where())
	}
}

// warnUntrustedHeaders warns if forward.request_headers lists headers that require trusted proxies but none
// are configured.
func (r *reader) warnUntrustedHeaders(trustedProxies int) {
	if trustedProxies > 0 {
		return
	}
	for _, at := range r.trustedHeaders {
		r.Warnf(at, "is sent to the auth service only if it comes from a trusted proxy: set server.trusted_proxies")
	}
}

// foldHeaderName maps header names that CGI and WSGI applications cannot distinguish to the same string.
func foldHeaderName(name string) string { return strings.ReplaceAll(strings.ToLower(name), "_", "-") }

func (r authDecoder) forwardAuth(v value) (*resourcev1.ForwardAuth, bool) {
	before := r.ErrorCount()
	out := &resourcev1.ForwardAuth{}
	if !forwardAuthSection.Read(r, v, out) {
		return nil, false
	}
	if out.Url == "" && r.ErrorCount() == before {
		r.Errorf(v, "missing url: set it to the auth service's verification URL, such as http://127.0.0.1:4180/")
	}
	return out, r.ErrorCount() == before
}

// webURL reads the URL of a server that nodes send requests to.
func (r authDecoder) webURL(v value) (string, bool) {
	text, ok := r.Text(v, "a URL such as http://127.0.0.1:4180/")
	if !ok {
		return "", false
	}
	u, err := url.Parse(text)
	if err != nil || u.Hostname() == "" || u.Scheme != "https" && u.Scheme != "http" || u.Fragment != "" || u.User != nil {
		r.Errorf(v, "%s is not an absolute HTTP URL: expected a URL such as http://127.0.0.1:4180/", quote(text))
		return "", false
	}
	return text, true
}

// identityFields reads the names of identity headers for the backend, and sorts them because order is irrelevant.
func (r authDecoder) identityFields(v value) (names []string) {
	r.List(r.Words(v), "a list such as [X-User]", func(item value) {
		if name, ok := r.identityField(item); ok && !slices.Contains(names, name) {
			r.rejectSameField(item, name, names)
			names = append(names, name)
		}
	})
	slices.Sort(names)
	return names
}

// rejectSameField rejects a header name that CGI and WSGI applications cannot distinguish from a name in others.
// Nodes would send only one of the two headers.
func (r authDecoder) rejectSameField(v value, name string, others []string) {
	i := slices.IndexFunc(others, func(other string) bool { return foldHeaderName(other) == foldHeaderName(name) })
	if i >= 0 {
		r.Refusef(v, "%s and %s map to the same CGI and WSGI variable: keep only one", others[i], name)
	}
}

func (r authDecoder) identityField(v value) (string, bool) {
	name, ok := r.Token(v, "a name such as X-User")
	if !ok {
		return "", false
	}
	lower := foldHeaderName(name)
	why := fixedFields[lower]
	if why == "" {
		why = requestFields[lower]
	}
	if why == "" && slices.Contains(replacedFields, lower) {
		why = "is set by the proxy"
	}
	if why != "" {
		r.Errorf(v, "%s %s: use a different name", name, why)
		return "", false
	}
	return name, true
}

// jwtSettings is the jwt section as written.
type jwtSettings struct {
	audience, jwksURL, jwksFile, discoveryURL, caFile option[string]

	issuers []string
	claims  []*resourcev1.ClaimMatch
	headers []*resourcev1.ClaimHeader
}

const discoveryPath = "/.well-known/openid-configuration"

var jwtSection = section[authDecoder, jwtSettings]{
	Form: "a mapping such as {issuer: https://id.example.com/, audience: shop, jwks_url: https://id.example.com/keys}",
	Keys: []key[authDecoder, jwtSettings]{
		{Name: "issuer", Form: "text or list of texts",
			Doc:  "the accepted `iss` values; with `discovery_url`, the default is the discovered issuer",
			Read: func(r authDecoder, v value, s *jwtSettings) { s.issuers = r.issuers(v) }},
		{Name: "audience", Form: "text",
			Doc:  "the required `aud`; if unset, tokens for the issuer's other applications are accepted too",
			Read: func(r authDecoder, v value, s *jwtSettings) { s.audience.Take(v, r.claimText) }},
		{Name: "discovery_url", Form: "URL",
			Doc:  "the provider's `" + discoveryPath + "` URL, which supplies the key set URL and the issuer",
			Read: func(r authDecoder, v value, s *jwtSettings) { s.discoveryURL.Take(v, r.webURL) }},
		{Name: "jwks_url", Form: "URL", Doc: "the JWKS URL; an alternative to `discovery_url`",
			Read: func(r authDecoder, v value, s *jwtSettings) { s.jwksURL.Take(v, r.webURL) }},
		{Name: "jwks_file", Form: "file name",
			Doc:  "a local JWKS file; an alternative to `discovery_url` and `jwks_url`",
			Read: func(r authDecoder, v value, s *jwtSettings) { s.jwksFile.Take(v, r.ListFileName) }},
		{Name: "ca_file", Since: 5, Form: "file name",
			Doc:  "the PEM CA bundle that verifies a private provider, instead of the system's CAs",
			Read: func(r authDecoder, v value, s *jwtSettings) { s.caFile.Take(v, r.FileName) }},
		{Name: "claims", Form: "mapping of claims to a value or a list of values", Default: "{}",
			Doc: "required claims: each must equal or contain one of the values; " +
				"dots select nested claims, as in `realm_access.roles`",
			Read: func(r authDecoder, v value, s *jwtSettings) { s.claims = r.claims(v) }},
		{Name: "claim_headers", Form: "mapping of headers to claims", Default: "{}",
			Doc:  "claims to send to the backend as headers; client headers with these names are removed",
			Read: func(r authDecoder, v value, s *jwtSettings) { s.headers = r.claimHeaders(v) }},
	},
}

func (r authDecoder) jwtAuth(v value) (*resourcev1.JwtAuth, bool) {
	before := r.ErrorCount()
	var s jwtSettings
	if !jwtSection.Read(r, v, &s) {
		return nil, false
	}
	out := &resourcev1.JwtAuth{
		Audience: s.audience.Value, Claims: s.claims, ClaimHeaders: s.headers, DiscoveryUrl: s.discoveryURL.Value,
		JwksUrl: s.jwksURL.Value, JwksFile: r.nodeFile(s.jwksFile, "token keys", r.tokenKeys),
		CaPem: r.providerCA(s.caFile, cmp.Or(s.discoveryURL.Value, s.jwksURL.Value)),
	}
	if len(s.issuers) == 1 {
		out.Issuer = s.issuers[0] // older nodes support only this field
	} else {
		out.Issuers = s.issuers
	}
	if r.ErrorCount() > before {
		return out, false
	}
	sources := 0
	for _, source := range []option[string]{s.discoveryURL, s.jwksURL, s.jwksFile} {
		if source.IsSet() {
			sources++
		}
	}
	if sources != 1 {
		r.Errorf(v, "requires exactly one key source: set discovery_url, jwks_url or jwks_file")
		return out, false
	}
	if strings.HasSuffix(out.JwksUrl, discoveryPath) {
		r.Warnf(s.jwksURL.At, "is a discovery URL, not a key set: use discovery_url instead of jwks_url")
	}
	r.checkDiscoveryURL(s.discoveryURL)
	r.warnPlainProvider(s.jwksURL)
	if out.Audience == "" && !slices.ContainsFunc(s.claims, identifiesClient) {
		r.Warnf(v, "accepts tokens issued for any application: set audience, or require client_id in claims")
	}
	return out, true
}

func (r authDecoder) checkDiscoveryURL(u option[string]) {
	if u.IsSet() && !strings.Contains(u.Value, "/.well-known/") {
		r.Warnf(u.At, "does not look like a discovery URL: expected the issuer's URL followed by %s", discoveryPath)
	}
	r.warnPlainProvider(u)
}

// warnPlainProvider warns if signing keys would cross a network without TLS.
func (r authDecoder) warnPlainProvider(address option[string]) {
	u, err := url.Parse(address.Value)
	if err != nil || u.Scheme != "http" {
		return
	}
	host := strings.ToLower(u.Hostname())
	if ip, _ := netip.ParseAddr(host); ip.IsLoopback() || strings.HasSuffix("."+host, ".localhost") {
		return
	}
	r.Warnf(address.At, "is plain HTTP, so anyone on the network path can replace the signing keys: "+
		"use https, with ca_file for a private CA")
}

// providerCA reads the ca_file for a provider's URL, which may be empty.
func (r authDecoder) providerCA(file option[string], address string) []byte {
	if !file.IsSet() {
		return nil
	}
	if !strings.HasPrefix(strings.ToLower(address), "https:") {
		r.Warnf(file.At, "has no effect without an https URL")
	}
	return r.caBundle(file)
}

// identifiesClient reports whether c restricts tokens to an application, as aud does. Cognito access tokens have
// client_id and no aud; OpenID Connect, Okta and Entra ID use the other names.
func identifiesClient(c *resourcev1.ClaimMatch) bool {
	return slices.Contains([]string{"aud", "client_id", "azp", "cid", "appid"}, c.GetName())
}

// issuers reads an issuer or a list of issuers, and returns them sorted and deduplicated.
func (r authDecoder) issuers(v value) []string {
	issuers := r.claimValues(v)
	if v.Node.Kind == yaml.SequenceNode {
		r.Uses(3, "`issuer` as a list")
	}
	if v.Node.Kind == yaml.SequenceNode && slices.Contains(issuers, "") {
		r.Errorf(v, "empty issuer: remove it")
	}
	return slices.Compact(issuers)
}

// tokenKeys validates and normalizes a JSON Web Key Set.
func (r authDecoder) tokenKeys(file option[string], data []byte) []byte {
	_, text, err := credentials.ParseTokenKeys(data, false)
	if err != nil {
		r.Errorf(file.At, "%s %s", quote(file.Value), err)
	}
	return text
}

func (r authDecoder) claimText(v value) (string, bool) {
	if r.RecordsShape(v, func() shape { return shape{"type": []string{"string", "number", "boolean"}} }) {
		return "", false
	}
	if v.Node.Kind == yaml.ScalarNode && v.Node.Tag == syntax.BoolTag {
		return strings.ToLower(v.Node.Value), true
	}
	return r.Text(v, "the required claim value")
}

// claimValues reads a value or a non-empty list of values, and returns them sorted.
func (r authDecoder) claimValues(v value) (values []string) {
	add := func(item value) {
		if text, ok := r.claimText(item); ok {
			values = append(values, text)
		}
	}
	if v.Node.Kind != yaml.SequenceNode {
		add(v)
	} else if r.List(v, "", add); len(v.Node.Content) == 0 {
		r.Errorf(v, "empty list rejects every token: add a value, or remove the key")
	}
	slices.Sort(values)
	return values
}

// claims reads the required JWT claims. It sorts them by name, since their order in the config is irrelevant.
func (r authDecoder) claims(v value) (out []*resourcev1.ClaimMatch) {
	r.EachPair(v, "a mapping such as {role: admin}", func(name string, child value) {
		values := r.claimValues(child)
		if i := slices.IndexFunc(values, func(v string) bool { return strings.Contains(v, "*") }); i >= 0 {
			r.Warnf(child, "the * in %s is compared literally, not as a wildcard: "+
				"list the values, or use oidc.email_domains for a domain", quote(values[i]))
		}
		out = append(out, &resourcev1.ClaimMatch{Name: name, Values: values})
	})
	slices.SortFunc(out, func(a, b *resourcev1.ClaimMatch) int { return cmp.Compare(a.Name, b.Name) })
	return out
}

// claimHeaders reads the mapping of headers to claims.
func (r authDecoder) claimHeaders(v value) (out []*resourcev1.ClaimHeader) {
	var headers []string
	r.EachPair(v, "a mapping such as {X-User: sub}", func(name string, child value) {
		claim, ok := r.Text(child, "the name of a claim, such as sub")
		if !ok {
			return
		}
		at := child
		at.Node = &yaml.Node{Kind: yaml.ScalarNode, Tag: syntax.StringTag, Value: name, Line: child.Node.Line,
			Column: child.Node.Column}
		if header, ok := r.identityField(at); ok {
			r.rejectSameField(at, header, headers)
			headers = append(headers, header)
			out = append(out, &resourcev1.ClaimHeader{Header: header, Claim: claim})
		}
	})
	slices.SortFunc(out, func(a, b *resourcev1.ClaimHeader) int { return cmp.Compare(a.Header, b.Header) })
	return out
}
