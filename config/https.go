package config

import (
	"slices"
	"strconv"

	"gopkg.in/yaml.v3"

	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

type httpsDecoder struct{ *reader }

var httpsSection = section[httpsDecoder, resourcev1.Https]{
	Form: "a mapping such as {redirect: true, hsts: 365d}",
	Keys: []key[httpsDecoder, resourcev1.Https]{
		{Name: "redirect", Form: "true, false, 301, 302, 307 or 308", Default: "false",
			Doc:  "redirects plain HTTP requests to the same URL on HTTPS; true is 308",
			Read: func(r httpsDecoder, v value, h *resourcev1.Https) { h.Redirect = r.status(v) }},
		{Name: "hsts", Form: "duration, 0s to 17520h",
			Doc:  "replaces `ssl.hsts` for this route; 0s omits the header",
			Read: func(r httpsDecoder, v value, h *resourcev1.Https) { r.DurationInto(v, 0, maxHSTS, &h.Hsts) }},
		{Name: "include_subdomains", Form: "true or false", Default: "false",
			Doc:  "adds `includeSubDomains` to the header of `hsts`",
			Read: func(r httpsDecoder, v value, h *resourcev1.Https) { h.IncludeSubdomains, _ = r.Bool(v) }},
		{Name: "preload", Form: "true or false", Default: "false",
			Doc:  "adds `preload` to the header of `hsts`",
			Read: func(r httpsDecoder, v value, h *resourcev1.Https) { h.Preload, _ = r.Bool(v) }},
	},
}

// decode reads a route's https section. It returns nil if the section has no effect.
func (r httpsDecoder) decode(v value) (*resourcev1.Https, bool) {
	if !r.Recording() && r.IsOn(v) {
		r.Errorf(v, "expected %s; to connect to the backend over TLS, use ssl: true", httpsSection.Form)
		return nil, false
	}
	h := &resourcev1.Https{}
	if !httpsSection.ReadValid(r, v, h) {
		return nil, false
	}

	if h.Hsts.AsDuration() == 0 && (h.IncludeSubdomains || h.Preload) {
		r.Warnf(v, "include_subdomains and preload have no effect: set hsts, such as hsts: 365d")
		h.IncludeSubdomains, h.Preload = false, false
	}
	if h.Redirect == 0 && h.Hsts == nil {
		return nil, true
	}
	r.redirectsToHTTPS = r.redirectsToHTTPS || h.Redirect != 0
	return h, true
}

// status reads the status of the redirect. It returns 0 for false.
func (r httpsDecoder) status(v value) uint32 {
	statuses := []any{true, false, 301, 302, 307, 308}
	if r.RecordsShape(v, func() shape { return shape{"enum": statuses} }) || r.IsOff(v) {
		return 0
	}
	if r.IsOn(v) {
		return 308
	}
	status, err := strconv.Atoi(v.Node.Value)
	if v.Node.Kind != yaml.ScalarNode || err != nil || !slices.Contains(statuses, any(status)) {
		r.WrongValue(v, "expected true, false, 301, 302, 307 or 308")
		return 0
	}
	return uint32(status)
}
