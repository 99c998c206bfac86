package config

import (
	"cmp"
	"slices"
	"strings"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/credentials"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// jwtSettings is the jwt section as written.
type jwtSettings struct {
	audience, jwksURL, jwksFile, discoveryURL option[string]

	issuers []string
	claims  []*resourcev1.ClaimMatch
	headers []*resourcev1.ClaimHeader
}

const discoveryPath = "/.well-known/openid-configuration"

var jwtSection = section[jwtSettings]{
	form: "a mapping such as {issuer: https://id.example.com/, audience: shop, jwks_url: https://id.example.com/keys}",
	keys: []key[jwtSettings]{
		{name: "issuer", form: "text or list of texts",
			about: "the accepted `iss` values; with `discovery_url`, the default is the discovered issuer",
			read:  func(r *reader, v value, s *jwtSettings) { s.issuers = r.issuers(v) }},
		{name: "audience", form: "text",
			about: "the required `aud`; if unset, tokens for the issuer's other applications are accepted too",
			read:  func(r *reader, v value, s *jwtSettings) { take(&s.audience, v, r.claimText) }},
		{name: "discovery_url", form: "URL",
			about: "the provider's `" + discoveryPath + "` URL, which supplies the key set URL and the issuer",
			read:  func(r *reader, v value, s *jwtSettings) { take(&s.discoveryURL, v, r.webURL) }},
		{name: "jwks_url", form: "URL", about: "instead of `discovery_url`: the URL of the key set",
			read: func(r *reader, v value, s *jwtSettings) { take(&s.jwksURL, v, r.webURL) }},
		{name: "jwks_file", form: "file name", about: "instead of a URL: a JSON file with the key set",
			read: func(r *reader, v value, s *jwtSettings) { take(&s.jwksFile, v, r.listFileName) }},
		{name: "claims", form: "mapping of claims to a value or a list of values", initial: "{}",
			about: "required claims: each must equal or contain one of the values; " +
				"dots select nested claims, as in `realm_access.roles`",
			read: func(r *reader, v value, s *jwtSettings) { s.claims = r.claims(v) }},
		{name: "claim_headers", form: "mapping of headers to claims", initial: "{}",
			about: "claims to send to the backend as headers; client headers with these names are removed",
			read:  func(r *reader, v value, s *jwtSettings) { s.headers = r.claimHeaders(v) }},
	},
}

func (r *reader) jwtAuth(v value) (*resourcev1.JwtAuth, bool) {
	before := r.errorCount()
	var s jwtSettings
	if !jwtSection.read(r, v, &s) {
		return nil, false
	}
	out := &resourcev1.JwtAuth{
		Audience: s.audience.value, Claims: s.claims, ClaimHeaders: s.headers, DiscoveryUrl: s.discoveryURL.value,
		JwksUrl: s.jwksURL.value, JwksFile: r.nodeFile(s.jwksFile, "token keys", r.tokenKeys),
	}
	if len(s.issuers) == 1 {
		out.Issuer = s.issuers[0] // older nodes know only this field
	} else {
		out.Issuers = s.issuers
	}
	if r.errorCount() > before {
		return out, false
	}
	sources := 0
	for _, source := range []option[string]{s.discoveryURL, s.jwksURL, s.jwksFile} {
		if source.isSet() {
			sources++
		}
	}
	if sources != 1 {
		r.errorf(v, "needs exactly one key source: write discovery_url, jwks_url or jwks_file")
		return out, false
	}
	if strings.HasSuffix(out.JwksUrl, discoveryPath) {
		r.warnf(s.jwksURL.at, "is a discovery URL, not a key set: write discovery_url instead of jwks_url")
	}
	if s.discoveryURL.isSet() && !strings.Contains(out.DiscoveryUrl, "/.well-known/") {
		r.warnf(s.discoveryURL.at, "does not look like a discovery URL: write the issuer's URL followed by %s", discoveryPath)
	}
	if out.Audience == "" && !slices.ContainsFunc(s.claims, identifiesClient) {
		r.warnf(v, "accepts tokens for every application of the issuer: write audience, or require client_id in claims")
	}
	return out, true
}

// identifiesClient reports whether c restricts tokens to an application, as aud does. Cognito access tokens have
// client_id and no aud; OpenID Connect, Okta and Entra ID use the other names.
func identifiesClient(c *resourcev1.ClaimMatch) bool {
	return slices.Contains([]string{"aud", "client_id", "azp", "cid", "appid"}, c.GetName())
}

// issuers reads an issuer or a list of issuers, and returns them sorted and deduplicated.
func (r *reader) issuers(v value) []string {
	issuers := r.claimValues(v)
	if v.node.Kind == yaml.SequenceNode && slices.Contains(issuers, "") {
		r.errorf(v, "the list contains an empty issuer: delete it")
	}
	return slices.Compact(issuers)
}

// tokenKeys validates and normalizes a JSON Web Key Set.
func (r *reader) tokenKeys(file option[string], data []byte) []byte {
	_, text, err := credentials.ParseTokenKeys(data, false)
	if err != nil {
		r.errorf(file.at, "%s %s", quote(file.value), err)
	}
	return text
}

// claimText reads the value of a claim.
func (r *reader) claimText(v value) (string, bool) {
	if r.recordsShape(v, func() shape { return shape{"type": []string{"string", "number", "boolean"}} }) {
		return "", false
	}
	if v.node.Kind == yaml.ScalarNode && v.node.Tag == boolTag {
		return strings.ToLower(v.node.Value), true
	}
	return r.text(v, "the value that the token must have")
}

// claimValues reads a value or a non-empty list of values, and returns them sorted.
func (r *reader) claimValues(v value) (values []string) {
	add := func(item value) {
		if text, ok := r.claimText(item); ok {
			values = append(values, text)
		}
	}
	if v.node.Kind != yaml.SequenceNode {
		add(v)
	} else if r.list(v, "", add); len(v.node.Content) == 0 {
		r.errorf(v, "the list is empty, so no token would be valid: add a value, or delete the key")
	}
	slices.Sort(values)
	return values
}

// claims reads the required claims, and sorts them because order is irrelevant.
func (r *reader) claims(v value) (out []*resourcev1.ClaimMatch) {
	r.eachPair(v, "a mapping such as {role: admin}", func(name string, child value) {
		out = append(out, &resourcev1.ClaimMatch{Name: name, Values: r.claimValues(child)})
	})
	slices.SortFunc(out, func(a, b *resourcev1.ClaimMatch) int { return cmp.Compare(a.Name, b.Name) })
	return out
}

// claimHeaders reads the mapping of headers to claims.
func (r *reader) claimHeaders(v value) (out []*resourcev1.ClaimHeader) {
	var headers []string
	r.eachPair(v, "a mapping such as {X-User: sub}", func(name string, child value) {
		claim, ok := r.text(child, "the name of a claim, such as sub")
		if !ok {
			return
		}
		at := child
		at.node = &yaml.Node{Kind: yaml.ScalarNode, Tag: stringTag, Value: name, Line: child.node.Line, Column: child.node.Column}
		if header, ok := r.identityField(at); ok {
			r.refuseSameField(at, header, headers)
			headers = append(headers, header)
			out = append(out, &resourcev1.ClaimHeader{Header: header, Claim: claim})
		}
	})
	slices.SortFunc(out, func(a, b *resourcev1.ClaimHeader) int { return cmp.Compare(a.Header, b.Header) })
	return out
}

// eachPair calls read for each key of a mapping with user-defined keys.
func (r *reader) eachPair(v value, form string, read func(name string, child value)) {
	if isNull(v.node) {
		return
	}
	if v.node.Kind != yaml.MappingNode {
		if r.schema == nil {
			r.wrongValue(v, "write "+form)
		}
		return
	}
	for name, node := range pairs(v.node) {
		read(name.Value, v.at(name.Value, node))
	}
}
