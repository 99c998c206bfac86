package auth

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"github.com/pyserve/pyserve/config/credentials"
	"github.com/pyserve/pyserve/node/wire/http1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// leeway is the tolerated clock skew between an issuer and this node: one minute plus the token's transit time.
const leeway = 90 * time.Second

// bearerChallenge is the prefix of every WWW-Authenticate value (RFC 6750 section 3).
const bearerChallenge = `Bearer realm=""`

// jwtAuth validates JWTs (RFC 7519) sent as bearer tokens (RFC 6750).
type jwtAuth struct {
	settings *resourcev1.JwtAuth
	issuers  []string // empty if unset
	headers  []string // of claim_headers
	parser   *jwt.Parser
	keys     *keySet // shared by policies with the same key source
	valid    *cache
	cacheKey hashKey // not shared, because the result depends on settings
}

func (s *Set) newJWT(m *resourcev1.JwtAuth, file func(string) ([]byte, error)) (*jwtAuth, error) {
	source := keySource{
		jwksURL: m.GetJwksUrl(), discoveryURL: m.GetDiscoveryUrl(), file: m.GetJwksFile(),
		ca: string(m.GetCaPem()),
	}
	keys, err := s.keySets.get(source, func() (*keySet, error) {
		if source.isRemote() {
			client, err := s.fetcher.clientFor(m.GetCaPem())
			return &keySet{source: source, fetcher: s.fetcher, client: client}, err
		}
		text, err := file(source.file)
		if err != nil {
			return nil, fmt.Errorf("jwks_file: %w", err)
		}
		keys, _, err := credentials.ParseTokenKeys(text, false)
		if err != nil {
			return nil, fmt.Errorf("jwks_file: %w", err)
		}
		return staticKeySet(keys), nil
	})
	if err != nil {
		return nil, err
	}

	j := &jwtAuth{settings: m, issuers: m.GetIssuers(), parser: s.tokenParser, keys: keys, valid: s.tokens, cacheKey: newHashKey()}
	if m.GetIssuer() != "" {
		j.issuers = []string{m.GetIssuer()}
	}
	for _, h := range m.GetClaimHeaders() {
		j.headers = append(j.headers, h.GetHeader())
	}
	return j, nil
}

func (j *jwtAuth) traits() traits { return traits{header: "authorization", identity: j.headers} }

func (j *jwtAuth) authenticate(r *Request) (Identity, *Refusal) {
	token, err := authorization(r, "bearer")
	if err != nil {
		return Identity{}, unauthorized("A token is required.", bearerChallenge, err)
	}
	now := time.Now()
	keys, err := j.keys.get(now)
	if err != nil {
		return Identity{}, &Refusal{Status: http.StatusServiceUnavailable, Message: "The token could not be verified.", Err: err}
	}
	hash := j.cacheKey.hash(token)
	if cached, ok := j.valid.get(hash); ok && cached.version == keys.version && now.Before(cached.expires) {
		return cached.identity, nil
	}
	claims, keys, err := j.verifyOrRefresh(token, maxToken, keys, now)
	var expires time.Time
	if err == nil {
		expires, err = j.validate(claims, keys.metadata.Issuer, now)
	}
	if err != nil {
		return Identity{}, unauthorized("Invalid token.", bearerChallenge+`, error="invalid_token"`, err)
	}
	identity, refusal := j.authorize(claims)
	if refusal == nil {
		j.valid.put(hash, verified{identity: identity, expires: expires, version: keys.version}, now)
	}
	return identity, refusal
}

// verifyOrRefresh verifies a token of up to limit bytes, and returns its claims and the keys that it used.
func (j *jwtAuth) verifyOrRefresh(token []byte, limit int, keys *fetchedKeys, now time.Time) (map[string]any, *fetchedKeys, error) {
	if len(token) > limit {
		return nil, keys, fmt.Errorf("token too large: %d bytes (limit %d)", len(token), limit)
	}
	claims, err := j.verify(token, keys.keys)
	// A rotated key can have no kid, or reuse an old kid, so a bad signature also triggers a refresh.
	if errors.Is(err, errUnknownKey) || errors.Is(err, errBadSignature) {
		if latest := j.keys.refresh(now); latest.version != keys.version {
			keys = latest
			claims, err = j.verify(token, keys.keys)
		}
	}
	return claims, keys, err
}

// validate checks iss, aud, exp and nbf, and returns the expiry time for the cached result. discovered is the
// issuer from the discovery document, or empty.
func (j *jwtAuth) validate(claims map[string]any, discovered string, now time.Time) (until time.Time, err error) {
	issuers, audience := j.issuers, j.settings.GetAudience()
	if len(issuers) == 0 && discovered != "" {
		issuers = []string{discovered}
	}
	iss, _ := claims["iss"].(string)
	exp, validExp := numericDate(claims["exp"])
	nbf, validNbf := numericDate(claims["nbf"])
	_, hasNbf := claims["nbf"]
	at := float64(now.Unix())
	switch {
	case !validExp:
		return until, errors.New("missing or invalid exp claim")
	case at >= exp+leeway.Seconds():
		return until, errors.New("token has expired")
	case hasNbf && !validNbf:
		return until, errors.New("invalid nbf claim")
	case hasNbf && at < nbf-leeway.Seconds():
		return until, errors.New("token is not valid yet: check for clock skew")
	case len(issuers) > 0 && !slices.Contains(issuers, iss):
		return until, fmt.Errorf("token issuer is %.100q, want one of %.100q", iss, issuers)
	case audience != "" && !slices.Contains(claimStrings(claims["aud"]), audience):
		return until, fmt.Errorf("token audience is %.100q, want %.100q", claimStrings(claims["aud"]), audience)
	}
	return now.Add(time.Duration(min(exp+leeway.Seconds()-at, time.Hour.Seconds()) * float64(time.Second))), nil
}

// numericDate returns a time claim in Unix seconds.
func numericDate(claim any) (float64, bool) {
	number, ok := claim.(json.Number)
	if !ok {
		return 0, false
	}
	n, err := number.Float64()
	return n, err == nil
}

// authorize checks the required claims and builds the claim headers.
func (j *jwtAuth) authorize(claims map[string]any) (Identity, *Refusal) {
	for _, c := range j.settings.GetClaims() {
		switch {
		case findClaim(claims, c.GetName()) == nil:
			return Identity{}, forbidden(scopeChallenge(c), fmt.Errorf("claim %s is missing", c.GetName()))
		case !satisfies(claims, c):
			err := fmt.Errorf("claim %s has none of the required values, but other values", c.GetName())
			return Identity{}, forbidden(scopeChallenge(c), err)
		}
	}
	subject, _ := claims["sub"].(string)
	identity := Identity{User: subject, ID: tokenOwner(claims)}
	for _, h := range j.settings.GetClaimHeaders() {
		field := Field{Name: h.GetHeader()}
		if values := claimValues(claims, h.GetClaim()); len(values) > 0 {
			field.Value = []byte(strings.Join(values, ","))
		}
		if http1.CheckValue(field.Value) != nil {
			return Identity{}, forbidden(bearerChallenge, fmt.Errorf("claim %s is not a valid header value", h.GetClaim()))
		}
		identity.Fields = append(identity.Fields, field)
	}
	return identity, nil
}

func satisfies(claims map[string]any, c *resourcev1.ClaimMatch) bool {
	accepted := func(value string) bool { return slices.Contains(c.GetValues(), value) }
	return slices.ContainsFunc(claimValues(claims, c.GetName()), accepted)
}

// tokenOwner identifies a token's subject or, for a token without a subject, its client. Both are unique only within
// an issuer (RFC 7519 section 4.1.2).
func tokenOwner(claims map[string]any) string {
	issuer, _ := claims["iss"].(string)
	for _, name := range []string{"sub", "client_id", "azp"} {
		if values := claimStrings(claims[name]); len(values) == 1 && values[0] != "" {
			return issuer + " " + values[0]
		}
	}
	return ""
}

func forbidden(challenge string, err error) *Refusal {
	return &Refusal{Status: http.StatusForbidden, Message: "The token does not permit this request.", Challenge: challenge, Err: err}
}

// scopeChallenge returns the WWW-Authenticate challenge for a token that does not satisfy the required claim c
// (RFC 6750 section 3.1). The scope attribute is omitted if c lists alternatives, because clients would request
// every listed scope.
func scopeChallenge(c *resourcev1.ClaimMatch) string {
	const challenge = bearerChallenge + `, error="insufficient_scope"`
	invalid := func(r rune) bool { return r <= ' ' || r > '~' || r == '"' || r == '\\' }
	if scopes := c.GetValues(); isScope(c.GetName()) && len(scopes) == 1 && !strings.ContainsFunc(scopes[0], invalid) {
		return challenge + `, scope="` + scopes[0] + `"`
	}
	return challenge
}

func isScope(claim string) bool { return claim == "scope" || claim == "scp" }

// findClaim returns the named claim, or nil. Each dot either separates nested claims (realm_access.roles) or is
// part of a name (kubernetes.io.namespace). An exact match wins, then the shortest outer name.
func findClaim(claims map[string]any, name string) any {
	if claim, ok := claims[name]; ok {
		return claim
	}
	for i := range len(name) {
		if name[i] != '.' {
			continue
		}
		if nested, ok := claims[name[:i]].(map[string]any); ok {
			if claim := findClaim(nested, name[i+1:]); claim != nil {
				return claim
			}
		}
	}
	return nil
}

// claimValues returns the values of the named claim. Scopes are space-separated (RFC 8693 section 4.2).
// The values of an object are the keys of its non-empty objects, as in the roles of Zitadel.
func claimValues(claims map[string]any, name string) (values []string) {
	claim := findClaim(claims, name)
	if text, ok := claim.(string); ok && isScope(name) {
		return strings.Fields(text)
	}
	object, ok := claim.(map[string]any)
	if !ok {
		return claimStrings(claim)
	}

	for key, value := range object {
		if inner, _ := value.(map[string]any); len(inner) > 0 {
			values = append(values, key)
		}
	}
	slices.Sort(values)
	return values
}

// claimStrings converts a scalar claim, or the scalar elements of an array claim, to strings.
func claimStrings(claim any) []string {
	switch claim := claim.(type) {
	case string:
		return []string{claim}
	case []string:
		return claim
	case json.Number:
		return []string{claim.String()}
	case bool:
		return []string{fmt.Sprint(claim)}
	case []any:
		var all []string
		for _, element := range claim {
			if _, nested := element.([]any); !nested {
				all = append(all, claimStrings(element)...)
			}
		}
		return all
	}
	return nil
}
