package proxy_test

import (
	"crypto/tls"
	"net/http"
	"testing"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/protobuf/types/known/durationpb"

	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// answersWithin sets the response header timeout of s.
func answersWithin(within time.Duration, s Site) Site {
	s.Route.Timeouts = &resourcev1.Timeouts{ResponseHeader: durationpb.New(within)}
	return s
}

// client returns an HTTP client that neither follows redirects nor decompresses bodies.
func client(t testing.TB, config *tls.Config) *http.Client {
	t.Helper()
	transport := &http.Transport{DisableCompression: true, TLSClientConfig: config, ForceAttemptHTTP2: config != nil}
	t.Cleanup(transport.CloseIdleConnections)
	return &http.Client{
		Transport:     transport,
		Timeout:       time.Minute,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
}
