package filter

import "bytes"

// The paths that are reserved on a host with a [LoginFilter].
const (
	LoginPath    = "/.pyserve/oidc/login"
	CallbackPath = "/.pyserve/oidc/callback"
	LogoutPath   = "/.pyserve/oidc/logout"
)

// The names of login cookies start with LoginCookiePrefix, preceded by HostCookiePrefix over TLS.
const (
	LoginCookiePrefix = "pyserve_oidc_"
	HostCookiePrefix  = "__Host-"
)

// A LoginFilter is a Restriction that logs browsers in. It affects all routes of its hosts: the proxy moves the login
// cookies from every request to [Context.LoginCookies], and sends requests for the reserved paths to a route with a
// LoginFilter, regardless of the route's path and conditions. The filter must respond to those requests.
type LoginFilter interface {
	Restriction
	// Started reports whether a request for a reserved path belongs to a login that this filter started.
	Started(c *Context) bool
	// IsAnonymous reports whether a request has no session, and cannot start a login either.
	IsAnonymous(c *Context) bool
}

// IsLoginPath reports whether a normalized path is reserved.
func IsLoginPath(path []byte) bool {
	return string(path) == LoginPath || string(path) == CallbackPath || string(path) == LogoutPath
}

// IsLoginCookie reports whether a NAME=VALUE pair is a login cookie.
func IsLoginCookie(cookie []byte) bool {
	return bytes.HasPrefix(bytes.TrimPrefix(cookie, []byte(HostCookiePrefix)), []byte(LoginCookiePrefix))
}
