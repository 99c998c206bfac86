package config

import (
	"cmp"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/opens"
	"github.com/pyserve/pyserve/config/syntax"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

const (
	maxAssertions = 200
	// maxAssertionBytes limits an assertion's URL and headers, so that all fit in one node command.
	maxAssertionBytes = 12 << 10
)

// assertionSettings is an item of server.assertions as written.
type assertionSettings struct {
	at                       place
	url                      option[*url.URL]
	status                   option[[]*resourcev1.StatusRange]
	contains, client         option[string]
	headers, responseHeaders option[[]*fleetv1.AssertionHeader]
}

type assertionDecoder struct{ *fileReader }

var assertionSection = section[assertionDecoder, assertionSettings]{
	Form: "a URL, or a mapping such as {url: https://example.com/admin, status: 401}",
	Keys: []key[assertionDecoder, assertionSettings]{
		{Name: "url", Form: "http, https, ws or wss URL",
			Doc: "what to request with GET; it selects the listener and the route, and its host is never " +
				"resolved",
			Read: func(r assertionDecoder, v value, s *assertionSettings) { s.url.Take(v, r.url) }},
		{Name: "status", Form: "status or list of statuses", Default: "2xx",
			Doc:  "the expected statuses, such as 401, 3xx or [200, 204]; the default for a WebSocket is 101",
			Read: func(r assertionDecoder, v value, s *assertionSettings) { s.status.Take(v, r.status) }},
		{Name: "contains", Form: "text, at most 1 KiB",
			Doc: "text that the first 1 MiB of the response body must contain, case-sensitive",
			Read: func(r assertionDecoder, v value, s *assertionSettings) {
				s.contains.Take(v, healthCheckDecoder(r).expectedText)
			}},
		{Name: "response_headers", Form: "mapping of names to values",
			Doc: "headers that the response must have, with exactly these values",
			Read: func(r assertionDecoder, v value, s *assertionSettings) {
				s.responseHeaders.Take(v, r.responseHeaders)
			}},
		{Name: "headers", Form: "mapping of names to values, `{file: NAME}` or `{env: NAME}`",
			Doc:  "request headers, which are sent only to the URL's own host",
			Read: func(r assertionDecoder, v value, s *assertionSettings) { s.headers.Take(v, r.headers) }},
		{Name: "client", Form: "IP address", Default: "192.0.2.1",
			Doc:  "the address that the request appears to come from",
			Read: func(r assertionDecoder, v value, s *assertionSettings) { s.client.Take(v, r.client) }},
	},
}

func (r assertionDecoder) list(v value) (all []assertionSettings) {
	items := 0
	r.List(v, "a list of URLs", func(item value) {
		if items++; items == maxAssertions+1 {
			r.Errorf(item, "too many assertions (limit %d)", maxAssertions)
		}
		if items > maxAssertions {
			return
		}
		if s, ok := r.item(item); ok {
			all = append(all, s)
		}
	})
	return all
}

func (r assertionDecoder) item(v value) (s assertionSettings, ok bool) {
	s.at = v.Where()
	if v.Node.Kind == yaml.ScalarNode {
		s.url.Take(v, r.url)
		return s, s.url.IsSet()
	}
	if !assertionSection.ReadValid(r, v, &s) {
		return s, false
	}
	if !s.url.IsSet() {
		r.Errorf(v, "missing url: expected %s", assertionSection.Form)
		return s, false
	}

	a, size := s.message(), 0
	for _, h := range slices.Concat(a.Headers, a.ResponseHeaders) {
		size += len(h.Name) + len(h.Value)
	}
	switch {
	case size+len(a.Url) > maxAssertionBytes:
		r.Errorf(v, "the URL and headers are too long (limit %d bytes)", maxAssertionBytes)
	case s.contains.IsSet() && model.AllowsStatus(a, 101):
		r.Errorf(s.contains.At, "a WebSocket handshake has no body: remove the key")
	default:
		return s, true
	}
	return s, false
}

func (s *assertionSettings) message() *fleetv1.Assertion {
	return &fleetv1.Assertion{
		Url: s.url.Value.String(), Status: s.status.Value, Contains: s.contains.Value,
		Headers: s.headers.Value, ResponseHeaders: s.responseHeaders.Value,
		Client: s.client.Value, Line: uint32(s.at.Line),
	}
}

// url reads an assertion's URL. Its errors do not quote the value, which may contain a password.
func (r assertionDecoder) url(v value) (*url.URL, bool) {
	const form = "a URL such as https://example.com/cart"
	text, ok := r.Text(v, form)
	if !ok {
		return nil, false
	}

	u, err := url.Parse(text)
	switch {
	case len(text) > maxAssertionBytes:
		r.Errorf(v, "the URL is too long (limit %d bytes)", maxAssertionBytes)
	case strings.ContainsFunc(text, func(c rune) bool { return c == ' ' || syntax.IsControl(c) }):
		r.Errorf(v, "a URL cannot contain spaces: write %%20, or use a mapping for further keys")
	case err != nil || !slices.Contains([]string{"http", "https", "ws", "wss"}, u.Scheme) || u.Host == "":
		r.Errorf(v, "expected %s, which begins with http://, https://, ws:// or wss://", form)
	case u.User != nil:
		r.Errorf(v, "a URL cannot contain credentials: use headers: {Authorization: {file: NAME}}")
	default:
		return u, r.normalize(v, u)
	}
	return nil, false
}

// normalize gives u the form in which a browser would send it.
func (r assertionDecoder) normalize(v value, u *url.URL) bool {
	host, err := syntax.ParseHost(u.Hostname(), func(a syntax.Address) string { return a.HostAndPort() })
	if err != nil {
		r.Errorf(v, "%v", err)
		return false
	}
	if strings.Contains(host, ":") {
		host = "[" + host + "]"
	}
	if port := u.Port(); port != "" {
		if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
			r.Errorf(v, "invalid port: must be 1 to 65535")
			return false
		}
		host += ":" + port
	}

	var query strings.Builder
	for _, c := range []byte(u.RawQuery) {
		if c > '~' {
			query.WriteString(url.QueryEscape(string([]byte{c})))
		} else {
			query.WriteByte(c)
		}
	}
	u.Host, u.Path, u.RawQuery = host, cmp.Or(u.Path, "/"), query.String()
	u.Fragment, u.RawFragment = "", ""
	return true
}

func (r assertionDecoder) status(v value) (all []*resourcev1.StatusRange, ok bool) {
	if v.Node.Kind != yaml.SequenceNode {
		return healthCheckDecoder(r).statuses(v)
	}

	before := r.ErrorCount()
	r.List(v, "a list such as [200, 204]", func(item value) {
		ranges, _ := healthCheckDecoder(r).statuses(item)
		all = append(all, ranges...)
	})
	if n := len(v.Node.Content); n == 0 || n > syntax.MaxEdits {
		r.Errorf(v, "expected 1 to %d statuses", syntax.MaxEdits)
	}
	return all, r.ErrorCount() == before
}

func (r assertionDecoder) client(v value) (string, bool) {
	const form = "an IP address such as 10.0.0.7"
	text, ok := r.Text(v, form)
	if !ok {
		return "", false
	}

	address, err := netip.ParseAddr(text)
	if err != nil || address.Zone() != "" {
		r.Errorf(v, "%s is invalid: expected %s", quote(text), form)
		return "", false
	}
	return address.Unmap().String(), true
}

func (r assertionDecoder) headers(v value) ([]*fleetv1.AssertionHeader, bool) {
	return r.eachHeader(v, func(item value, h *fleetv1.AssertionHeader) {
		switch {
		case fixedFields[strings.ToLower(h.Name)] != "":
			r.Errorf(item, "%s cannot be set here: expected a header such as Authorization", quote(h.Name))
		case isSecret(item):
			h.Value, _ = r.secretValue(item, h.Name)
			h.Secret = true
		default:
			h.Value, _ = r.staticHeader(item, h.Name)
			h.Secret = model.CredentialName.MatchString(h.Name)
		}
	})
}

func (r assertionDecoder) responseHeaders(v value) ([]*fleetv1.AssertionHeader, bool) {
	return r.eachHeader(v, func(item value, h *fleetv1.AssertionHeader) {
		if r.IsBoolForText(item) { // as in Access-Control-Allow-Credentials: true
			h.Value = item.Node.Value
			r.Bool(item)
			return
		}
		h.Value, _ = r.Text(item, "the header's value")
	})
}

// eachHeader reads a mapping of headers, sorted by name. read sets a header's value.
func (r assertionDecoder) eachHeader(
	v value, read func(value, *fleetv1.AssertionHeader),
) (all []*fleetv1.AssertionHeader, ok bool) {
	before := r.ErrorCount()
	r.EachPair(v, "a mapping of header names to values", func(name string, item value) {
		at, found := slices.BinarySearchFunc(all, name, func(h *fleetv1.AssertionHeader, name string) int {
			return strings.Compare(strings.ToLower(h.Name), strings.ToLower(name))
		})
		switch {
		case r.ErrorCount() > before && len(all) == syntax.MaxEdits:
		case len(all) == syntax.MaxEdits:
			r.Errorf(item, "too many headers (limit %d)", syntax.MaxEdits)
		case !syntax.IsToken(name):
			r.Errorf(item, "invalid header name")
		case found:
			r.Errorf(item, "duplicate key (names are case-insensitive): remove one of them")
		default:
			all = slices.Insert(all, at, &fleetv1.AssertionHeader{Name: name})
			read(item, all[at])
		}
	})
	return all, r.ErrorCount() == before
}

// add adds the assertions to out, whose routes and listeners are complete.
func (r assertionDecoder) add(all []assertionSettings, ofTeam bool, out *model.Resources) {
	var router *opens.Router
	if len(all) > 0 && r.ErrorCount() == 0 {
		router = opens.NewRouter(out)
	}

	for _, s := range all {
		a := s.message()
		out.Assertions = append(out.Assertions, a)
		if ofTeam {
			r.checkTeamAssertion(&s)
		}
		succeeds := slices.ContainsFunc(model.ExpectedStatus(a),
			func(status *resourcev1.StatusRange) bool { return status.First < 300 })
		if router != nil && succeeds && !mayMatchRoute(router, out, &s) {
			r.Warnf(s.url.At, "no route matches this URL, so the assertion will fail")
		}
	}
}

// checkTeamAssertion rejects the settings with which a team could pose as another client or host.
func (r assertionDecoder) checkTeamAssertion(s *assertionSettings) {
	if s.client.IsSet() {
		r.Errorf(s.client.At, "is reserved for the cluster's config: a team's assertions come from 192.0.2.1")
	}
	for _, h := range s.headers.Value {
		name := strings.ReplaceAll(strings.ToLower(h.Name), "_", "-") // as CGI servers read it
		if strings.HasPrefix(name, "x-forwarded") || strings.HasSuffix(name, "-ip") ||
			name == "host" || name == "forwarded" || name == "via" || strings.HasPrefix(name, "x-original-") {
			r.Errorf(s.headers.At, "%s is reserved for the cluster's config: a team cannot set Host or a "+
				"forwarding header", quote(h.Name))
		}
	}
}

// mayMatchRoute reports whether any listener may have a route for the assertion.
func mayMatchRoute(router *opens.Router, config *model.Resources, s *assertionSettings) bool {
	path, err := syntax.NormalizePath(s.url.Value.EscapedPath())
	setsHost := slices.ContainsFunc(s.headers.Value,
		func(h *fleetv1.AssertionHeader) bool { return strings.EqualFold(h.Name, "Host") })
	if err != nil || setsHost || strings.Contains(path, ";") {
		return true
	}

	for listener := range config.Listeners() {
		if route, certain := router.Lookup(listener, s.url.Value.Hostname(), path); route != "" || !certain {
			return true
		}
	}
	return false
}
