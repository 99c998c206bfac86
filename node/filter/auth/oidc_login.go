package auth

import (
	"bytes"
	"cmp"
	"crypto/hmac"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"golang.org/x/oauth2"

	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/route"
	"github.com/pyserve/pyserve/node/wire/http1"
)

const (
	// loginTimeout is the time that a user has to log in at the provider.
	loginTimeout = time.Hour
	// maxReturnTarget and maxPackedTarget limit the path and query to return to, in bytes. They keep the redirects
	// within the 4 KiB of headers that nginx in front accepts, and the state within Keycloak's 4,000 characters.
	maxReturnTarget = 4 << 10
	maxPackedTarget = 1700
	// maxHintedSession is the size in bytes up to which a session keeps the ID token for the logout.
	maxHintedSession = 3 << 10
	// renewalCookie holds the cause of the last renewal of a valid session. For renewalPause, that cause leads
	// to no further one, so neither a failing provider nor nodes with different configs cause a loop.
	renewalCookie = "relogin"
	renewalPause  = 5 * time.Minute
	// browserCookie starts the names of the cookies that bind a login to a browser (RFC 6749 section 10.12). All tabs
	// reuse one cookie. Its name is random, so that tabs that start at the same moment do not overwrite each other's.
	browserCookie = "login_"
)

// loginState is a pending login. It is encrypted into the state parameter, so any node can complete it.
type loginState struct {
	Cookie   string `json:"c"` // name of the browser cookie
	Browser  string `json:"b"` // its value
	Nonce    string `json:"n"`
	Verifier string `json:"v"` // RFC 7636
	Expires  int64  `json:"e"` // Unix seconds
	Origin   string `json:"o"`
	Replaces string `json:"r,omitempty"` // the Login of the browser's session at the start
	target   string // the path and query to return to; it follows the JSON, which would escape it
}

// returnURL is absolute, so that a path such as //example.com cannot lead to another site.
func (l *loginState) returnURL() string { return l.Origin + l.target }

// Started implements [filter.LoginFilter].
func (o *OIDC) Started(c *filter.Context) bool {
	switch string(c.Target.Path) {
	case filter.LoginPath:
		return parameter(c, "route") == o.route
	case filter.LogoutPath:
		return bytes.Contains(c.LoginCookies, []byte("="+o.route+"."))
	}
	return strings.HasPrefix(parameter(c, "state"), o.route+".")
}

func parameter(c *filter.Context, name string) string {
	query, _ := c.Request.Query()
	value, _ := route.Parameter(query, name)
	return string(value)
}

func origin(c *filter.Context) string { return string(c.Client.Scheme) + "://" + string(c.Client.Host) }

// RedirectURI returns the URL to which the provider sends the client of a request back.
func RedirectURI(c *filter.Context) string { return origin(c) + filter.CallbackPath }

// loginURL returns the link that starts a login for this route, and then returns to target.
func (o *OIDC) loginURL(target string) string {
	return filter.LoginPath + "?return=" + url.QueryEscape(returnTarget(target)) + "&route=" + o.route
}

func (o *OIDC) chooseAccount(target string) filter.Link {
	return filter.Link{Text: "Log in with another account", URL: o.loginURL(target) + "&account=choose"}
}

func requestTarget(c *filter.Context) string {
	path := cmp.Or(string(c.Request.Path()), "/")
	if query, ok := c.Request.Query(); ok {
		return path + "?" + string(query)
	}
	return path
}

// pageOf returns the page to show after a login: the request's own, or the one whose script or form sent it.
func pageOf(c *filter.Context) string {
	page, sameOrigin := strings.CutPrefix(string(c.Request.Get(http1.Referer)), origin(c)+"/")
	switch {
	case sameOrigin && !isNavigation(c):
		return "/" + page
	case c.Request.Method == http1.GET:
		return requestTarget(c)
	}
	return "/"
}

// returnTarget returns as much of a path and query as fits in the state, or "/" if it is no page of the site.
func returnTarget(target string) string {
	path, _, _ := strings.Cut(target, "?")
	normal, _ := route.NormalizePath(nil, []byte(path))
	if !strings.HasPrefix(path, "/") || filter.IsLoginPath(normal) || http1.CheckValue(target) != nil {
		return "/"
	}
	for _, part := range []string{target, path} {
		if len(part) <= maxReturnTarget && len(pack([]byte(part))) <= maxPackedTarget {
			return strings.ReplaceAll(part, " ", "%20")
		}
	}
	return "/"
}

// startLogin redirects to the provider (OpenID Connect Core 1.0 section 3.1.2.1).
func (o *OIDC) startLogin(jar *cookieJar, target string, chooseAccount bool) *filter.Response {
	c := jar.c
	l := &loginState{
		Cookie: browserCookie + rand.Text()[:8], Browser: rand.Text(), Nonce: rand.Text(), Verifier: oauth2.GenerateVerifier(),
		Expires: c.Start.Add(loginTimeout).Unix(), Origin: origin(c), target: returnTarget(target),
	}
	if u, err := url.Parse(l.Origin); err != nil || u.Host == "" || u.Host != string(c.Client.Host) {
		return c.Reject(http.StatusBadRequest, "The host of the request is not valid.", err)
	}
	p, err := o.provider()
	if err != nil {
		return o.loginFailed(jar, l, err)
	}

	if s, err := jar.session(o.client); err == nil {
		l.Replaces = s.Login
	}
	for _, name := range slices.Sorted(maps.Keys(jar.cookies)) {
		if value := jar.cookies[name]; strings.HasPrefix(name, browserCookie) && len(name) == len(l.Cookie) &&
			len(value) == len(l.Browser) {
			l.Cookie, l.Browser = name, value
			break
		}
	}
	jar.set(l.Cookie, l.Browser, loginTimeout)

	options := []oauth2.AuthCodeOption{
		oauth2.S256ChallengeOption(l.Verifier), oauth2.SetAuthURLParam("nonce", l.Nonce),
	}
	if chooseAccount {
		options = append(options, oauth2.SetAuthURLParam("prompt", p.metadata.accountPrompt()))
	}
	config := o.config(p, l)
	config.Scopes = slices.Sorted(maps.Keys(o.needs(c).Scopes))
	return jar.redirect(config.AuthCodeURL(jar.seal(o.route, "state "+o.client, l.encode()), options...))
}

// encode leaves a short target as it is, which is all that nodes of 0.4.0 can read.
func (l *loginState) encode() []byte {
	data, _ := json.Marshal(l) // strings and a number always marshal
	target := []byte(l.target)
	if len(target) >= maxPackedTarget {
		target = pack(target)
	}
	return slices.Concat(data, []byte("\n"), target)
}

func decodeLogin(data []byte) (_ *loginState, err error) {
	data, target, _ := bytes.Cut(data, []byte("\n"))
	if len(target) > 0 && target[0] == compressed {
		if target, err = io.ReadAll(unpack(target)); err != nil {
			return nil, err
		}
	}
	l := &loginState{target: string(target)}
	return l, json.Unmarshal(data, l)
}

// finishLogin handles the provider's redirect to the callback.
func (o *OIDC) finishLogin(jar *cookieJar) *filter.Response {
	c := jar.c
	l, err := o.pendingLogin(jar)
	if err != nil {
		return o.loginFailed(jar, l, &loginError{http.StatusBadRequest, invalidCallback, err})
	}
	if code := parameter(c, "error"); code != "" { // not a 5xx, because the client controls the query
		err := fmt.Errorf("the provider responded with %s", o.describe(code, parameter(c, "error_description")))
		return o.loginFailed(jar, l, &loginError{http.StatusForbidden, denied, err})
	}

	if s := o.admittedSession(jar); s != nil && s.Login != l.Replaces {
		return jar.redirect(l.returnURL()) // another tab was faster, or the user went back to a redeemed code
	}
	needs := o.needs(c)
	s, err := o.redeem(l, parameter(c, "code"), parameter(c, "iss"), needs)
	if err != nil {
		return o.loginFailed(jar, l, err)
	}

	const usualTarget = 512 // bytes; a longer one leaves less room in the redirect
	text := jar.sealSession(o, s)
	size := len(jar.prefix+o.client+"="+text) + max(len(l.target)-usualTarget, 0)
	if size > maxHintedSession && !s.needsIDToken {
		s.IDToken = ""
		text = jar.sealSession(o, s)
	}
	if err := jar.setSession(o, text, needs.lifetime); err != nil {
		return o.loginFailed(jar, l, &loginError{http.StatusBadGateway, sessionTooLarge, err})
	}

	result := succeeded
	if _, err := o.authorize(s); err != nil {
		result = forbiddenAccount
	}
	o.record(c, result, "")
	c.User = s.Subject
	return jar.redirect(l.returnURL())
}

// admittedSession returns the request's session if the route admits it, or else nil.
func (o *OIDC) admittedSession(jar *cookieJar) *session {
	s, err := o.validSession(jar, o.needs(jar.c))
	if err == nil {
		_, err = o.authorize(s)
	}
	if err != nil {
		return nil
	}
	return s
}

// pendingLogin returns the login in the callback's state. It returns both a login and an error if the state is
// authentic but not usable.
func (o *OIDC) pendingLogin(jar *cookieJar) (*loginState, error) {
	var l *loginState
	data, err := jar.open("state "+o.client, parameter(jar.c, "state"))
	if err == nil {
		l, err = decodeLogin(data)
	}
	if err != nil {
		return nil, errors.New("the state parameter is missing or invalid")
	}

	current, err := jar.session(o.client)
	switch {
	case jar.c.Start.Unix() > l.Expires:
		return l, errors.New("the login has expired")
	case !hmac.Equal([]byte(jar.cookies[l.Cookie]), []byte(l.Browser)):
		return l, errors.New("the state belongs to another browser, or cookies are blocked")
	case err == nil && current.Login == l.Nonce: // for any other replay, the provider rejects the code
		return l, errors.New("the login is already complete")
	}
	return l, nil
}

// A loginError is a failed login with its status and result. Any other error is the provider's.
type loginError struct {
	status int
	result loginResult
	error
}

// loginFailed returns a page that names the cause, unless the browser has a session that the route admits. l may
// be nil. Errors must not contain secrets. The page omits the details of a connection error, which include
// internal addresses.
func (o *OIDC) loginFailed(jar *cookieJar, l *loginState, err error) *filter.Response {
	c := jar.c
	status, result, cause := http.StatusBadGateway, providerFailed, err.Error()
	if e, ok := errors.AsType[*loginError](err); ok {
		status, result = e.status, e.result
	}
	if e, ok := errors.AsType[*providerError](err); ok {
		status, cause = e.status(), e.summary
	}
	o.record(c, result, cause)

	if l == nil {
		l = &loginState{target: "/"}
	}
	if o.admittedSession(jar) != nil {
		return jar.redirect(l.returnURL())
	}

	r := c.Reject(status, fmt.Sprintf("The login failed: %s. The redirect URI is %s", cause,
		RedirectURI(c)), err)
	r.Links = []filter.Link{{Text: "Try again", URL: o.loginURL(l.target)}}
	if result == denied {
		r.Links = append(r.Links, o.chooseAccount(l.target))
	}
	return r
}

const loggedOutPage = `<!doctype html>
<html lang="en"><head><meta charset="utf-8"><title>Logged out</title></head>
<body><h1>Logged out</h1><p>You may still be logged in at your identity provider.</p><p><a href="/">Log in</a></p></body></html>
`

// logOut deletes all login cookies of the host, and continues at the provider if it supports OpenID Connect
// RP-Initiated Logout 1.0. It sends no post_logout_redirect_uri, which would have to be registered.
func logOut(jar *cookieJar) *filter.Response {
	for name := range jar.cookies {
		jar.set(name, "", 0)
	}

	// Routes share a session, and only one of them may have logout_url.
	logins := jar.c.LoginFilters()
	slices.SortStableFunc(logins, func(a, b filter.LoginFilter) int {
		return min(len(b.(*OIDC).settings.GetLogoutUrl()), 1) - min(len(a.(*OIDC).settings.GetLogoutUrl()), 1)
	})
	tried := map[string]bool{}
	for _, f := range logins {
		o := f.(*OIDC)
		if tried[o.client] {
			continue
		}
		tried[o.client] = true
		if s, err := jar.session(o.client); err == nil {
			if location := o.logoutURL(s); location != "" {
				return jar.redirect(location)
			}
		}
	}
	r := jar.respond(http.StatusOK, []byte(loggedOutPage))
	r.Header.AddContentType("text/html")
	return r
}
