package certificates

import (
	"net"
	"net/netip"
	"slices"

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

// IsLocal reports whether the local CA certifies host if a route names it. It does so before a revision is activated.
func (s *Selector) IsLocal(host string) bool {
	return s.settings.LocalCA != nil && model.LocalCAPermits(s.settings.LocalCA.GetDomains(), host)
}
