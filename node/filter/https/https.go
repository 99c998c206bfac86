// Package https implements the https option. Listeners use its redirect and its
// Strict-Transport-Security header too.
package https

import (
	"fmt"
	"net/http"
	"strconv"
	"time"

	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/filter/cors"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Filter is a route's https option.
type Filter struct {
	status       int  // 0 disables the redirect
	hasCORS      bool // the route responds to preflights
	replacesHSTS bool
	hsts         string
}

// New compiles the option, or returns nil if the route does not set it.
func New(route *resourcev1.Route) *Filter {
	settings := route.GetHttps()
	if settings == nil {
		return nil
	}
	return &Filter{
		status: int(settings.GetRedirect()), hasCORS: route.GetCors() != nil,
		replacesHSTS: settings.GetHsts() != nil, hsts: HSTSLine(settings),
	}
}

// Redirects reports whether plain HTTP requests are redirected. Browsers do not follow the redirect
// of a preflight. f may be nil.
func (f *Filter) Redirects(preflight bool) bool {
	return f != nil && f.status != 0 && !(preflight && f.hasCORS)
}

// FilterRequest implements [filter.RequestFilter].
func (f *Filter) FilterRequest(c *filter.Context) *filter.Response {
	if c.Client.HTTPS() || !f.Redirects(cors.Announced(c.Request) != nil) {
		return nil
	}
	host := c.Client.Hostname(c.Request)
	if len(host) == 0 {
		return c.Reject(http.StatusBadRequest,
			"The redirect requires a host, but the request has none.", nil)
	}
	return Redirect(c, f.status, host, c.HTTPSPort())
}

// Redirect returns a redirect to the request's path and query on HTTPS.
func Redirect(c *filter.Context, status int, host []byte, port int) *filter.Response {
	r := c.Respond(status, nil)
	out := append(append(r.Header.Buf, "Location: https://"...), host...)
	if port != 443 {
		out = strconv.AppendInt(append(out, ':'), int64(port), 10)
	}
	if path := c.Request.Path(); len(path) > 0 {
		out = append(out, path...)
	} else {
		out = append(out, '/')
	}
	if query, ok := c.Request.Query(); ok {
		out = append(append(out, '?'), query...)
	}
	r.Header.Buf = append(out, "\r\n"...)
	return r
}

// HSTS returns the route's header line, given the listener's. f may be nil.
func (f *Filter) HSTS(listener string) string {
	if f == nil || !f.replacesHSTS {
		return listener
	}
	return f.hsts
}

// HSTSLine returns the Strict-Transport-Security header line (RFC 6797 section 6.1), or "".
func HSTSLine(settings *resourcev1.Https) string {
	age := settings.GetHsts().AsDuration()
	if age <= 0 {
		return ""
	}
	line := fmt.Sprintf("Strict-Transport-Security: max-age=%d", int64(age/time.Second))
	if settings.GetIncludeSubdomains() {
		line += "; includeSubDomains"
	}
	if settings.GetPreload() {
		line += "; preload"
	}
	return line + "\r\n"
}
