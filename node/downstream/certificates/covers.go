package certificates

import (
	"net"
	"net/netip"
	"slices"
)

// Covers reports whether a certificate is for the host: a name in lower case, or an IP address. Only the default certificate counts for
// addresses, since clients send none during the handshake.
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
