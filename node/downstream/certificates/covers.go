package certificates

import (
	"net"
	"net/netip"
	"slices"
)

// Covers reports whether any certificate matches host, a lowercase name or an IP address. Only the default
// certificate can match an address, since SNI carries no addresses.
func (s *Selector) Covers(host string) bool {
	for range s.files.find(host) {
		return true
	}
	for range s.store.issued.Load().index.find(host) {
		return true
	}
	ip, err := netip.ParseAddr(host)
	return err == nil && slices.ContainsFunc(s.fallbacks, func(c *Certificate) bool {
		return slices.ContainsFunc(c.Leaf().IPAddresses, net.IP(ip.AsSlice()).Equal)
	})
}
