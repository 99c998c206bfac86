package model

import (
	"net/netip"
	"slices"
	"strings"

	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// LocalDomains and LocalNetworks are the built-in name constraints of the local CA.
var (
	LocalDomains  = []string{"localhost", "test", "internal", "lan", "local", "home.arpa"}
	LocalNetworks = []netip.Prefix{
		netip.MustParsePrefix("10.0.0.0/8"),
		netip.MustParsePrefix("172.16.0.0/12"),
		netip.MustParsePrefix("192.168.0.0/16"),
		netip.MustParsePrefix("127.0.0.0/8"),
		netip.MustParsePrefix("fc00::/7"),
		netip.MustParsePrefix("::1/128"),
	}
)

// LocalCAPermits reports whether a local CA with the given additional domains can certify a host
// name, wildcard or IP address.
func LocalCAPermits(domains []string, host string) bool {
	if ip, err := netip.ParseAddr(host); err == nil {
		return slices.ContainsFunc(LocalNetworks, func(n netip.Prefix) bool { return n.Contains(ip) })
	}

	name, isWildcard := strings.CutPrefix(host, "*.")
	if strings.Contains(name, "_") || isWildcard && !strings.Contains(name, ".") {
		return false // clients reject these, such as "*.lan"
	}
	contains := func(domain string) bool { return name == domain || strings.HasSuffix(name, "."+domain) }
	return slices.ContainsFunc(LocalDomains, contains) || slices.ContainsFunc(domains, contains)
}

// LocalCA returns the settings of ssl.local_ca, or nil if it is off.
func (r *Resources) LocalCA() *resourcev1.LocalCa {
	for _, l := range r.Listeners() {
		if l.GetLocalCa() != nil {
			return l.GetLocalCa()
		}
	}
	return nil
}

// LocalNames returns the sorted hosts that need a certificate from the local CA: the private hosts
// of TLS routes that neither a certificate file nor ssl.acme.hosts covers.
func (r *Resources) LocalNames() []string {
	if r.LocalCA() == nil {
		return nil
	}

	isLocal := r.localFilter()
	inFiles := r.fileLeaves()
	return slices.DeleteFunc(r.SecureHosts(), func(host string) bool {
		return !isLocal(host) || len(inFiles[host])+len(inFiles[WildcardOf(host)]) > 0
	})
}

// localFilter returns a function that reports whether the local CA, rather than ACME, is
// responsible for a route's host.
func (r *Resources) localFilter() func(host string) bool {
	ca := r.LocalCA()
	return func(host string) bool {
		return ca != nil && LocalCAPermits(ca.GetDomains(), host) && !ListsHost(r.ACME.GetHosts(), host)
	}
}
