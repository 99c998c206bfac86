// Package cors decides which web pages may use a route from a browser, and writes the header fields that say so
// (https://fetch.spec.whatwg.org/#http-cors-protocol).
//
// It does not refuse requests: a browser sends most of them before it reads the fields, and other clients ignore them. WebSockets are not part
// of the protocol; a backend that authenticates them by cookies has to compare Origin itself.
package cors

import (
	"bytes"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/wire/http1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Policy is the compiled cors section of a route. It is immutable and safe for concurrent use.
type Policy struct {
	everyone bool
	origins  []string
	sites    []site
	// The lists are those of the fields; empty: the route has none. "*" stands for whatever the browser asks for.
	methods, headers, exposed string
	exposedToRPC              string // exposed and rpcFields
	credentials               bool
	maxAge                    string
}

// site is every origin whose host is below a domain: scheme is "https://", and domain is ".example.com" or ".example.com:8443".
type site struct{ scheme, domain string }

const anything = "*"

// New compiles a policy.
func New(c *resourcev1.Cors) *Policy {
	p := &Policy{
		methods: strings.Join(c.GetMethods(), ", "), headers: strings.Join(c.GetHeaders(), ", "), exposed: strings.Join(c.GetExpose(), ", "),
		credentials: c.GetCredentials(), maxAge: strconv.FormatInt(int64(c.GetMaxAge().AsDuration().Seconds()), 10),
	}
	if p.exposedToRPC = p.exposed; p.exposed != anything {
		p.exposedToRPC = strings.TrimPrefix(p.exposed+", "+rpcFields, ", ")
	}
	for _, origin := range c.GetOrigins() {
		scheme, domain, isSite := strings.Cut(origin, "*")
		switch {
		case origin == anything:
			p.everyone = true
		case isSite:
			p.sites = append(p.sites, site{scheme, domain})
		default:
			p.origins = append(p.origins, origin)
		}
	}
	return p
}

// Allows reports whether pages of an origin may read responses. Browsers send origins in lower case and without a default port.
func (p *Policy) Allows(origin []byte) bool {
	if len(origin) == 0 {
		return false
	}
	return p.everyone || slices.Contains(p.origins, string(origin)) ||
		slices.ContainsFunc(p.sites, func(s site) bool { return s.has(origin) })
}

func (s site) has(origin []byte) bool {
	rest, isScheme := bytes.CutPrefix(origin, []byte(s.scheme))
	name, isBelow := bytes.CutSuffix(rest, []byte(s.domain))
	return isScheme && isBelow && len(name) > 0 && bytes.IndexFunc(name, notInName) < 0
}

// notInName reports whether a character does not occur in the names of a host. An origin of another kind, such as a scheme with a path, must not
// match because of its end.
func notInName(c rune) bool {
	return (c < 'a' || c > 'z') && (c < '0' || c > '9') && c != '-' && c != '.' && c != '_'
}

const (
	methodAsked  = "access-control-request-method"
	headersAsked = "access-control-request-headers"
)

// Announced returns the method that a preflight asks for. It is nil if r is none: an OPTIONS request without this field is for the backend.
func Announced(r *http1.Request) []byte {
	if r.Method != http1.OPTIONS || !r.Has(http1.Origin) {
		return nil
	}
	if method := r.EndToEnd(methodAsked); len(method) > 0 {
		return method
	}
	return nil
}

// AppendPreflight appends the fields of the response to a preflight. It returns false if the page's origin is not allowed. A method or header
// that is not allowed is no reason to refuse: the browser compares the lists, and names what is missing to the page's developer.
func (p *Policy) AppendPreflight(out []byte, r *http1.Request) (_ []byte, allowed bool) {
	if !p.Allows(r.Get(http1.Origin)) {
		return out, false
	}
	out = p.appendOrigin(out, r)
	out = appendList(out, "Access-Control-Allow-Methods: ", p.methods, r, methodAsked)
	out = appendList(out, "Access-Control-Allow-Headers: ", p.headers, r, headersAsked)
	out = append(append(out, "Access-Control-Max-Age: "...), p.maxAge...)
	return append(out, "\r\nVary: Origin, Access-Control-Request-Method, Access-Control-Request-Headers\r\n"...), true
}

// appendList appends a field with a list. For "*", it is what the browser asks for: with credentials, browsers take "*" literally, and it never
// includes Authorization.
func appendList(out []byte, field, list string, r *http1.Request, asked string) []byte {
	if list != anything {
		if list == "" {
			return out
		}
		return append(append(append(out, field...), list...), "\r\n"...)
	}
	for i := r.Lookup(asked, 0); i >= 0; i = r.Lookup(asked, i+1) {
		if value := r.Value(i); len(value) > 0 {
			out = append(append(append(out, field...), value...), "\r\n"...)
		}
	}
	return out
}

func (p *Policy) appendOrigin(out []byte, r *http1.Request) []byte {
	out = append(out, "Access-Control-Allow-Origin: "...)
	if p.everyone {
		return append(out, "*\r\n"...) // never with credentials: the parser refuses both together
	}
	out = append(append(out, r.Get(http1.Origin)...), "\r\n"...)
	if p.credentials {
		out = append(out, "Access-Control-Allow-Credentials: true\r\n"...)
	}
	return out
}

// isField reports whether a response field belongs to the protocol. The policy replaces those of the backend.
func isField(name []byte) bool {
	const prefix = "access-control-"
	return len(name) > len(prefix) && http1.EqualFold(name[:len(prefix)], prefix)
}

// rpcFields have the result of a gRPC-Web call that fails before its first message. Its clients cannot work without them.
const rpcFields = "Grpc-Status, Grpc-Message, Grpc-Status-Details-Bin"

// AppendFields appends the fields of a response that is not one to a preflight. There are none for other origins than the allowed ones.
func (p *Policy) AppendFields(out []byte, r *http1.Request) []byte {
	if !p.everyone && !p.Allows(r.Get(http1.Origin)) {
		return out
	}
	out = p.appendOrigin(out, r)
	exposed := p.exposed
	if isRPC(r) {
		exposed = p.exposedToRPC
	}
	if exposed == "" {
		return out
	}
	return append(append(append(out, "Access-Control-Expose-Headers: "...), exposed...), "\r\n"...)
}

func isRPC(r *http1.Request) bool {
	const prefix = "application/grpc-web"
	kind := r.Get(http1.ContentType)
	return len(kind) >= len(prefix) && http1.EqualFold(kind[:len(prefix)], prefix)
}

// FilterRequest responds to preflights.
func (p *Policy) FilterRequest(c *filter.Context) *filter.Response {
	c.OriginAllowed = p.Allows(c.Request.Get(http1.Origin))
	switch {
	case Announced(c.Request) == nil:
		return nil
	case !c.OriginAllowed:
		return c.Reject(http.StatusForbidden, "Pages of this origin cannot use this URL.", nil)
	}
	r := c.Respond(http.StatusNoContent, nil)
	r.Header.Buf, _ = p.AppendPreflight(r.Header.Buf, c.Request)
	return r
}

// FilterResponse replaces the CORS headers of a non-preflight response. Errors get them too, so that a page can read
// why its request failed.
func (p *Policy) FilterResponse(c *filter.Context, r *filter.Response) error {
	if r.Status == http.StatusSwitchingProtocols || Announced(c.Request) != nil {
		return nil
	}
	r.Header.DelFunc(isField)
	r.Header.Buf = p.AppendFields(r.Header.Buf, c.Request)
	if !p.everyone { // also without an Origin header, for caches
		r.Header.AddVary("Origin")
	}
	return nil
}
