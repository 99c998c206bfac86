package auth

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/pyserve/pyserve/config/credentials"
	"github.com/pyserve/pyserve/node/wire/http1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// leeway is how much the clocks of an issuer and this node may differ. It covers a minute, and the time that the token was on its way.
const leeway = 90 * time.Second

// jwt checks signed tokens (RFC 7519), which clients send as Bearer (RFC 6750).
//
// The tokens are read with the standard library. What the node needs of a library for them are two hundred lines, and the rest of one, such as encrypted
// tokens and keys that tokens bring along, would be reachable for everyone before a client is known.
type jwt struct {
	settings *resourcev1.JwtAuth
	keys     *keySet
	file     *[]credentials.TokenKey // keeps the keys of jwks_file available to other policies
}

// validToken is what a token that was checked says. It is valid until a time.
type validToken struct {
	identity Identity
	until    time.Time
}

func (s *Set) newJWT(m *resourcev1.JwtAuth, file func(string) ([]byte, error)) (*jwt, error) {
	if m.GetJwksUrl() != "" {
		return &jwt{settings: m, keys: s.fetcher.keySet(m.GetJwksUrl())}, nil
	}
	keys, err := s.tokenKeys.load(m.GetJwksFile(), file, func(text []byte) (*[]credentials.TokenKey, error) {
		keys, _, err := credentials.ParseTokenKeys(text, false)
		return &keys, err
	})
	if err != nil {
		return nil, fmt.Errorf("jwks_file: %w", err)
	}
	return &jwt{m, fixedKeySet(*keys), keys}, nil
}

func (j *jwt) authenticate(r *Request) (Identity, *Refusal) {
	sent, err := authorization(r, "bearer")
	if err != nil {
		return Identity{}, unauthorized("A token is required.", `Bearer realm=""`, err)
	}
	now := time.Now()
	keys, err := j.keys.get(now)
	if err != nil {
		return Identity{}, &Refusal{Status: http.StatusServiceUnavailable, Sentence: "The token cannot be checked.", Err: err}
	}
	hash := keys.valid.hash(sent)
	if known, ok := keys.valid.get(hash); ok && now.Before(known.until) {
		return known.identity, nil
	}
	t, err := parseToken(sent)
	if err == nil {
		if err = t.verify(keys.keys); err != nil {
			if newer := j.keys.renew(keys, now); newer != keys { // the issuer may have a new key, also without an id or with that of an old one
				keys, err = newer, t.verify(newer.keys)
			}
		}
	}
	var until time.Time
	if err == nil {
		until, err = j.check(t.claims, now)
	}
	if err != nil {
		return Identity{}, unauthorized("The token is not valid.", `Bearer realm="", error="invalid_token"`, err)
	}
	identity, err := j.identity(t.claims)
	if err != nil {
		return Identity{}, &Refusal{Status: http.StatusForbidden, Sentence: "The token does not allow this.", Err: err}
	}
	keys.valid.put(hash, validToken{identity, until})
	return identity, nil
}

// check checks for whom and for which time the token is. It returns the end of that time.
func (j *jwt) check(claims map[string]any, now time.Time) (until time.Time, err error) {
	expires, ok := seconds(claims["exp"])
	begins, hasBegin := seconds(claims["nbf"])
	_, saysBegin := claims["nbf"]
	at := float64(now.Unix())
	switch {
	case !ok:
		return until, errors.New("the token has no valid exp, and would never expire")
	case at >= expires+leeway.Seconds():
		return until, errors.New("the token has expired")
	case saysBegin && (!hasBegin || at < begins-leeway.Seconds()):
		return until, errors.New("the token is not valid yet: compare the clocks")
	case j.settings.GetIssuer() != "" && claims["iss"] != any(j.settings.GetIssuer()):
		return until, fmt.Errorf("the token is from the issuer %.100q", claims["iss"])
	case j.settings.GetAudience() != "" && !slices.Contains(texts(claims["aud"]), j.settings.GetAudience()):
		return until, fmt.Errorf("the token is for the audience %.100q", texts(claims["aud"]))
	}
	return now.Add(time.Duration(min(expires+leeway.Seconds()-at, time.Hour.Seconds()) * float64(time.Second))), nil
}

func seconds(claim any) (float64, bool) {
	number, ok := claim.(json.Number)
	if !ok {
		return 0, false
	}
	n, err := number.Float64()
	return n, err == nil
}

// identity checks the conditions on claims, and returns what the backend gets.
func (j *jwt) identity(claims map[string]any) (Identity, error) {
	for _, c := range j.settings.GetClaims() {
		if !slices.ContainsFunc(values(claims, c.GetName()), func(value string) bool { return slices.Contains(c.GetValues(), value) }) {
			return Identity{}, fmt.Errorf("the claim %s of the token has none of the required values", c.GetName())
		}
	}
	subject, _ := claims["sub"].(string)
	identity := Identity{User: subject}
	for _, h := range j.settings.GetClaimHeaders() {
		field := Field{Name: h.GetHeader()}
		if sent := values(claims, h.GetClaim()); len(sent) > 0 {
			field.Value = []byte(strings.Join(sent, ","))
		}
		if http1.CheckValue(field.Value) != nil {
			return Identity{}, fmt.Errorf("the claim %s of the token cannot be sent in a header field", h.GetClaim())
		}
		identity.Fields = append(identity.Fields, field)
	}
	return identity, nil
}

// find returns a claim. A name with dots leads into nested claims, as in realm_access.roles, if no claim has the whole name.
func find(claims map[string]any, name string) any {
	if claim, ok := claims[name]; ok {
		return claim
	}
	outer, inner, isPath := strings.Cut(name, ".")
	if within, ok := claims[outer].(map[string]any); ok && isPath {
		return find(within, inner)
	}
	return nil
}

// values returns the values of a claim. The claims scope and scp are lists in one text (RFC 8693 section 4.2).
func values(claims map[string]any, name string) []string {
	claim := find(claims, name)
	if text, isText := claim.(string); isText && (name == "scope" || name == "scp") {
		return strings.Fields(text)
	}
	return texts(claim)
}

// texts returns the values of a claim that is a list, or the only one.
func texts(claim any) []string {
	switch claim := claim.(type) {
	case string:
		return []string{claim}
	case json.Number:
		return []string{claim.String()}
	case bool:
		return []string{fmt.Sprint(claim)}
	case []any:
		var all []string
		for _, one := range claim {
			if _, isList := one.([]any); !isList {
				all = append(all, texts(one)...)
			}
		}
		return all
	}
	return nil
}
