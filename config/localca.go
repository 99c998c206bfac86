package config

import (
	"net/netip"
	"slices"
	"strings"

	"golang.org/x/net/publicsuffix"

	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// maxLocalDomains limits ssl.local_ca.domains, which the CA's certificate lists.
const maxLocalDomains = 100

var localCASection = section[sslDecoder, resourcev1.LocalCa]{
	Form: "true, or a mapping such as {domains: [corp.example.com]}",
	Keys: []key[sslDecoder, resourcev1.LocalCa]{
		{Name: "domains", Form: "list of domains", Default: "[]",
			Doc: "additional domains that count as private, with their subdomains; " +
				"a domain added after the CA was created requires `pyservectl keys rotate local-ca`",
			Read: func(r sslDecoder, v value, ca *resourcev1.LocalCa) { ca.Domains = r.localDomains(v) }},
	},
}

func (r sslDecoder) localCA(v value) (*resourcev1.LocalCa, bool) {
	ca := &resourcev1.LocalCa{}
	if !r.IsOn(v) {
		localCASection.Read(r, v, ca)
	}
	return ca, true // also after errors, so that no missing certificate is reported
}

func (r sslDecoder) localDomains(v value) (domains []string) {
	r.List(v, "a list such as [corp.example.com]", func(item value) {
		host, ok := r.HostPattern(item)
		if !ok {
			return
		}

		domain := strings.TrimPrefix(host, "*.")
		_, err := netip.ParseAddr(domain)
		suffix, isICANN := publicsuffix.PublicSuffix(domain)
		switch {
		case err == nil:
			r.Errorf(item, "%s is an IP address: the local CA covers all private addresses, and no others",
				quote(host))
		case strings.Contains(domain, "_"):
			r.Errorf(item, "%s contains an underscore, which certificates do not allow", quote(host))
		case suffix == domain && (isICANN || strings.Contains(domain, ".")) &&
			!slices.Contains(model.LocalDomains, domain):
			r.Errorf(item, "%s is a public suffix, so the CA could certify other people's sites: "+
				"use your own domain, such as corp.example.%s", quote(host), domain)
		default:
			domains = append(domains, domain)
		}
	})

	slices.Sort(domains)
	domains = slices.Compact(domains)
	if len(domains) > maxLocalDomains {
		r.Errorf(v, "too many domains: %d (limit %d)", len(domains), maxLocalDomains)
	}
	return domains
}

// checkLocalCA warns if the local CA applies to no host. It is not an error, because teams can add hosts.
func (r sslDecoder) checkLocalCA(s *sslSettings, out *model.Resources) {
	if out.LocalCA() != nil && r.ErrorCount() == 0 && len(out.LocalNames()) == 0 {
		r.Warnf(s.localCA.At, "no host needs a certificate from the local CA: "+
			"add a private name such as app.test to a route's hosts")
	}
}
