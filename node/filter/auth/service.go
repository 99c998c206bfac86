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

	"github.com/pyserve/pyserve/node/wire/http1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

const (
	// serviceTimeout is for the whole request to an authentication service, with its response.
	serviceTimeout = 10 * time.Second
	// serviceConnectTimeout is for DNS, TCP and TLS, each.
	serviceConnectTimeout = 5 * time.Second
	// maxServiceBody is the maximum length of a response that the client gets, in bytes. It is in memory until it is sent.
	maxServiceBody = 1 << 20
	maxServiceHead = 64 << 10
)

// newServiceTransport returns the connections to authentication services. It uses no proxy of the environment, which does not reach internal addresses.
func newServiceTransport() *http.Transport {
	return &http.Transport{
		DialContext:         (&net.Dialer{Timeout: serviceConnectTimeout}).DialContext,
		TLSClientConfig:     &tls.Config{MinVersion: tls.VersionTLS12},
		TLSHandshakeTimeout: serviceConnectTimeout,
		MaxIdleConnsPerHost: 100, IdleConnTimeout: time.Minute,
		MaxConnsPerHost:        1000, // further requests wait; Set.UseDialer can set a lower limit
		MaxResponseHeaderBytes: maxServiceHead,
		DisableCompression:     true, // the client gets the body as it comes
		ForceAttemptHTTP2:      true,
	}
}

// forwardAuth sends a request to an authentication service for each request of a client, as Traefik's forwardAuth and nginx's auth_request do.
type forwardAuth struct {
	url        *url.URL
	sent       []string // names of the client's fields for the service; nil: all
	kept       []string // names of the service's fields for the backend
	connection http.RoundTripper
}

func newForwardAuth(m *resourcev1.ForwardAuth, connection http.RoundTripper) (*forwardAuth, error) {
	u, err := url.Parse(m.GetUrl())
	if err != nil || u.Host == "" {
		return nil, errors.New("url: it is not an absolute URL")
	}
	return &forwardAuth{url: u, sent: m.GetRequestHeaders(), kept: m.GetResponseHeaders(), connection: connection}, nil
}

func (f *forwardAuth) authenticate(r *Request) (Identity, *Refusal) {
	ctx, cancel := context.WithTimeout(context.Background(), serviceTimeout)
	defer cancel()
	request := (&http.Request{Method: http.MethodGet, URL: f.url, Host: f.url.Host, Header: f.header(r), Proto: "HTTP/1.1", ProtoMajor: 1, ProtoMinor: 1}).WithContext(ctx)
	response, err := f.connection.RoundTrip(request)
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
	case len(body) > maxServiceBody:
		return Identity{}, serviceFailure(fmt.Errorf("the response has more than %d bytes", maxServiceBody))
	case response.StatusCode < 300 || response.StatusCode > 599:
		return Identity{}, serviceFailure(fmt.Errorf("the response has status %d", response.StatusCode))
	}
	return Identity{}, &Refusal{
		Status: response.StatusCode, Sentence: loginRequired, Err: fmt.Errorf("the authentication service has responded with %d", response.StatusCode),
		Response: &Response{responseLines(response.Header), body},
	}
}

// serviceFailure is the refusal if there is no valid response of the service.
func serviceFailure(err error) *Refusal {
	refusal := &Refusal{Status: http.StatusBadGateway, Sentence: "The authentication service has failed.", Err: fmt.Errorf("send a request to the authentication service: %w", err)}
	var network net.Error
	if errors.Is(err, syscall.EMFILE) {
		refusal.Status, refusal.Sentence = http.StatusServiceUnavailable, "The proxy has no free connection to the authentication service."
	} else if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, os.ErrDeadlineExceeded) || errors.As(err, &network) && network.Timeout() {
		refusal.Status, refusal.Sentence = http.StatusGatewayTimeout, "The authentication service did not respond in time."
	}
	return refusal
}

// notForService are fields about the body, which the service does not get, and conditions and ranges, which are about the backend's response.
var notForService = []string{"Content-Length", "Content-Type", "Content-Encoding", "Expect", "If-Match", "If-None-Match", "If-Modified-Since",
	"If-Unmodified-Since", "If-Range", "Range", "Max-Forwards", "Host"}

// header returns the fields for the service. Those that describe the request are always the proxy's own.
func (f *forwardAuth) header(r *Request) http.Header {
	h := make(http.Header, r.Len()+12)
	for i, field := range r.List() {
		name := http.CanonicalHeaderKey(string(r.Name(i)))
		switch {
		case field.ID == http1.Via:
			h[name] = append(h[name], string(r.Value(i))) // also the fields that f.sent has, see below
		case field.Hop || field.ID == http1.Lookalike || strings.HasPrefix(name, "X-Forwarded-") || strings.HasPrefix(name, "X-Original-"):
		case slices.Contains(notForService, name) || name == "Forwarded" || strings.Contains(name, "_"):
		case f.sent != nil && !slices.ContainsFunc(f.sent, func(sent string) bool { return strings.EqualFold(sent, name) }):
		default:
			h[name] = append(h[name], string(r.Value(i)))
		}
	}
	// The service can be behind this proxy, on a route that sends its requests to the service. Via ends that loop.
	h["Via"] = append(h["Via"], r.Via)
	for line := range strings.Lines(string(r.Client.Append(nil, r.Request, nil))) {
		name, value, _ := strings.Cut(strings.TrimRight(line, "\r\n"), ": ")
		h.Set(name, value)
	}
	target, method := string(r.Path), string(r.MethodName())
	if query, ok := r.Query(); ok {
		target += "?" + string(query)
	}
	h.Set("X-Forwarded-Method", method)
	h.Set("X-Forwarded-Uri", target)
	h.Set("X-Original-Method", method)
	h.Set("X-Original-Uri", target)
	h.Set("X-Original-Url", string(r.Client.Scheme)+"://"+string(r.Client.Host)+target)
	if r.Trace != nil {
		h.Set("Traceparent", string(r.Trace.AppendParent(nil)))
		if !r.Trace.Continues() {
			delete(h, "Tracestate")
		}
	}
	if h["User-Agent"] == nil {
		h["User-Agent"] = nil // otherwise the library sends its own
	}
	return h
}

// identity reads the response to a client that may come in.
func (f *forwardAuth) identity(h http.Header) (Identity, *Refusal) {
	identity := Identity{Cookies: h["Set-Cookie"], Fields: make([]Field, 0, len(f.kept))}
	for _, name := range f.kept {
		field := Field{Name: name}
		if values := h.Values(name); values != nil {
			field.Value = []byte(strings.Join(values, ", "))
		}
		if http1.CheckValue(field.Value) != nil {
			return Identity{}, serviceFailure(fmt.Errorf("the field %s has an invalid value", name))
		}
		if identity.User == "" && namesUser(name) {
			identity.User = string(field.Value)
		}
		identity.Fields = append(identity.Fields, field)
	}
	return identity, nil
}

// namesUser reports whether a field has the user's name by the conventions of authentication services: Remote-User, X-Auth-Request-User,
// X-authentik-username.
func namesUser(field string) bool {
	field = strings.ToLower(field)
	return strings.HasSuffix(field, "-user") || strings.HasSuffix(field, "-username")
}

// notFromService are fields that the proxy writes itself, or that are about the connection to the service.
var notFromService = []string{"Connection", "Content-Length", "Date", "Keep-Alive", "Proxy-Connection", "Te", "Trailer", "Transfer-Encoding", "Upgrade", "Alt-Svc"}

// responseLines returns the fields of a response for the client.
func responseLines(h http.Header) (out []byte) {
	for _, name := range slices.Sorted(maps.Keys(h)) {
		if slices.Contains(notFromService, name) {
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
