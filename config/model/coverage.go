package model

import (
	"crypto/x509"
	"maps"
	"slices"
	"strings"

	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// WildcardOf returns the certificate wildcard that covers a host (RFC 9525 section 6.3).
func WildcardOf(host string) string {
	_, parent, _ := strings.Cut(host, ".")
	return "*." + parent
}

// ListsHost reports whether a sorted list of certificate names covers a host.
func ListsHost(names []string, host string) bool {
	if len(names) == 0 {
		return false
	}
	_, exact := slices.BinarySearch(names, host)
	_, wildcard := slices.BinarySearch(names, WildcardOf(host))
	return exact || wildcard
}

// fileLeaves returns the certificate files that all listeners serve, by name. A leaf is nil if only
// its file name is known.
func (r *Resources) fileLeaves() map[string][]*x509.Certificate {
	byName := make(map[string][]*x509.Certificate)
	for _, c := range r.Certificates {
		leaf := ParseLeaf(c.GetChainPem())
		for _, name := range namesOf(c, leaf) {
			byName[name] = append(byName[name], leaf)
		}
	}
	return byName
}

// namesOf returns the hosts for which all listeners serve a certificate file. leaf may be nil.
func namesOf(c *resourcev1.Certificate, leaf *x509.Certificate) (names []string) {
	byName := len(c.GetScopes()) == 0
	for _, s := range c.GetScopes() {
		if len(s.Listeners) == 0 {
			names = append(names, s.Hosts...)
			byName = byName || len(s.Hosts) == 0
		}
	}
	if leaf == nil || !byName {
		return names
	}

	names = append(names, CertificateNames(leaf)...)
	if !c.GetAdditional() { // clients send no server name for an IP address
		for _, ip := range leaf.IPAddresses {
			names = append(names, ip.String())
		}
	}
	return names
}

// UncertifiedHosts returns the sorted TLS hosts of routes that get no certificate from a file, from
// ACME or from the local CA. Wildcards that only lack dns-01 are omitted.
func (r *Resources) UncertifiedHosts(routes map[string]*resourcev1.Route) []string {
	names, unchecked := r.ClassifyACMENames()
	names = append(names, r.LocalNames()...)
	for _, c := range r.Certificates {
		leaf := ParseLeaf(c.GetChainPem())
		if leaf == nil {
			return nil // only the store has the file
		}
		names = append(names, CertificateNames(leaf)...)
		for _, ip := range leaf.IPAddresses {
			names = append(names, ip.String())
		}
	}
	slices.Sort(names)

	var hosts []string
	for name, l := range r.Listeners() {
		for _, route := range routes {
			if HasTLS(l) && Serves(name, l, route) {
				hosts = append(hosts, route.GetHosts()...)
			}
		}
	}
	for _, route := range routes {
		if route.GetTcp().GetSsl() {
			hosts = append(hosts, route.Tcp.GetSni()...)
		}
	}

	slices.Sort(hosts)
	return slices.DeleteFunc(slices.Compact(hosts), func(host string) bool {
		return ListsHost(names, host) || slices.Contains(unchecked, host)
	})
}

// CertifiedNames returns the sorted names that get a certificate from a file, from ACME or from the local CA.
// extra is as for [Resources.ACMENames].
func (r *Resources) CertifiedNames(extra ...string) []string {
	names := append(r.ACMENames(extra...), r.LocalNames()...)
	names = slices.AppendSeq(names, maps.Keys(r.fileLeaves()))
	slices.Sort(names)
	return slices.Compact(names)
}
