package acme

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"time"
)

// Limits of what an authority can cost. Its largest responses are certificate chains and directories.
const (
	maxResponse    = 1 << 20
	requestTimeout = 30 * time.Second
)

// transport limits the responses of an authority. It also records what the client library does not return: how long to wait
// after a refused request, and the time at the authority.
type transport struct {
	next  http.RoundTripper
	clock *clock
}

// newHTTPClient returns the client for an authority. It uses the proxy of the environment, because a control is often in a network without
// another way to the internet.
func newHTTPClient(a Authority, c *clock, wrap func(http.RoundTripper) http.RoundTripper) *http.Client {
	base := http.DefaultTransport.(*http.Transport).Clone()
	base.TLSClientConfig = &tls.Config{MinVersion: tls.VersionTLS12}
	if a.Roots != "" {
		base.TLSClientConfig.RootCAs = x509.NewCertPool()
		base.TLSClientConfig.RootCAs.AppendCertsFromPEM([]byte(a.Roots))
	}
	base.MaxIdleConnsPerHost = maxJobs
	var next http.RoundTripper = base
	if wrap != nil {
		next = wrap(next)
	}
	return &http.Client{Transport: &transport{next, c}, Timeout: requestTimeout}
}

// CloseIdleConnections is called by [http.Client.CloseIdleConnections].
func (t *transport) CloseIdleConnections() {
	(&http.Client{Transport: t.next}).CloseIdleConnections()
}

// refusalKey is the key of a *refusal in the context of a request.
type refusalKey struct{}

// refusal is how long the last response to a job asks it to wait; 0: it does not. The requests of a job follow one another.
type refusal struct{ retryAfter time.Duration }

func withRefusal(ctx context.Context) (context.Context, *refusal) {
	r := &refusal{}
	return context.WithValue(ctx, refusalKey{}, r), r
}

// RoundTrip implements [http.RoundTripper].
func (t *transport) RoundTrip(request *http.Request) (*http.Response, error) {
	response, err := t.next.RoundTrip(request)
	if err != nil {
		return nil, err
	}
	date, err := http.ParseTime(response.Header.Get("Date"))
	if err == nil {
		t.clock.correct(date)
	}
	if r, ok := request.Context().Value(refusalKey{}).(*refusal); ok {
		if r.retryAfter = 0; response.StatusCode >= 400 {
			r.retryAfter = retryAfter(response.Header.Get("Retry-After"), t.clock.now())
		}
	}
	response.Body = &boundedBody{response.Body, maxResponse}
	return response, nil
}

// retryAfter reads the Retry-After header: seconds, or a time. It returns 0 if there is none.
func retryAfter(text string, now time.Time) time.Duration {
	if seconds, err := strconv.Atoi(text); err == nil && seconds >= 0 {
		return time.Duration(min(seconds, int(maxRetryAfter/time.Second))) * time.Second
	}
	if at, err := http.ParseTime(text); err == nil {
		return min(max(at.Sub(now), 0), maxRetryAfter)
	}
	return 0
}

// boundedBody fails after left bytes.
type boundedBody struct {
	io.ReadCloser
	left int
}

func (b *boundedBody) Read(p []byte) (int, error) {
	if b.left <= 0 {
		return 0, fmt.Errorf("the response has more than %d KiB", maxResponse>>10)
	}
	n, err := b.ReadCloser.Read(p[:min(len(p), b.left)])
	b.left -= n
	return n, err
}
