package nginx

import (
	"net"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/cmd/internal/convert/model"
	configmodel "github.com/pyserve/pyserve/config/model"
)

// prepareACME records what a later move from certificate files to ACME needs. The routes of a
// default server have no hosts, so its names would otherwise be lost.
func (c *converter) prepareACME() {
	for _, s := range c.servers {
		if slices.ContainsFunc(s.sockets, c.IsTLS) {
			hosts, _ := s.hosts()
			c.SSL.Hosts = append(c.SSL.Hosts, slices.DeleteFunc(hosts, isPrivate)...)
		}
	}
	slices.Sort(c.SSL.Hosts)
	c.SSL.Hosts = slices.Compact(c.SSL.Hosts)

	if slices.ContainsFunc(c.SSL.Certificates, isFromCertbot) {
		c.Notes = append(c.Notes,
			"Certificate files are read only by pyservectl apply, or when pyserve run starts or reloads.",
			"Certbot's nginx plugin stops renewing them once nginx is off: "+
				"see docs/guides/acme.md#move-from-certbot")
	}
}

// isPrivate reports whether public CAs issue no certificate for a host.
func isPrivate(host string) bool { return configmodel.IsPrivateName(host) || net.ParseIP(host) != nil }

func isFromCertbot(c model.Certificate) bool {
	return strings.Contains(c.CertFile, "/etc/letsencrypt/")
}
