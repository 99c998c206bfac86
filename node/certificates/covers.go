package certificates

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/pyserve/pyserve/config/model"
)

// Covers reports whether any certificate matches host, which is a lowercase host name or an IP address. Of the
// files, only the default certificate can match an IP address, since SNI cannot carry IP addresses.
func (s *Selector) Covers(host string) bool {
	for _, one := range s.files.scopesFor(s.settings.Listener, host) {
		if len(one.hosts) > 0 || one.certificate.covers(host) {
			return true
		}
	}
	acme, local := s.issued()
	for _, index := range []*Index{s.files, acme.index, local.index} {
		for range index.find(host) {
			return true
		}
	}
	ip, err := netip.ParseAddr(host)
	return err == nil && slices.ContainsFunc(s.fallbacks, func(c *Certificate) bool {
		return slices.ContainsFunc(c.Leaf().IPAddresses, net.IP(ip.AsSlice()).Equal)
	})
}

// IsLocal reports whether the local CA certifies host if a route names it. It does so before a
// revision is activated.
func (s *Selector) IsLocal(host string) bool {
	return s.settings.LocalCA != nil && model.LocalCAPermits(s.settings.LocalCA.GetDomains(), host)
}

// ErrNotCovered is returned by [Selector.Verify] if the host has no certificate.
var ErrNotCovered = errors.New("no certificate covers the host")

// Verify returns an error unless a TLS 1.3 client would get a certificate that covers host and is valid
// at the given time. It does not check the issuer.
func (s *Selector) Verify(host string, now time.Time) error {
	hello := &tls.ClientHelloInfo{
		SupportedVersions: []uint16{tls.VersionTLS13},
		SignatureSchemes: []tls.SignatureScheme{
			tls.ECDSAWithP256AndSHA256, tls.ECDSAWithP384AndSHA384, tls.ECDSAWithP521AndSHA512,
			tls.PSSWithSHA256, tls.Ed25519,
		},
	}
	if _, err := netip.ParseAddr(host); err != nil { // RFC 6066 section 3
		hello.ServerName = host
	}

	switch c := s.find(hello, now); {
	case c == nil || !c.covers(host):
		return ErrNotCovered
	case !c.isValidAt(now):
		return fmt.Errorf("expected a valid certificate for %s, got one that is valid from %s to %s", host,
			c.Leaf().NotBefore.UTC().Format(time.DateTime), c.Leaf().NotAfter.UTC().Format(time.DateTime))
	}
	return nil
}
