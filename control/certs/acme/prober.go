package acme

import (
	"bytes"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

const (
	// maxRedirects is the number of redirects that Let's Encrypt follows.
	maxRedirects = 10
	// maxTokenResponse limits the response body, in bytes. Whitespace may follow the token (RFC
	// 8555 section 8.3).
	maxTokenResponse = 128
)

// prober validates the pre-check's challenge as a CA would. Its probes report whether an address serves the
// challenge, and return an error if the address does not respond.
type prober struct {
	network   hostNetwork
	resolver  string
	userAgent string
	nodes     []netip.Addr // the nodes' public addresses
	token     *fleetv1.Challenge
}

// lookup returns a name's addresses, IPv4 first.
func (p *prober) lookup(ctx context.Context, name string) ([]netip.Addr, error) {
	addresses, err := p.network.lookup(ctx, p.resolver, name)
	for i, a := range addresses {
		addresses[i] = a.Unmap()
	}
	slices.SortFunc(addresses, netip.Addr.Compare)
	return addresses, err
}

// mayContact excludes link-local addresses, such as those of metadata services.
func mayContact(a netip.Addr) bool { return a.IsGlobalUnicast() || a.IsLoopback() }

// sharedAddresses is the range of carrier-grade NAT (RFC 6598), which VPNs and clouds use internally.
var sharedAddresses = netip.MustParsePrefix("100.64.0.0/10")

func isPublic(a netip.Addr) bool {
	return a.IsGlobalUnicast() && !a.IsPrivate() && !sharedAddresses.Contains(a)
}

// handshake probes tls-alpn-01.
func (p *prober) handshake(ctx context.Context, name string, a netip.Addr) (bool, error) {
	if !mayContact(a) {
		return false, nil
	}
	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()

	digest := sha256.Sum256([]byte(p.token.GetKeyAuthorization()))
	for _, serverName := range []string{name, checkName} { // nodes before 0.5.0 respond only to checkName
		leaf, err := p.network.handshake(ctx, netip.AddrPortFrom(a, 443), serverName)
		if err != nil {
			return false, err
		}
		if leaf != nil && bytes.Contains(leaf.Raw, digest[:]) {
			return true, nil
		}
	}
	return false, nil
}

// fetchToken probes http-01.
func (p *prober) fetchToken(ctx context.Context, name string, a netip.Addr) (bool, error) {
	return p.fetch(ctx, &url.URL{Scheme: "http", Host: name, Path: p.tokenPath()}, a, maxRedirects)
}

func (p *prober) tokenPath() string { return "/.well-known/acme-challenge/" + p.token.GetToken() }

// fetch requests a URL from an address, and follows at most the given number of redirects.
func (p *prober) fetch(ctx context.Context, u *url.URL, a netip.Addr, redirects int) (bool, error) {
	port := portOf(u)
	if port == 0 || !mayContact(a) {
		return false, nil
	}
	target := *u
	target.Host = netip.AddrPortFrom(a, port).String()
	requestCtx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	request, err := http.NewRequestWithContext(requestCtx, http.MethodGet, target.String(), nil)
	if err != nil {
		return false, err
	}
	request.Host = u.Host
	request.Header.Set("User-Agent", p.userAgent)

	response, err := p.network.RoundTrip(request)
	if err != nil {
		return false, err
	}
	defer response.Body.Close()
	if location := response.Header.Get("Location"); response.StatusCode/100 == 3 && location != "" {
		next, err := u.Parse(location)
		return err == nil && redirects > 0 && p.follow(ctx, next, a, redirects-1), nil
	}

	body, err := io.ReadAll(io.LimitReader(response.Body, maxTokenResponse))
	served := strings.TrimRight(string(body), " \t\r\n") == p.token.GetKeyAuthorization()
	return err == nil && response.StatusCode == http.StatusOK && served, nil
}

// follow reports whether the target of a redirect serves the token. The first address that responds decides.
func (p *prober) follow(ctx context.Context, u *url.URL, from netip.Addr, redirects int) bool {
	if _, err := netip.ParseAddr(u.Hostname()); err == nil {
		return false // Let's Encrypt follows redirects only to host names
	}
	addresses, _ := p.lookup(ctx, strings.TrimSuffix(u.Hostname(), "."))
	samePath := u.RequestURI() == p.tokenPath()
	for _, a := range addresses {
		if samePath && portOf(u) != 0 && slices.Contains(p.nodes, a) {
			return true
		}
		if !samePath && isPublic(from) && !isPublic(a) {
			return false // a customer must not choose the path of a request to an internal server
		}
		if served, err := p.fetch(ctx, u, a, redirects); err == nil {
			return served
		}
	}
	return false
}

// portOf returns the port of a URL, or 0 if a CA would not follow a redirect to it.
func portOf(u *url.URL) uint16 {
	switch port := u.Port(); {
	case u.Scheme != "http" && u.Scheme != "https":
		return 0
	case port == "80", port == "" && u.Scheme == "http":
		return 80
	case port == "443", port == "":
		return 443
	}
	return 0
}

// hostNetwork resolves and contacts listed names. Tests replace it.
type hostNetwork interface {
	// lookup resolves a name through resolver (host:port), or through the system's resolver if that is empty.
	lookup(ctx context.Context, resolver, name string) ([]netip.Addr, error)
	// handshake returns the certificate of an acme-tls/1 handshake, or nil if the handshake fails.
	// It returns an error if it cannot connect.
	handshake(ctx context.Context, address netip.AddrPort, serverName string) (*x509.Certificate, error)
	http.RoundTripper
}

func (systemNetwork) lookup(ctx context.Context, resolver, name string) ([]netip.Addr, error) {
	r := &net.Resolver{PreferGo: true}
	if resolver != "" {
		r.Dial = func(ctx context.Context, network, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, resolver)
		}
	}
	return r.LookupNetIP(ctx, "ip", name+".") // the dot bypasses the search domains
}

func (systemNetwork) handshake(
	ctx context.Context, address netip.AddrPort, serverName string,
) (*x509.Certificate, error) {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address.String())
	if err != nil {
		return nil, err
	}
	defer conn.Close()

	client := tls.Client(conn, &tls.Config{
		ServerName: serverName, NextProtos: []string{"acme-tls/1"},
		InsecureSkipVerify: true, // the certificate is self-signed (RFC 8737 section 3)
	})
	if client.HandshakeContext(ctx) != nil {
		return nil, nil
	}
	return client.ConnectionState().PeerCertificates[0], nil
}

// RoundTrip sends a request directly, on its own connection. Like a CA, it accepts any certificate:
// the name may not have one yet.
func (systemNetwork) RoundTrip(r *http.Request) (*http.Response, error) {
	t := &http.Transport{
		DisableKeepAlives: true, DisableCompression: true, MaxResponseHeaderBytes: 64 << 10,
		TLSClientConfig: &tls.Config{ServerName: (&url.URL{Host: r.Host}).Hostname(), InsecureSkipVerify: true},
	}
	defer t.CloseIdleConnections() // cancels a pending dial
	return t.RoundTrip(r)
}
