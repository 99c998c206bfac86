package auth

import (
	"context"
	"net"
	"net/http"
	"time"
)

// UseDialer makes the Set open its connections with dial, which may limit them. Call it before New.
func (s *Set) UseDialer(dial func(ctx context.Context, network, address string) (net.Conn, error)) {
	use := func(t *http.Transport, timeout time.Duration) {
		t.DialContext = func(ctx context.Context, network, address string) (net.Conn, error) {
			ctx, cancel := context.WithTimeout(ctx, timeout) // a Transport detaches the dial from the request's deadline
			defer cancel()
			return dial(ctx, network, address)
		}
	}
	use(s.service, serviceConnectTimeout)
	use(s.unverifiedService, serviceConnectTimeout)
	use(s.fetcher.client.Transport.(*http.Transport), fetchTimeout)
}

// CloseIdle closes the idle connections to authentication services and issuers.
func (s *Set) CloseIdle() {
	s.service.CloseIdleConnections()
	s.unverifiedService.CloseIdleConnections()
	s.fetcher.client.CloseIdleConnections()
}
