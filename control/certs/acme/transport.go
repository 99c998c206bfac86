package acme

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"time"

	rfc8555 "github.com/mholt/acmez/v3/acme"
)

const (
	maxResponse    = 1 << 20 // bytes; the largest responses are certificate chains
	requestTimeout = 30 * time.Second
)

// transport limits the size of a CA's responses and records details that the ACME library does not expose:
// the status code and the Retry-After and Date headers.
type transport struct {
	next  http.RoundTripper
	clock *clock
}

// newHTTPClient returns the client for a CA. It honors HTTPS_PROXY, since control nodes often have no direct
// internet access.
func newHTTPClient(ca CA, c *clock, wrap func(http.RoundTripper) http.RoundTripper) *http.Client {
	base := http.DefaultTransport.(*http.Transport).Clone()
	base.TLSClientConfig = &tls.Config{MinVersion: tls.VersionTLS12, RootCAs: ca.rootPool()}
	base.MaxIdleConnsPerHost = maxJobs
	var next http.RoundTripper = base
	if wrap != nil {
		next = wrap(next)
	}
	return &http.Client{Transport: &transport{next, c}, Timeout: requestTimeout}
}

// rootPool returns the roots that verify the ACME server, or nil for the system roots.
func (ca CA) rootPool() *x509.CertPool {
	if ca.Roots == "" {
		return nil
	}
	pool := x509.NewCertPool()
	if ca.AddSystemRoots {
		if system, err := x509.SystemCertPool(); err == nil { // a minimal container may have none
			pool = system
		}
	}
	pool.AppendCertsFromPEM([]byte(ca.Roots))
	return pool
}

// CloseIdleConnections is called by [http.Client.CloseIdleConnections].
func (t *transport) CloseIdleConnections() {
	(&http.Client{Transport: t.next}).CloseIdleConnections()
}

// lastResponseKey is the context key of a job's *lastResponse.
type lastResponseKey struct{}

// lastResponse describes the response to a job's latest request if it was an HTTP error, and is zero otherwise.
// A job's requests are sequential.
type lastResponse struct {
	status     int
	retryAfter time.Duration
}

// asProblem converts a 429 or 5xx response without a problem document, such as a CDN's error page, into an ACME
// serverInternal problem. Other errors are returned unchanged.
func (r *lastResponse) asProblem(err error) error {
	if (r.status == http.StatusTooManyRequests || r.status >= 500) && isOutage(err) && !errors.As(err, new(rfc8555.Problem)) {
		detail := fmt.Sprintf("HTTP %d %s", r.status, http.StatusText(r.status))
		return rfc8555.Problem{Type: rfc8555.ProblemTypeServerInternal, Status: r.status, Detail: detail}
	}
	return err
}

// RoundTrip implements [http.RoundTripper].
func (t *transport) RoundTrip(request *http.Request) (*http.Response, error) {
	last, ok := request.Context().Value(lastResponseKey{}).(*lastResponse)
	if !ok {
		last = new(lastResponse)
	}
	*last = lastResponse{}
	response, err := t.next.RoundTrip(request)
	if err != nil {
		return nil, err
	}
	if date, err := http.ParseTime(response.Header.Get("Date")); err == nil {
		t.clock.correct(date)
	}
	if response.StatusCode >= 400 {
		*last = lastResponse{response.StatusCode, parseRetryAfter(response.Header.Get("Retry-After"), t.clock.now())}
	}
	response.Body = &boundedBody{response.Body, maxResponse}
	return response, nil
}

// parseRetryAfter parses a Retry-After value, either seconds or an HTTP date. It returns 0 for a missing or
// malformed header.
func parseRetryAfter(text string, now time.Time) time.Duration {
	if seconds, err := strconv.Atoi(text); err == nil && seconds >= 0 {
		return time.Duration(min(seconds, int(maxRetryAfter/time.Second))) * time.Second
	}
	if at, err := http.ParseTime(text); err == nil {
		return min(max(at.Sub(now), 0), maxRetryAfter)
	}
	return 0
}

// boundedBody is a response body that returns an error once its size limit is reached.
type boundedBody struct {
	io.ReadCloser
	left int
}

func (b *boundedBody) Read(p []byte) (int, error) {
	if b.left <= 0 {
		return 0, fmt.Errorf("response larger than %d KiB", maxResponse>>10)
	}
	n, err := b.ReadCloser.Read(p[:min(len(p), b.left)])
	b.left -= n
	return n, err
}
