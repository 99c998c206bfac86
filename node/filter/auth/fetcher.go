package auth

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/pyserve/pyserve/config/credentials"
	"github.com/pyserve/pyserve/node/pausable"
)

const (
	// fetchTimeout is the combined timeout for discovery and the key set download.
	fetchTimeout = 10 * time.Second
	maxFetchSize = 1 << 20 // bytes per response
	maxRedirects = 5
)

// fetcher downloads key sets in the background.
type fetcher struct {
	client *http.Client
	logger *slog.Logger
	ctx    context.Context
	cancel context.CancelFunc

	mu      sync.Mutex // serializes start and close
	running sync.WaitGroup
}

// newFetcher returns a fetcher that honors HTTPS_PROXY, because issuers are often on the internet.
func newFetcher(logger *slog.Logger) *fetcher {
	transport := http.DefaultTransport.(*http.Transport).Clone()
	f := &fetcher{logger: logger, client: &http.Client{Transport: transport, CheckRedirect: checkRedirect}}
	f.ctx, f.cancel = context.WithCancel(context.Background())
	return f
}

// clientFor returns a client that trusts only the CAs in a PEM bundle, or the system's if it is empty.
func (f *fetcher) clientFor(bundle []byte) (*http.Client, error) {
	if len(bundle) == 0 {
		return f.client, nil
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(bundle) {
		return nil, errors.New("ca_file: no valid certificate found")
	}

	transport := f.client.Transport.(*http.Transport).Clone()
	transport.TLSClientConfig = &tls.Config{RootCAs: roots}
	transport.DisableKeepAlives = true // nothing closes this client, and its requests are rare
	return &http.Client{Transport: transport, CheckRedirect: checkRedirect}, nil
}

func checkRedirect(next *http.Request, via []*http.Request) error {
	switch {
	case len(via) > maxRedirects:
		return errors.New("too many redirects")
	case via[0].URL.Scheme == "https" && next.URL.Scheme != "https":
		return errors.New("refusing to follow a redirect from https to http")
	}
	return nil
}

func (f *fetcher) close() {
	f.mu.Lock()
	f.cancel()
	f.mu.Unlock()
	f.running.Wait()
	f.client.CloseIdleConnections()
}

// start runs work in a goroutine. It returns false after close.
func (f *fetcher) start(work func()) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.ctx.Err() != nil {
		return false
	}
	f.running.Go(work)
	return true
}

// fetch downloads the keys of a remote source.
func (f *fetcher) fetch(client *http.Client, source keySource) (_ *fetchedKeys, err error) {
	ctx, cancel := pausable.WithTimeout(f.ctx, fetchTimeout)
	defer cancel()
	result, jwksURL := &fetchedKeys{}, source.jwksURL
	if source.discoveryURL != "" {
		if result.metadata, err = discover(ctx, client, source.discoveryURL); err != nil {
			return nil, fmt.Errorf("OIDC discovery: %w", err)
		}
		jwksURL = result.metadata.JWKSURI
	}
	body, err := get(ctx, client, jwksURL,
		http.Header{"Accept": {"application/jwk-set+json, application/json"}})
	if err != nil {
		return nil, fmt.Errorf("fetch key set: %w", err)
	}
	if result.keys, result.text, err = credentials.ParseTokenKeys(body, true); err != nil {
		return nil, fmt.Errorf("the response %w", err)
	}
	result.fetched = time.Now()
	return result, nil
}

// metadata describes a provider (OpenID Connect Discovery 1.0 section 3).
type metadata struct {
	Issuer        string `json:"issuer"`
	JWKSURI       string `json:"jwks_uri"`
	Authorization string `json:"authorization_endpoint"`
	Token         string `json:"token_endpoint"`
	UserInfo      string `json:"userinfo_endpoint"`
	EndSession    string `json:"end_session_endpoint"`

	// These have the type any, so that a malformed value cannot break auth.jwt.
	AuthMethods any `json:"token_endpoint_auth_methods_supported"`
	Prompts     any `json:"prompt_values_supported"`
	SendsIssuer any `json:"authorization_response_iss_parameter_supported"` // RFC 9207
}

// discover reads provider metadata. The issuer need not be a prefix of the configured URL: nodes often reach a provider
// at an internal address.
func discover(ctx context.Context, client *http.Client, discoveryURL string) (m metadata, err error) {
	body, err := get(ctx, client, discoveryURL, http.Header{"Accept": {"application/json"}})
	if err != nil {
		return m, err
	}
	if err := json.Unmarshal(bytes.TrimPrefix(body, []byte("\uFEFF")), &m); err != nil {
		return m, fmt.Errorf("invalid metadata: %w", err)
	}
	u, err := url.Parse(m.JWKSURI)
	switch {
	case m.Issuer == "":
		return m, errors.New("metadata has no issuer")
	case err != nil || u.Host == "":
		return m, errors.New("missing or invalid jwks_uri")
	case u.Scheme != "https" && strings.HasPrefix(strings.ToLower(discoveryURL), "https:"):
		return m, fmt.Errorf("jwks_uri %.200q does not use https", u.Redacted())
	}
	return m, nil
}

// get returns the body of a 200 response.
func get(ctx context.Context, client *http.Client, url string, header http.Header) ([]byte, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}
	request.Header = header
	response, err := client.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("unexpected status %d", response.StatusCode)
	}
	body, err := io.ReadAll(io.LimitReader(response.Body, maxFetchSize+1))
	if len(body) > maxFetchSize {
		return nil, fmt.Errorf("response exceeds %d bytes", maxFetchSize)
	}
	return body, err
}
