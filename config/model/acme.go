package model

import (
	"net/netip"
	"slices"
	"strings"
	"time"

	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// LetsEncrypt is the default CA's directory URL.
const LetsEncrypt = "https://acme-v02.api.letsencrypt.org/directory"

const LetsEncryptStaging = "https://acme-staging-v02.api.letsencrypt.org/directory"

// ACME challenge types.
const (
	ChallengeHTTP = "http-01"
	ChallengeTLS  = "tls-alpn-01"
	ChallengeDNS  = "dns-01"
)

// PrecheckHost is the host of the challenge with which the leader checks that a name points to the cluster. No
// certificate can have an underscore, and nodes serve this challenge for every host.
const PrecheckHost = "_precheck"

// DefaultHostsInterval is the default of ssl.acme.hosts_interval.
const DefaultHostsInterval = time.Minute

// UsesDNSChallenge reports whether dns-01 is the challenge of all names, or of wildcards.
func UsesDNSChallenge(a *resourcev1.Acme) bool {
	return a.GetChallenge() == ChallengeDNS || a.GetWildcardChallenge() == ChallengeDNS
}

// privateSuffixes are reserved or private-use suffixes, which no public CA can validate.
var privateSuffixes = []string{
	"localhost", "local", "internal", "home.arpa", "test", "example", "invalid", "onion",
	// The suffixes above are reserved by RFCs 6761, 6762, 7686 and 8375 and by ICANN; those below are private by
	// convention.
	"lan", "home", "corp", "mail", "intranet", "private", "localdomain",
}

// IsPrivateName reports whether a host or wildcard is outside the public DNS.
func IsPrivateName(host string) bool {
	name := strings.TrimPrefix(host, "*.")
	return !strings.Contains(name, ".") || slices.ContainsFunc(privateSuffixes, func(suffix string) bool {
		return name == suffix || strings.HasSuffix(name, "."+suffix)
	})
}

// MayBePrivateCA reports whether the primary CA might be private, and so able to certify non-public names.
func MayBePrivateCA(a *resourcev1.Acme) bool {
	return a.GetDirectory() != LetsEncrypt && a.GetDirectory() != LetsEncryptStaging
}

// ACMENames returns the sorted names that need an ACME certificate: the hosts of TLS routes,
// ssl.acme.hosts and extra. It omits IP addresses, names covered by a certificate file or a
// wildcard, the local CA's names, names that the CA cannot certify, and wildcards unless their
// challenge is dns-01.
func (r *Resources) ACMENames(extra ...string) []string {
	names, _ := r.ClassifyACMENames(extra...)
	return names
}

// ClassifyACMENames is like ACMENames, but also returns the wildcards that were omitted because their challenge
// is not dns-01.
func (r *Resources) ClassifyACMENames(extra ...string) (names, unchecked []string) {
	if r.ACME == nil {
		return nil, nil
	}
	hosts := slices.DeleteFunc(r.SecureHosts(), r.localFilter())
	hosts = slices.Concat(hosts, r.ACME.GetHosts(), extra)
	slices.Sort(hosts)
	inFiles := r.fileLeaves()
	hosts = slices.DeleteFunc(slices.Compact(hosts), func(host string) bool {
		return !r.CanHaveCertificate(host) || len(inFiles[host])+len(inFiles[WildcardOf(host)]) > 0
	})

	wildcards := make(map[string]bool)
	for _, host := range hosts {
		switch {
		case !strings.HasPrefix(host, "*."):
		case UsesDNSChallenge(r.ACME):
			names = append(names, host)
			wildcards[host] = true
		default:
			unchecked = append(unchecked, host)
		}
	}
	for _, host := range hosts { // wildcards sort before other names
		if !strings.HasPrefix(host, "*.") && !wildcards[WildcardOf(host)] {
			names = append(names, host)
		}
	}
	return names, unchecked
}

// A Replacement is an ACME certificate for a name that a certificate file also covers.
type Replacement struct {
	// Due is when a third of the file's lifetime is left, or zero with ssl.acme.replace_files.
	Due time.Time
	// Expires is when the file expires.
	Expires time.Time
}

// ACMEReplacements returns the names of ssl.acme.hosts that a certificate file also covers, which
// [Resources.ACMENames] omits. Of several files, the last to expire counts.
func (r *Resources) ACMEReplacements() map[string]Replacement {
	hosts := r.ACME.GetHosts()
	if len(hosts) == 0 {
		return nil
	}

	all := make(map[string]Replacement)
	inFiles := r.fileLeaves()
	for _, host := range hosts {
		for _, leaf := range slices.Concat(inFiles[host], inFiles[WildcardOf(host)]) {
			if leaf == nil || !leaf.NotAfter.After(all[host].Expires) {
				continue
			}
			next := Replacement{Expires: leaf.NotAfter}
			if !r.ACME.GetReplaceFiles() {
				next.Due = leaf.NotAfter.Add(-leaf.NotAfter.Sub(leaf.NotBefore) / 3)
			}
			all[host] = next
		}
	}
	return all
}

// SecureHosts returns the hosts of all TLS routes, sorted.
func (r *Resources) SecureHosts() (hosts []string) {
	listeners := r.Listeners()
	isSecure := func(name string) bool { return HasTLS(listeners[name]) }
	for _, route := range r.Routes {
		if route.GetTcp().GetSsl() {
			hosts = append(hosts, route.Tcp.GetSni()...)
		}
		if len(route.GetListeners()) == 0 || slices.ContainsFunc(route.GetListeners(), isSecure) {
			hosts = append(hosts, route.GetHosts()...)
		}
	}
	slices.Sort(hosts)
	return slices.Compact(hosts)
}

// CanHaveCertificate reports whether the CA may certify a host. Certificates cannot contain underscores.
func (r *Resources) CanHaveCertificate(host string) bool {
	_, err := netip.ParseAddr(host)
	return err != nil && !strings.Contains(host, "_") && (MayBePrivateCA(r.ACME) || !IsPrivateName(host))
}
