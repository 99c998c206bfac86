package node

import (
	"cmp"
	"crypto/sha256"
	"crypto/tls"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/certificates"
	"github.com/pyserve/pyserve/node/clientauth"
	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/filter/https"
	"github.com/pyserve/pyserve/node/proxy"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// configureTLS sets a table's TLS-related headers and returns the listener's certificate selector, or nil for
// plain HTTP.
func (c *compiler) configureTLS(l *resourcev1.Listener, table *proxy.Table) *certificates.Selector {
	clients := c.configureClientAuth(l, table)
	table.HSTS = https.HSTSLine(&resourcev1.Https{Hsts: l.GetHsts()})
	table.AnyServerName = l.GetAdditional().GetNoServerNameCheck()
	name := l.GetCertificate()
	if !model.HasTLS(l) {
		return nil
	}
	var fallback *certificates.Certificate
	if name != "" {
		at, ok := c.g.section(model.KindCertificate).Find(name)
		if !ok {
			c.refusals.addf(fieldCert, "bundle has no certificate %q", name)
			return nil
		}
		fallback = c.g.certificates[at]
	}
	settings := certificates.Settings{
		Listener: table.Listener, MinVersion: c.minVersion(l), Clients: clients,
		LocalCA: l.GetLocalCa(), PreferACME: l.GetPreferAcme(),
	}
	selector := c.certificates.Selector(c.g.byName, fallback, settings)
	if c.g.byName.HasScopes() {
		table.Scoped = selector
	}
	return selector
}

func (c *compiler) minVersion(l *resourcev1.Listener) (version uint16) {
	switch l.GetMinVersion() {
	case "":
	case "1.3":
		version = tls.VersionTLS13
	default:
		c.refusals.addf("ssl.min_version", "TLS version %.16q is not supported by this node", l.GetMinVersion())
	}
	return version
}

// configureClientAuth compiles the client certificate rules of a listener, adds them to its table and returns them.
func (c *compiler) configureClientAuth(l *resourcev1.Listener, table *proxy.Table) *clientauth.Rules {
	main, rules := c.listeners[0], &clientauth.Rules{}
	entries := main.GetClientAuthRules()
	if settings := cmp.Or(l.GetClientAuth(), main.GetClientAuth()); settings != nil {
		if l.GetClientAuth() == nil { // a listener without TLS
			settings = proto.CloneOf(settings)
			settings.Mode, settings.CaPem = 0, nil
		}
		entries, rules.HandshakeOnly = []*resourcev1.ClientAuthRule{{Settings: settings}}, true
	}
	for _, entry := range entries {
		for _, header := range model.CertificateHeaders(entry.GetSettings()) {
			if !slices.Contains(table.CertificateHeaders, header) {
				table.CertificateHeaders = append(table.CertificateHeaders, header) // stripped on every listener
			}
		}
		if names := entry.GetListeners(); len(names) > 0 && !slices.Contains(names, table.Listener) {
			continue
		}
		encoded, _ := proto.Marshal(entry) // cannot fail: it was decoded
		rule, err := filter.Cached(&c.env.Env, fmt.Sprintf("%x", sha256.Sum256(encoded)),
			func() (*clientauth.Rule, error) { return clientauth.NewRule(entry) }) // a CRL can be megabytes
		if err != nil {
			c.refusals.addf("ssl.client_auth", "%v", err)
			break
		}
		rules.Add(rule)
	}
	if entries != nil {
		table.ClientAuth = rules
	}
	return rules
}

// readCertificates parses new certificates and reuses unchanged ones.
func (c *compiler) readCertificates() {
	section, before := c.g.section(model.KindCertificate), c.previous.section(model.KindCertificate)
	c.g.certificates = make([]*certificates.Certificate, section.Len())
	changed := section.Len() != before.Len()
	for i, old := range section.Unchanged(before) {
		if old >= 0 {
			c.g.certificates[i] = c.previous.certificates[old]
			continue
		}
		c.pace.Step()
		changed = true
		c.g.certificates[i] = c.parseCertificate(section.At(i))
	}
	if len(c.refusals) > 0 {
		return
	}
	if changed {
		c.g.byName = certificates.NewIndex(c.g.certificates)
	} else if c.previous != nil {
		c.g.byName = c.previous.byName
	}
	c.warnExpired()
}

// parseCertificate parses a certificate resource. If the certificate is invalid, it records the error in
// c.refusals and returns nil.
func (c *compiler) parseCertificate(resource bundle.Resource) *certificates.Certificate {
	certificate := &resourcev1.Certificate{}
	if err := resource.Decode(certificate); err != nil {
		c.refusals.addf("", "%v", err)
		return nil
	}
	parsed, err := certificates.Parse(certificate.GetChainPem(), certificate.GetKeyPem())
	switch {
	case err == nil:
		parsed.SetScopes(certificate.GetScopes())
	case resource.Name != model.CertificateName:
		c.refusals.addf(fieldCertificates, "%s: %s", resource.Name, err)
	case strings.Contains(err.Error(), "key"):
		c.refusals.addf(fieldKey, "%s", err)
	default:
		c.refusals.addf(fieldCert, "%s", err)
	}
	return parsed
}

func (c *compiler) warnExpired() {
	now, section := time.Now(), c.g.section(model.KindCertificate)
	var expired []string
	for i, certificate := range c.g.certificates {
		if now.After(certificate.Leaf().NotAfter) {
			expired = append(expired, section.At(i).Name)
		}
	}
	if len(expired) > 0 {
		c.logger.Warn("certificates have expired", "number", len(expired), "first", expired[0])
	}
}
