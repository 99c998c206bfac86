package config

import (
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/visible"
)

// warnOfHostsWithoutCertificate reports hosts of routes with TLS that no certificate from a file is for. Clients reject such connections,
// because they get the certificate of another host. With ssl.acme, control gets the missing certificates.
func (r sslDecoder) warnOfHostsWithoutCertificate(at located, certificates []filePair, out *model.Resources) {
	isKnown := len(certificates) > 0 && len(certificates) == len(out.Certificates) // otherwise only control has the content of a file
	if !isKnown || !model.HasTLS(out.Listener) || out.ACME != nil || r.ErrorCount() > 0 {
		return
	}
	covered := make(map[string]bool)
	for _, c := range certificates {
		for _, name := range model.CertificateNames(c.leaf) {
			covered[name] = true
		}
		for _, address := range c.leaf.IPAddresses {
			covered[address.String()] = true
		}
	}
	uncovered := slices.DeleteFunc(out.SecureHosts(), func(host string) bool {
		_, parent, _ := strings.Cut(host, ".")
		return covered[host] || !strings.HasPrefix(host, "*.") && covered["*."+parent]
	})
	if len(uncovered) == 0 {
		return
	}
	also := ""
	if more := len(uncovered) - 1; more > 0 {
		also = " and " + visible.Count(more, "more host")
	}
	r.Warnf(at, "no certificate is for %s%s: clients will reject the connection; add one below certificates", uncovered[0], also)
}
