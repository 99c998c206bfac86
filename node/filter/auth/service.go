package auth

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/filter/rewrite"
	"github.com/pyserve/pyserve/node/pausable"
	"github.com/pyserve/pyserve/node/wire/http1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

const (
	// serviceTimeout is the timeout for the whole exchange with an authentication service.
	serviceTimeout = 10 * time.Second
	// serviceConnectTimeout applies separately to the dial and the TLS handshake.
	serviceConnectTimeout = 5 * time.Second
	// maxServiceBody is the maximum size in bytes of a buffered response body.
	maxServiceBody = 1 << 20
	maxServiceHead = 64 << 10
)

// newServiceTransport returns the transport for authentication services. It ignores HTTP_PROXY, because such proxies
// rarely reach internal addresses.
func newServiceTransport() *http.Transport {
	return &http.Transport{
		DialContext:         (&net.Dialer{Timeout: serviceConnectTimeout}).DialContext,
		TLSClientConfig:     &tls.Config{MinVersion: tls.VersionTLS12},
		TLSHandshakeTimeout: serviceConnectTimeout,
		MaxIdleConnsPerHost: 100, IdleConnTimeout: time.Minute,
		MaxConnsPerHost:        1000, // additional requests wait; Set.UseDialer can set a lower limit
		MaxResponseHeaderBytes: maxServiceHead,
		DisableCompression:     true, // the body is relayed unchanged
		ForceAttemptHTTP2:      true,
	}
}

// forwardAuth delegates each request to an authentication service, like Traefik's forwardAuth and nginx's auth_request.
type forwardAuth struct {
	url        *url.URL
	sent       []string            // request_headers; nil selects the default set
	kept       []string            // response_headers
	set        []*resourcev1.Field // headers
	edits      *rewrite.Edits      // compiled from set; nil if it is empty
	login      rewrite.Template    // nil if unset
	relay      bool
	connection http.RoundTripper
}

func newForwardAuth(m *resourcev1.ForwardAuth, connection http.RoundTripper) (*forwardAuth, error) {
	u, err := url.Parse(m.GetUrl())
	if err != nil || u.Host == "" {
		return nil, errors.New("url: not an absolute URL")
	}

	f := &forwardAuth{
		url: u, sent: m.GetRequestHeaders(), kept: m.GetResponseHeaders(), set: m.GetHeaders(),
		relay: m.Relay == nil || m.GetRelay(), connection: connection,
	}
	if m.GetLoginUrl() != "" {
		if f.login, err = rewrite.Compile(nil, m.GetLoginUrl()); err != nil {
			return nil, fmt.Errorf("login_url: %w", err)
		}
	}
	f.edits, err = rewrite.NewHeaders("headers", f.set)
	return f, err
}

func (f *forwardAuth) traits() traits {
	return traits{usesService: true, identity: f.kept, sent: f.sent}
}

func (f *forwardAuth) authenticate(r *Request) (Identity, *Refusal) {
	header := f.header(r)
	if err := f.setHeaders(header, r); err != nil {
		return Identity{}, &Refusal{
			Status: http.StatusRequestHeaderFieldsTooLarge, Message: filter.TooLongMessage, Err: err,
		}
	}

	identity, refusal := f.call(r, header)
	if refusal != nil && !f.relay && refusal.Status >= http.StatusInternalServerError {
		refusal.Status = http.StatusInternalServerError
	}
	return identity, refusal
}

// call sends the request to the service, and interprets the response.
func (f *forwardAuth) call(r *Request, header http.Header) (Identity, *Refusal) {
	ctx, cancel := pausable.WithTimeout(context.Background(), serviceTimeout)
	defer cancel()
	request := &http.Request{
		Method: http.MethodGet, URL: f.url, Host: f.url.Host, Header: header,
		Proto: "HTTP/1.1", ProtoMajor: 1, ProtoMinor: 1,
	}
	response, err := f.connection.RoundTrip(request.WithContext(ctx))
	if err != nil {
		return Identity{}, serviceFailure(err)
	}
	defer response.Body.Close()

	body, err := io.ReadAll(io.LimitReader(response.Body, maxServiceBody+1))
	switch {
	case err != nil:
		return Identity{}, serviceFailure(err)
	case response.StatusCode/100 == 2:
		return f.identity(response.Header)
	}
	return Identity{}, f.refusal(r, response, body)
}

// refusal converts the service's non-2xx response.
func (f *forwardAuth) refusal(r *Request, response *http.Response, body []byte) *Refusal {
	status := response.StatusCode
	rejected := fmt.Errorf("authentication service responded with status %d", status)
	switch {
	case status == http.StatusUnauthorized && f.login != nil:
		return f.redirectToLogin(r, response.Header)
	case status == http.StatusUnauthorized && !f.relay:
		refusal := unauthorized(loginRequired,
			strings.Join(response.Header.Values("WWW-Authenticate"), ", "), rejected)
		refusal.Cookies = response.Header["Set-Cookie"]
		return refusal
	case status == http.StatusForbidden && !f.relay:
		return &Refusal{
			Status: status, Message: "Access is denied.", Err: rejected,
			Cookies: response.Header["Set-Cookie"],
		}
	case !f.relay || status < 300 || status > 599:
		return serviceFailure(fmt.Errorf("unexpected status %d", status))
	case len(body) > maxServiceBody:
		return serviceFailure(fmt.Errorf("response exceeds %d bytes", maxServiceBody))
	}
	return &Refusal{
		Status: status, Message: loginRequired,
		Response: &Response{responseLines(response.Header), body}, Err: rejected,
	}
}

// serviceFailure returns the Refusal to send when the authentication service does not respond or its response is
// invalid.
func serviceFailure(err error) *Refusal {
	status, message := http.StatusBadGateway, "The authentication service failed."
	var netErr net.Error
	switch {
	case errors.Is(err, syscall.EMFILE):
		status, message = http.StatusServiceUnavailable, "The proxy has no free connection to the authentication service."
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, os.ErrDeadlineExceeded),
		errors.As(err, &netErr) && netErr.Timeout():
		status, message = http.StatusGatewayTimeout, "The authentication service did not respond in time."
	}
	return &Refusal{Status: status, Message: message, Err: fmt.Errorf("call authentication service: %w", err)}
}

var (
	// neverForwarded are the end-to-end headers that frame the client's request or that the proxy sets
	// itself. The config parser warns if request_headers lists a header that is never sent.
	neverForwarded = []string{
		"content-length", "expect", "host", "trailer", "x-forwarded-for", "x-forwarded-host", "x-forwarded-method",
		"x-forwarded-proto", "x-forwarded-uri", "x-original-method", "x-original-uri", "x-original-url", "x-real-ip",
		"x-request-id",
	}
	// forwardedIfListed holds the headers that are forwarded only if listed. They describe the request body
	// or the backend's response, neither of which the service sees.
	forwardedIfListed = []string{
		"content-encoding", "content-type", "if-match", "if-modified-since", "if-none-match", "if-range",
		"if-unmodified-since", "max-forwards", "range",
	}
)

// forwards reports whether header i of r is forwarded to the authentication service.
func (f *forwardAuth) forwards(r *Request, i int) bool {
	field, name := r.List()[i], strings.ToLower(string(r.Name(i)))
	folded := strings.ReplaceAll(name, "_", "-") // CGI and WSGI applications cannot tell the two apart
	fromProxy := folded == "forwarded" || strings.HasPrefix(folded, "x-forwarded-")
	switch {
	case field.ID == http1.Via:
		return true
	case field.Hop && field.ID != http1.ProxyAuthorization: // the service authenticates on the proxy's behalf
		return false
	case slices.Contains(neverForwarded, folded), fromProxy && !r.Client.Trusted:
		return false
	case f.sent != nil:
		return slices.ContainsFunc(f.sent, func(listed string) bool { return strings.EqualFold(listed, name) })
	}
	return name == folded && !fromProxy && !strings.HasPrefix(name, "x-original-") && !slices.Contains(forwardedIfListed, name)
}

// header returns the request headers to send to the forward auth service.
func (f *forwardAuth) header(r *Request) http.Header {
	h := make(http.Header, r.Len()+12)
	for i := range r.List() {
		if f.forwards(r, i) {
			h.Add(string(r.Name(i)), string(r.Value(i)))
		}
	}
	// Via breaks the loop that forms if the service is behind a route that it protects.
	h["Via"] = append(h["Via"], r.Via)
	for line := range strings.Lines(string(r.Client.Append(nil, r.Request, nil))) {
		name, value, _ := strings.Cut(strings.TrimRight(line, "\r\n"), ": ")
		h.Set(name, value)
	}
	target, method := originalTarget(r), string(r.MethodName())
	h.Set("X-Forwarded-Method", method)
	h.Set("X-Forwarded-Uri", target)
	h.Set("X-Original-Method", method)
	h.Set("X-Original-Uri", target)
	h.Set("X-Original-Url", originalURL(r))
	if r.Trace != nil {
		h.Set("Traceparent", string(r.Trace.AppendParent(nil)))
		if !r.Trace.Continues() {
			delete(h, "Tracestate")
		}
	}
	if h["User-Agent"] == nil {
		h["User-Agent"] = nil // suppresses net/http's default
	}
	return h
}

func originalTarget(r *Request) string {
	if query, ok := r.Query(); ok {
		return string(r.Path) + "?" + string(query)
	}
	return string(r.Path)
}

func originalURL(r *Request) string {
	return string(r.Client.Scheme) + "://" + string(r.Client.Host) + originalTarget(r)
}

// setHeaders applies auth.forward.headers to h.
func (f *forwardAuth) setHeaders(h http.Header, r *Request) error {
	if f.edits == nil {
		return nil
	}
	lines, err := f.edits.Apply(nil, 0, r.variables())
	if err != nil {
		return err
	}

	for _, field := range f.set {
		h[http.CanonicalHeaderKey(field.GetName())] = nil // unlike Del, suppresses net/http's User-Agent
	}
	for name, value := range (&filter.Header{Buf: lines}).All {
		h.Set(string(name), string(value))
	}
	return nil
}

// identity extracts the client's identity from the headers of the authentication service's 2xx response.
func (f *forwardAuth) identity(h http.Header) (Identity, *Refusal) {
	identity := Identity{Cookies: h["Set-Cookie"], Fields: make([]Field, 0, len(f.kept))}
	for _, name := range f.kept {
		field := Field{Name: name}
		if values := h.Values(name); values != nil {
			field.Value = []byte(strings.Join(values, ", "))
		}
		if http1.CheckValue(field.Value) != nil {
			return Identity{}, serviceFailure(fmt.Errorf("invalid value for header %s", name))
		}
		if identity.User == "" && isUserHeader(name) {
			identity.User = string(field.Value)
		}
		if identity.ID == "" && isIDHeader(name) {
			identity.ID = string(field.Value)
		}
		identity.Fields = append(identity.Fields, field)
	}
	return identity, nil
}

// isUserHeader reports whether a header conventionally holds the user name, such as Remote-User, X-Auth-Request-User or
// X-authentik-username.
func isUserHeader(field string) bool {
	field = strings.ToLower(field)
	return strings.HasSuffix(field, "-user") || strings.HasSuffix(field, "-username")
}

// isIDHeader reports whether a header conventionally holds a user's ID or email address, such as X-User-Id,
// X-authentik-uid or Remote-Email.
func isIDHeader(field string) bool {
	field = strings.ToLower(field)
	return strings.HasSuffix(field, "-user-id") || strings.HasSuffix(field, "-uid") || strings.HasSuffix(field, "-email")
}

// droppedHeaders lists the hop-by-hop response headers and the headers that the proxy sets itself.
var droppedHeaders = []string{
	"Alt-Svc", "Connection", "Content-Length", "Date", "Keep-Alive", "Proxy-Connection", "Te", "Trailer",
	"Transfer-Encoding", "Upgrade",
}

// responseLines encodes the service's response headers for the client.
func responseLines(h http.Header) (out []byte) {
	for _, name := range slices.Sorted(maps.Keys(h)) {
		if slices.Contains(droppedHeaders, name) {
			continue
		}
		for _, value := range h[name] {
			if with, err := http1.AppendField(out, name, value); err == nil {
				out = with
			}
		}
	}
	return out
}
