package config

import (
	"crypto/x509"
	"slices"
	"strings"
	"time"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
	"github.com/pyserve/pyserve/config/visible"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// certificateFiles is an item of ssl.certificates.
type certificateFiles struct{ certFile, keyFile option[string] }

var certificateSection = section[sslDecoder, certificateFiles]{
	Form: "a mapping such as {cert_file: shop.pem, key_file: shop.key}",
	Keys: []key[sslDecoder, certificateFiles]{
		{Name: "cert_file", Form: "file name", Doc: "the PEM certificate, followed by its intermediates",
			Read: func(r sslDecoder, v value, c *certificateFiles) { c.certFile.Take(v, r.FileName) }},
		{Name: "key_file", Form: "file name", Doc: "the certificate's unencrypted PEM private key",
			Read: func(r sslDecoder, v value, c *certificateFiles) { c.keyFile.Take(v, r.FileName) }},
	},
}

// maxCertificates limits ssl.certificates, because nodes keep them all in memory.
const maxCertificates = 10_000

func (r sslDecoder) certificateList(v value) (all []certificateFiles) {
	r.List(v, "a list such as [{cert_file: shop.pem, key_file: shop.key}]", func(item value) {
		var c certificateFiles
		switch {
		case !certificateSection.ReadValid(r, item, &c):
		case !c.certFile.IsSet():
			r.Errorf(item, "missing certificate: set cert_file to the path of a PEM file")
		case !c.keyFile.IsSet():
			r.Errorf(item, "missing private key: set key_file to the path of a PEM file")
		case len(all) == maxCertificates:
			r.Errorf(item, "too many certificates (limit %d)", maxCertificates)
		default:
			all = append(all, c)
		}
	})
	return all
}

// addCertificates loads the certificates and returns those whose content is known. It reads no files unless a
// listener uses TLS, since the files may not exist. usedByOther reports whether an additional listener uses TLS.
//
// The default certificate is always named [model.CertificateName]. Additional certificates are named after their
// files, so that the control node can look up a stored certificate by the file name in the config.
func (r sslDecoder) addCertificates(at place, s *sslSettings, usedByOther bool, out *model.Resources) []filePair {
	all := s.certificates
	hasAny := s.certFile.IsSet() || len(all) > 0 || s.hasACME
	if !s.enabled.IsSet() && hasAny && !usedByOther {
		r.Warnf(at, "TLS is disabled: set enabled: true")
	}
	if !s.enabled.Value && !(usedByOther && hasAny) {
		return nil
	}
	if s.enabled.Value {
		at, out.Listener.Certificate = s.enabled.At, model.CertificateName
	}
	if s.certFile.IsSet() || s.keyFile.IsSet() || len(all) == 0 && !s.hasInvalidList && !s.hasACME {
		if !s.certFile.IsSet() {
			r.Errorf(at, "TLS requires a certificate: "+
				"set cert_file to the path of a PEM file, or use acme to obtain a certificate automatically")
		}
		if !s.keyFile.IsSet() {
			r.Errorf(at, "TLS requires a private key: set key_file to the path of a PEM file")
		}
		all = append([]certificateFiles{{s.certFile, s.keyFile}}, all...)
	}
	used := make(map[string]bool)
	var pairs []filePair
	for i, files := range all {
		file := files.certFile
		if used[file.Value] {
			r.Warnf(file.At, "%s is listed twice: remove one of the entries", syntax.QuoteFile(file.Value))
			continue
		}
		used[file.Value] = true
		pair := r.keyPair(files.certFile, files.keyFile)
		name := model.CertificateName
		if i > 0 {
			name = fileResource(file.Value)
		}
		out.Certificates[name] = &resourcev1.Certificate{ChainPem: pair.chain, KeyPem: pair.key, Additional: i > 0}
		if pair.leaf != nil {
			pairs = append(pairs, filePair{file, pair.leaf})
			if i > 0 && len(model.CertificateNames(pair.leaf)) == 0 {
				r.Warnf(file.At, "the certificate in %s has no host name, so it is never served: "+
					"move it to ssl.cert_file to make it the default", quote(file.Value))
			}
		}
	}
	r.warnSharedNames(pairs)
	return pairs
}

// fileResource returns the resource name of an additional certificate.
func fileResource(file string) string {
	if file == model.CertificateName {
		return "./" + file
	}
	return file
}

type filePair struct {
	file option[string]
	leaf *x509.Certificate
}

// warnSharedNames warns about certificates that are shadowed by another certificate for the same name.
// Certificates with different key types do not conflict.
func (r sslDecoder) warnSharedNames(pairs []filePair) {
	type claim struct {
		name string
		rank int
	}
	best := make(map[claim]filePair)
	for _, p := range pairs {
		for _, name := range model.CertificateNames(p.leaf) {
			c := claim{name, model.KeyRank(p.leaf)}
			if other, ok := best[c]; !ok || model.CompareCertificates(p.leaf, other.leaf) < 0 {
				best[c] = p
			}
		}
	}
	for _, p := range pairs {
		names := model.CertificateNames(p.leaf)
		lost := slices.DeleteFunc(slices.Clone(names), func(name string) bool {
			return best[claim{name, model.KeyRank(p.leaf)}].file == p.file
		})
		if len(lost) == 0 {
			continue
		}
		also := ""
		if len(lost) > 1 {
			also = " and " + visible.Count(len(lost)-1, "more name")
		}
		winner := best[claim{lost[0], model.KeyRank(p.leaf)}]
		r.Warnf(p.file.At, "two certificates cover %s%s: nodes serve %s (expires on %s) rather than %s", lost[0], also,
			quote(winner.file.Value), winner.leaf.NotAfter.UTC().Format(time.DateOnly), quote(p.file.Value))
	}
}

// warnHostsWithoutCertificate warns about TLS hosts that no certificate file covers. Clients would be
// served another host's certificate and reject it. With ssl.acme, the control node obtains the missing
// certificates.
func (r sslDecoder) warnHostsWithoutCertificate(at located, certificates []filePair, out *model.Resources) {
	isKnown := len(certificates) > 0 && len(certificates) == len(out.Certificates) // otherwise some exist only in the store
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
	r.Warnf(at, "no certificate covers %s%s: clients will reject the connection; add one to ssl.certificates", uncovered[0], also)
}
