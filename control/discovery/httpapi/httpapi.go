// Package httpapi provides the HTTP client and retry loop shared by the Consul and Kubernetes sources.
package httpapi

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"
)

const (
	minRetryDelay, maxRetryDelay = 250 * time.Millisecond, 5 * time.Second
	connectTimeout               = 5 * time.Second
	pingInterval                 = 15 * time.Second
	maxTokenBytes                = 64 << 10
	maxErrorBytes                = 1 << 10

	// MaxResponseBytes limits the size of a list or a watch event.
	MaxResponseBytes = 128 << 20
)

// Client sends GET requests to one server.
type Client struct {
	base      *url.URL
	authorize func(http.Header) error
	// Transport may be replaced before the first request. Redirects are not followed, since they could leak the token.
	Transport http.RoundTripper
}

// New returns a client for the server at rawURL. authorize adds the credentials to each request.
func New(rawURL string, config *tls.Config, authorize func(http.Header) error) (*Client, error) {
	base, err := url.Parse(rawURL)
	switch {
	case err != nil || base.Host == "" || base.Scheme != "http" && base.Scheme != "https":
		return nil, errors.New("invalid URL: must start with http:// or https://") // omit the URL, which may contain a secret
	case base.User != nil || base.RawQuery != "":
		return nil, errors.New("invalid URL: must not contain credentials or a query")
	}
	return &Client{base: base, authorize: authorize, Transport: &http.Transport{
		DialContext:     (&net.Dialer{Timeout: connectTimeout, KeepAlive: pingInterval}).DialContext,
		TLSClientConfig: config, TLSHandshakeTimeout: connectTimeout, IdleConnTimeout: time.Minute,
		ForceAttemptHTTP2: true, HTTP2: &http.HTTP2Config{SendPingTimeout: pingInterval},
	}}, nil
}

// CloseIdle closes idle connections.
func (c *Client) CloseIdle() { (&http.Client{Transport: c.Transport}).CloseIdleConnections() }

// StatusError reports a non-200 response.
type StatusError struct {
	Code int
	Body string // truncated
}

func (e *StatusError) Error() string {
	return fmt.Sprintf("%d %s: %.200q", e.Code, http.StatusText(e.Code), e.Body)
}

// Get returns a response with status 200, or an error. path is relative to the server's URL, and is not escaped.
func (c *Client) Get(ctx context.Context, path string, query url.Values) (*http.Response, error) {
	target := *c.base
	target.Path, target.RawPath, target.RawQuery = strings.TrimSuffix(target.Path, "/")+path, "", query.Encode()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, target.String(), nil)
	if err != nil {
		return nil, err
	}
	request.Header.Set("Accept", "application/json")
	request.Header.Set("User-Agent", "pyserve")
	if err := c.authorize(request.Header); err != nil {
		return nil, err
	}
	response, err := c.Transport.RoundTrip(request)
	if err != nil {
		return nil, err
	}
	if response.StatusCode != http.StatusOK {
		defer response.Body.Close()
		body, _ := io.ReadAll(io.LimitReader(response.Body, maxErrorBytes)) // on error, the status suffices
		return nil, &StatusError{response.StatusCode, strings.TrimSpace(string(body))}
	}
	return response, nil
}

// Retry calls watch until ctx is done, reporting each error and backing off between calls. watch must call
// succeeded after each valid response.
func Retry(ctx context.Context, watch func(succeeded func()) error, report func(error)) {
	for delay := minRetryDelay; ; delay = min(2*delay, maxRetryDelay) {
		err := watch(func() { delay = minRetryDelay })
		if ctx.Err() != nil {
			return
		}
		if err != nil {
			report(err)
		}
		if Pause(ctx, delay/2+rand.N(delay/2)) != nil {
			return
		}
	}
}

// Pause waits for d, or until ctx is done.
func Pause(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
	return ctx.Err()
}

// ReadToken reads a token from a file. Callers reread it for every request to support rotation.
func ReadToken(path string) (string, error) {
	f, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, maxTokenBytes+1))
	if err != nil {
		return "", err
	}
	token := string(bytes.TrimSpace(bytes.TrimPrefix(data, []byte("\ufeff"))))
	switch {
	case len(data) > maxTokenBytes:
		return "", fmt.Errorf("%s: file exceeds 64 KiB", path)
	case token == "":
		return "", fmt.Errorf("%s is empty", path)
	case strings.Contains(token, "\x00"):
		return "", fmt.Errorf("%s is UTF-16 or binary: save it as UTF-8", path)
	case strings.ContainsFunc(token, func(r rune) bool { return r <= ' ' || r > '~' || r == '"' || r == '\'' }):
		return "", fmt.Errorf("%s must contain only the token, without quotes, spaces or extra lines", path)
	}
	return token, nil
}

// CertPool returns a pool of the CA certificates in the PEM data.
func CertPool(pem []byte) (*x509.CertPool, error) {
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(bytes.TrimPrefix(pem, []byte("\ufeff"))) {
		return nil, errors.New("no PEM certificate found")
	}
	return pool, nil
}
