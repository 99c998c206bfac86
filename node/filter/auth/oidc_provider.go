package auth

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/oauth2"

	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/pausable"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// A providerError is a failure to get a valid response from the provider. Only its summary is shown to the client.
type providerError struct {
	summary string
	err     error
}

func (e *providerError) Error() string { return e.summary + ": " + e.err.Error() }

func (e *providerError) status() int {
	if errors.Is(e.err, errNoKeys) {
		return http.StatusServiceUnavailable // as for a JWT
	}
	return serviceFailure(e.err).Status
}

// provider returns the provider's metadata and keys.
func (p *oidcPolicy) provider() (*fetchedKeys, error) {
	keys, err := p.tokens.keys.get(time.Now())
	if err != nil {
		return nil, &providerError{"the provider's discovery document or signing keys are unavailable", err}
	}
	if m := &keys.metadata; !p.isEndpoint(m.Authorization) || !p.isEndpoint(m.Token) {
		return nil, errors.New("the provider's authorization_endpoint or token_endpoint is missing, invalid or insecure")
	}
	return keys, nil
}

// isEndpoint reports whether a discovered URL is valid, and at least as secure as the discovery URL.
func (p *oidcPolicy) isEndpoint(text string) bool {
	u, err := url.Parse(text)
	secure := strings.HasPrefix(strings.ToLower(p.settings.GetDiscoveryUrl()), "https:")
	return err == nil && u.Host != "" && (u.Scheme == "https" || u.Scheme == "http" && !secure) &&
		http1.CheckValue(text) == nil
}

func (p *oidcPolicy) config(keys *fetchedKeys, l *loginState) *oauth2.Config {
	return &oauth2.Config{
		ClientID: p.settings.GetClientId(), ClientSecret: p.secret, RedirectURL: l.Origin + filter.CallbackPath,
		Endpoint: oauth2.Endpoint{AuthURL: keys.metadata.Authorization, TokenURL: keys.metadata.Token},
	}
}

// redeem exchanges an authorization code for a session. issuer is the callback's iss parameter (RFC 9207), or empty.
func (p *oidcPolicy) redeem(l *loginState, code, issuer string, n needs) (*session, error) {
	keys, err := p.provider()
	switch {
	case err != nil:
		return nil, err
	case code == "":
		return nil, &loginError{
			http.StatusBadRequest, invalidCallback, errors.New("the code parameter is missing"),
		}
	case issuer != "" && issuer != keys.metadata.Issuer && !strings.Contains(keys.metadata.Issuer, tenantVariable):
		err := fmt.Errorf("the response comes from another issuer, %+.100q", issuer)
		return nil, &loginError{http.StatusBadRequest, invalidCallback, err}
	}

	ctx, cancel := pausable.WithTimeout(p.set.fetcher.ctx, fetchTimeout)
	defer cancel()
	token, err := p.exchange(ctx, keys, l, code)
	if err != nil {
		return nil, err
	}
	idToken, _ := token.Extra("id_token").(string)
	claims, err := p.verifyIDToken(idToken, keys, l.Nonce)
	if err != nil {
		return nil, &loginError{http.StatusForbidden, invalidIDToken, fmt.Errorf("invalid ID token: %w", err)}
	}
	if issuer == "" && keys.metadata.SendsIssuer == true {
		p.warnIssuer.Do(func() {
			p.set.fetcher.logger.Warn("the provider advertises the iss parameter (RFC 9207), but omitted it in a login",
				"url", p.settings.GetDiscoveryUrl())
		})
	}

	s := n.newSession(claims, time.Now())
	if endpoint := keys.metadata.UserInfo; n.missingFrom(claims) && p.isEndpoint(endpoint) {
		// AD FS and Entra ID may reject the access token there, although the ID token is sufficient.
		if claims, err = p.addUserInfo(ctx, endpoint, token.AccessToken, claims); err == nil {
			s = n.newSession(claims, time.Now())
		} else if !s.serves(p) {
			return nil, &providerError{"the provider's UserInfo endpoint failed", err}
		}
	}

	s.Login = l.Nonce
	if end := keys.metadata.EndSession; p.isEndpoint(end) && p.settings.GetLogoutUrl() == "" {
		s.IDToken = idToken
		s.needsIDToken = strings.HasSuffix(end, "/v1/logout") // Okta
	}
	return s, nil
}

// accountPrompt returns the prompt parameter that lets the user change the account.
func (m *metadata) accountPrompt() string {
	if prompts := claimStrings(m.Prompts); len(prompts) > 0 && !slices.Contains(prompts, "select_account") {
		return "login"
	}
	return "select_account"
}

// exchange calls the token endpoint. The metadata lists the provider's authentication methods, but not the method that
// the client is registered for, so it tries both. oauth2.AuthStyleAutoDetect would also retry after other errors, and
// then report the wrong cause.
func (p *oidcPolicy) exchange(ctx context.Context, keys *fetchedKeys, l *loginState, code string) (*oauth2.Token, error) {
	ctx = context.WithValue(ctx, oauth2.HTTPClient, p.tokens.keys.client)
	config, styles := p.config(keys, l), []oauth2.AuthStyle{oauth2.AuthStyleInHeader, oauth2.AuthStyleInParams}
	methods := claimStrings(keys.metadata.AuthMethods)
	if slices.Contains(methods, "client_secret_post") && !slices.Contains(methods, "client_secret_basic") {
		styles = styles[1:]
	} else if p.secretInBody.Load() { // so that a bad code does not look like a bad secret
		slices.Reverse(styles)
	}

	var rejected error
	for _, config.Endpoint.AuthStyle = range styles {
		token, err := config.Exchange(ctx, code, oauth2.VerifierOption(l.Verifier))
		if err == nil {
			p.secretInBody.Store(config.Endpoint.AuthStyle == oauth2.AuthStyleInParams)
			return token, nil
		}
		e, ok := errors.AsType[*oauth2.RetrieveError](err) // its text can include the response body
		if !ok {
			return nil, &providerError{"the provider's token endpoint did not respond with a token", err}
		}
		cause := p.describe(cmp.Or(e.ErrorCode, "status "+strconv.Itoa(e.Response.StatusCode)), e.ErrorDescription)
		if rejected == nil && hidesBadCode(ctx, *config, l, e) {
			e.ErrorCode = "invalid_grant"
		}
		switch {
		case e.ErrorCode == "invalid_client", e.ErrorCode == "unauthorized_client", e.Response.StatusCode == http.StatusUnauthorized:
			rejected = cmp.Or(rejected, fmt.Errorf("the provider rejected client_id or the client secret with %s", cause))
		case rejected != nil && e.ErrorCode != "redirect_uri_mismatch": // the first attempt may have used up the code
			err := fmt.Errorf("%w, and then responded with %s", rejected, cause)
			return nil, &loginError{http.StatusBadGateway, clientRejected, err}
		case e.ErrorCode == "redirect_uri_mismatch":
			err := fmt.Errorf("the provider rejected the redirect URI %s with %s", config.RedirectURL, cause)
			return nil, &loginError{http.StatusBadRequest, clientRejected, err}
		case e.ErrorCode == "invalid_grant", e.ErrorCode == "invalid_request":
			err := fmt.Errorf("the provider rejected the code with %s; it has expired or was already used, "+
				"or the redirect URI is not registered", cause)
			return nil, &loginError{http.StatusBadRequest, codeRejected, err}
		default:
			return nil, fmt.Errorf("the provider's token endpoint responded with %s", cause)
		}
	}
	return nil, &loginError{http.StatusBadGateway, clientRejected, rejected}
}

// hidesBadCode reports whether an unauthorized_client error is about the code. Gitea sends it for that,
// and for a wrong secret. If another secret gets another response, the secret is not the cause.
func hidesBadCode(ctx context.Context, config oauth2.Config, l *loginState, e *oauth2.RetrieveError) bool {
	if e.ErrorCode != "unauthorized_client" || e.Response.StatusCode != http.StatusBadRequest {
		return false
	}
	config.ClientSecret = rand.Text()
	_, err := config.Exchange(ctx, rand.Text(), oauth2.VerifierOption(l.Verifier))
	other, ok := errors.AsType[*oauth2.RetrieveError](err)
	return ok && other.ErrorCode == e.ErrorCode && other.ErrorDescription != e.ErrorDescription
}

// describe quotes an OAuth error for a page or a log.
func (p *oidcPolicy) describe(code, description string) string {
	if description != "" {
		code += ": " + description
	}
	return fmt.Sprintf("%+.200q", strings.ReplaceAll(code, p.secret, "***"))
}

// tenantVariable stands for the tid claim in the issuer of Microsoft Entra ID's multi-tenant endpoints.
const tenantVariable = "{tenantid}"

// verifyIDToken implements OpenID Connect Core 1.0 section 3.1.3.7.
func (p *oidcPolicy) verifyIDToken(token string, keys *fetchedKeys, nonce string) (map[string]any, error) {
	if token == "" {
		return nil, errors.New("the provider sent none")
	}
	now := time.Now()
	claims, keys, err := p.tokens.verifyOrRefresh([]byte(token), maxFetchSize, keys, now)
	if err != nil {
		return nil, err
	}
	tenant, _ := claims["tid"].(string)
	issuer := strings.Replace(keys.metadata.Issuer, tenantVariable, tenant, 1)
	if issuer == "https://accounts.google.com" && claims["iss"] == "accounts.google.com" {
		issuer = "accounts.google.com"
	}
	if _, err := p.tokens.validate(claims, issuer, now); err != nil {
		return nil, err
	}
	subject, _ := claims["sub"].(string)
	switch party, named := claims["azp"]; {
	case claims["nonce"] != nonce:
		return nil, errors.New("wrong nonce")
	case named && party != p.settings.GetClientId():
		return nil, errors.New("azp names another client")
	case subject == "":
		return nil, errors.New("missing sub claim")
	}
	return claims, nil
}

// addUserInfo returns the ID token's claims, completed by the UserInfo endpoint (OpenID Connect Core 1.0 section 5.3).
func (p *oidcPolicy) addUserInfo(ctx context.Context, endpoint, accessToken string, claims map[string]any) (map[string]any, error) {
	header := http.Header{"Accept": {"application/json"}, "Authorization": {"Bearer " + accessToken}}
	body, err := get(ctx, p.tokens.keys.client, endpoint, header)
	if err != nil {
		return nil, err
	}
	var info map[string]any
	decoder := json.NewDecoder(bytes.NewReader(body))
	decoder.UseNumber()
	if decoder.Decode(&info) != nil {
		return nil, errors.New("the response is not a JSON object")
	}
	if subject, _ := info["sub"].(string); subject != claims["sub"] {
		return nil, errors.New("the response describes another user")
	}
	maps.Copy(info, claims)
	return info, nil
}

// logoutURL returns the URL that ends the user's session at the provider, or "" if there is none or it is unavailable.
func (p *oidcPolicy) logoutURL(s *session) string {
	if given := p.settings.GetLogoutUrl(); given != "" {
		return given
	}

	keys, err := p.provider()
	if err != nil || !p.isEndpoint(keys.metadata.EndSession) {
		return ""
	}
	u, _ := url.Parse(keys.metadata.EndSession)
	query := u.Query()
	query.Set("client_id", p.settings.GetClientId())
	if s.IDToken != "" {
		query.Set("id_token_hint", s.IDToken)
	}
	u.RawQuery = query.Encode()
	return u.String()
}
