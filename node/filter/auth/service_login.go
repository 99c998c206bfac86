package auth

import (
	"errors"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/filter/rewrite"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// returnParameter carries the original URL to the login page.
const returnParameter = "rd"

var errRejectedCredentials = errors.New("authentication service rejected the credentials")

// redirectToLogin converts the service's 401 to a redirect to login_url.
func (f *forwardAuth) redirectToLogin(r *Request, service http.Header) *Refusal {
	if len(r.Client.Hostname(r.Request)) == 0 {
		return &Refusal{
			Status: http.StatusBadRequest, Message: "The login requires a host, but the request has none.",
		}
	}
	location := withReturnURL(expandLoginURL(f.login, r), originalURL(r))
	if len(location) > http1.MaxHead {
		return &Refusal{Status: http.StatusRequestURITooLong, Message: "The URL is too long for a login."}
	}

	header := http.Header{
		"Location": {location}, "Set-Cookie": service["Set-Cookie"], "Cache-Control": {"no-store"},
	}
	refusal := &Refusal{
		Status: http.StatusFound, Message: loginRequired,
		Response: &Response{Fields: responseLines(header)},
	}
	// A rate limit counts a redirect as a failed login only if it has an error. Visitors without a session
	// must not lock out their address, but a password must not be guessed freely.
	if r.Has(http1.Authorization) || r.Has(http1.ProxyAuthorization) {
		refusal.Err = errRejectedCredentials
	}
	return refusal
}

// expandLoginURL expands a template, and percent-encodes the variables in its query and fragment.
func expandLoginURL(t rewrite.Template, r *Request) string {
	query, _ := r.Query()
	variables := r.variables()
	out, inQuery := "", false
	for i := range t {
		text := string(t[i:i+1].Append(nil, variables))
		switch _, variable := t.Part(i); {
		case variable == model.NoVariable:
			inQuery = inQuery || strings.ContainsAny(text, "?#")
		case !inQuery:
		case variable == model.VariablePath && strings.HasSuffix(out, "="):
			// As a return URL, "//evil.example" would be another site.
			text = url.QueryEscape("/" + strings.TrimLeft(text, "/"))
		case variable == model.VariableQuery && strings.Count(out, "?") > 1 && strings.HasSuffix(out, "?"):
			out = strings.TrimSuffix(out, "?") // as in {path}?{query}
			if len(query) > 0 {
				text = url.QueryEscape("?" + text)
			}
		default:
			text = url.QueryEscape(text)
		}
		out += text
	}
	return out
}

// withReturnURL adds the return parameter to a URL, unless it already has a value.
func withReturnURL(location, original string) string {
	location, fragment, hasFragment := strings.Cut(location, "#")
	path, query, _ := strings.Cut(location, "?")
	pairs := slices.DeleteFunc(strings.Split(query, "&"), func(pair string) bool {
		return pair == "" || strings.TrimSuffix(pair, "=") == returnParameter
	})
	if !slices.ContainsFunc(pairs, func(pair string) bool {
		return strings.HasPrefix(pair, returnParameter+"=")
	}) {
		pairs = append(pairs, returnParameter+"="+url.QueryEscape(original))
	}

	location = path + "?" + strings.Join(pairs, "&")
	if hasFragment {
		location += "#" + fragment
	}
	return location
}
