package ingress

import (
	"bytes"
	"cmp"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"maps"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"github.com/pyserve/pyserve/control/gateway/translate"
)

// chooseCertificates selects a Secret for each host, as ingress-nginx does. Hosts without one get the
// default certificate.
func (b *builder) chooseCertificates() {
	for _, host := range b.hosts {
		if host == "" {
			continue
		}
		i := slices.IndexFunc(b.in.Spec.TLS, func(entry networkingv1.IngressTLS) bool {
			return slices.ContainsFunc(entry.Hosts, func(listed string) bool {
				return strings.EqualFold(listed, host)
			})
		})
		if i < 0 {
			i = slices.IndexFunc(b.in.Spec.TLS, func(entry networkingv1.IngressTLS) bool {
				return covers(b.leaf(entry.SecretName), host)
			})
		}
		if i < 0 || b.in.Spec.TLS[i].SecretName == "" {
			continue
		}

		name := b.in.Spec.TLS[i].SecretName
		leaf := b.leaf(name)
		switch {
		case b.lookup("Secret", b.in.Namespace, name) == nil:
			b.warnf(ReasonNotFound, "the Secret %s does not exist, so %s has the default "+
				"certificate", name, host)
		case !covers(leaf, host):
			b.warnf(ReasonInvalid, "the Secret %s has no certificate for %s, so the host has the "+
				"default one", name, host)
		default:
			c := translate.IngressCertificate{
				Ingress: nameOf(b.in), Gateway: b.gateway, Secret: name, Hosts: []string{host},
			}
			if b.annotations.WWWRedirect && covers(leaf, otherWWWName(host)) {
				c.Hosts = append(c.Hosts, otherWWWName(host))
			}
			b.certificates = append(b.certificates, c)
		}
	}
}

// leaf returns the first certificate in a Secret, or nil.
func (b *builder) leaf(name string) *x509.Certificate {
	if name == "" {
		return nil
	}
	secret, ok := b.lookup("Secret", b.in.Namespace, name).(*corev1.Secret)
	if !ok {
		return nil
	}
	for block, rest := pem.Decode(secret.Data[corev1.TLSCertKey]); block != nil; block,
		rest = pem.Decode(rest) {
		if block.Type == "CERTIFICATE" {
			leaf, _ := x509.ParseCertificate(block.Bytes) // nil if invalid
			return leaf
		}
	}
	return nil
}

// covers reports whether a certificate, which may be nil, is for a host. Without alternative names,
// its common name counts.
func covers(leaf *x509.Certificate, host string) bool {
	if leaf == nil {
		return false
	}
	names := leaf.DNSNames
	if len(names) == 0 {
		names = []string{leaf.Subject.CommonName}
	}
	return slices.ContainsFunc(names, func(name string) bool {
		return strings.EqualFold(name, host) || strings.EqualFold(name, wildcardOf(host))
	})
}

// wildcardOf returns the wildcard that matches a host.
func wildcardOf(host string) string {
	_, parent, _ := strings.Cut(host, ".")
	return "*." + parent
}

// hasTLS reports whether ingress-nginx gives a certificate to the host of these Ingresses. It does so
// even if their tls sections name only other hosts.
func hasTLS(members []*conversion) bool { return slices.ContainsFunc(members, (*conversion).hasTLS) }

func (c *conversion) hasTLS() bool { return len(c.in.Spec.TLS) > 0 && c.annotations.Canary == nil }

// chooseCertificate takes the certificate of the oldest member with a tls section.
func (s *server) chooseCertificate() {
	i := slices.IndexFunc(s.members, (*conversion).hasTLS)
	if i < 0 {
		return
	}
	for _, c := range s.members[i].certificates {
		if c.Hosts[0] == s.source {
			s.certificate = &c
			s.coversWWW = len(c.Hosts) > 1
			c.Hosts = []string{s.host}
		}
	}
}

// newFallbackCertificate returns a self-signed certificate, so that a handshake never fails.
func newFallbackCertificate() *corev1.Secret {
	// These calls fail only for invalid arguments.
	key, _ := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	template := &x509.Certificate{
		Subject:   pkix.Name{CommonName: "PyServe fallback certificate"},
		DNSNames:  []string{"ingress.invalid"},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().AddDate(10, 0, 0),
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	certificate, _ := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	private, _ := x509.MarshalPKCS8PrivateKey(key)

	return &corev1.Secret{
		// No Secret has this name.
		ObjectMeta: metav1.ObjectMeta{Namespace: "_", Name: "fallback"},
		Data: map[string][]byte{
			corev1.TLSCertKey: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE",
				Bytes: certificate}),
			corev1.TLSPrivateKeyKey: pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private}),
		},
	}
}

// listCertificates adds each Secret for its hosts, or else for the hosts of the rules. Named hosts get
// their own entry, which remains if the one for all hosts loses a conflict.
func (b *builder) listCertificates() {
	for _, entry := range b.in.Spec.TLS {
		if entry.SecretName == "" { // the Gateway's default certificate is used
			continue
		}
		hosts := entry.Hosts
		if len(hosts) == 0 {
			hosts = slices.Sorted(slices.Values(b.hosts))
		}

		c := translate.IngressCertificate{
			Ingress: nameOf(b.in), Gateway: b.gateway, Secret: entry.SecretName,
		}
		if len(hosts) == 0 || slices.Contains(hosts, "") {
			b.certificates = append(b.certificates, c)
		}
		if c.Hosts = slices.DeleteFunc(slices.Clone(hosts), func(host string) bool {
			return host == ""
		}); len(c.Hosts) > 0 {
			b.certificates = append(b.certificates, c)
		}
	}
}

// claimCertificates adds the listed certificates, for the hosts that no other namespace has claimed.
func (p *pass) claimCertificates() {
	owners := make(map[serverKey]owner)
	for i := range p.reports {
		r := &p.reports[i]
		if r.converted == nil {
			continue
		}
		for _, c := range r.converted.certificates {
			secret, _ := p.lookup("Secret", r.Ingress.Namespace, c.Secret).(*corev1.Secret)
			if c.Hosts == nil && hasDefaultCertificate(p.gateways[r.Gateway]) {
				r.warnf(ReasonConflict, "the Secret %s is not used for unnamed hosts: the Gateway "+
					"has a default certificate",
					c.Secret)
			} else if r.claimHosts(&c, secret, owners) {
				p.objects.IngressCertificates = append(p.objects.IngressCertificates, c)
			}
		}
	}
}

// owner is the oldest Ingress with a certificate for a host.
type owner struct {
	ingress types.NamespacedName
	secret  *corev1.Secret
}

// claim returns the owner of a host, which is the report's Ingress if the host had none.
func (r *Report) claim(key serverKey, secret *corev1.Secret, owners map[serverKey]owner) owner {
	if _, ok := owners[key]; !ok {
		owners[key] = owner{nameOf(r.Ingress), secret}
	}
	return owners[key]
}

// claimHosts removes the hosts from c for which an older Ingress in another namespace has a valid
// certificate, because nodes would select the one that expires last. It reports whether any host
// remains.
func (r *Report) claimHosts(
	c *translate.IngressCertificate, secret *corev1.Secret, owners map[serverKey]owner,
) bool {
	if secret == nil { // package translate reports it
		return true
	}
	hosts := c.Hosts
	if hosts == nil {
		hosts = []string{""}
	}
	hosts = slices.DeleteFunc(slices.Clone(hosts), func(host string) bool {
		key := serverKey{r.Gateway, host}
		first := r.claim(key, secret, owners)
		// Only a different Secret is parsed, because that is slow.
		if !maps.EqualFunc(first.secret.Data, secret.Data, bytes.Equal) && !isKeyPair(first.secret) {
			first = owner{nameOf(r.Ingress), secret}
			owners[key] = first
		}
		foreign := first.ingress.Namespace != r.Ingress.Namespace
		if foreign && !bytes.Equal(first.secret.Data[corev1.TLSCertKey], secret.Data[corev1.TLSCertKey]) {
			r.warnf(ReasonConflict, "the Secret %s is not used for %s: the older Ingress %s has a "+
				"different certificate",
				c.Secret, cmp.Or(host, "hosts without a certificate"), first.ingress)
		}
		return foreign
	})
	// A newer certificate for the exact host of a rule would precede the wildcard.
	for _, rule := range r.Ingress.Spec.Rules {
		if _, parent, ok := strings.Cut(rule.Host, "."); ok && slices.Contains(hosts, "*."+parent) {
			r.claim(serverKey{r.Gateway, rule.Host}, secret, owners)
		}
	}
	if c.Hosts != nil {
		c.Hosts = hosts
	}
	return len(hosts) > 0
}

func isKeyPair(secret *corev1.Secret) bool {
	_, err := tls.X509KeyPair(secret.Data[corev1.TLSCertKey], secret.Data[corev1.TLSPrivateKeyKey])
	return err == nil
}

// hasDefaultCertificate reports whether a Gateway has its own certificate for all hosts. g may be nil.
func hasDefaultCertificate(g *gatewayv1.Gateway) bool {
	return g != nil && slices.ContainsFunc(g.Spec.Listeners, func(l gatewayv1.Listener) bool {
		return l.Hostname == nil && l.TLS != nil &&
			l.TLS.Options[translate.IngressCertificatesOption] == "true" &&
			len(l.TLS.CertificateRefs) > 0
	})
}
