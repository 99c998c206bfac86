// Package security adds the response headers of the security_headers option. docs/reference/responses.md
// explains the choice of headers.
package security

import (
	"bytes"
	"net/http"

	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// Filter adds the security headers that a response lacks.
type Filter struct{}

// New compiles the option, which has no settings.
func New(bool) Filter { return Filter{} }

// FilterResponse implements [filter.ResponseFilter].
func (Filter) FilterResponse(_ *filter.Context, r *filter.Response) error {
	if r.Status == http.StatusSwitchingProtocols {
		return nil
	}
	var sniffing, framing, referrer bool
	for name, value := range r.Header.All {
		switch {
		case http1.EqualFold(name, "x-content-type-options"):
			sniffing = true
		case http1.EqualFold(name, "x-frame-options"),
			// The CSP frame-ancestors directive supersedes X-Frame-Options and may be more permissive.
			http1.EqualFold(name, "content-security-policy") && bytes.Contains(value, []byte("frame-ancestors")):
			framing = true
		case http1.EqualFold(name, "referrer-policy"):
			referrer = true
		}
	}
	if !sniffing {
		r.Header.Add("X-Content-Type-Options", "nosniff")
	}
	if !framing {
		r.Header.Add("X-Frame-Options", "SAMEORIGIN")
	}
	if !referrer {
		r.Header.Add("Referrer-Policy", "strict-origin-when-cross-origin")
	}
	return nil
}
