package config

import (
	"bytes"
	"crypto"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"errors"
	"slices"
)

// orderChain puts the certificate of the key first, and then each issuer after what it has issued, as TLS 1.2 requires. Certificates that
// are not part of the chain stay at the end. If no certificate fits the key, the order stays.
func orderChain(all []*x509.Certificate, key []byte) []*x509.Certificate {
	public := publicKey(key)
	leaf := slices.IndexFunc(all, func(c *x509.Certificate) bool {
		known, ok := c.PublicKey.(interface{ Equal(crypto.PublicKey) bool })
		return ok && public != nil && known.Equal(public)
	})
	if leaf < 0 {
		return all
	}
	rest := slices.Delete(slices.Clone(all), leaf, leaf+1)
	chain := []*x509.Certificate{all[leaf]}
	for last := all[leaf]; !isIssuer(last, last); {
		next := slices.IndexFunc(rest, func(c *x509.Certificate) bool { return isIssuer(c, last) })
		if next < 0 {
			break
		}
		last = rest[next]
		chain, rest = append(chain, last), slices.Delete(rest, next, next+1)
	}
	return append(chain, rest...)
}

// publicKey returns the public key of a private one in DER, or nil if its format is unknown.
func publicKey(der []byte) crypto.PublicKey {
	for _, parse := range []func([]byte) (any, error){
		x509.ParsePKCS8PrivateKey,
		func(der []byte) (any, error) { return x509.ParsePKCS1PrivateKey(der) },
		func(der []byte) (any, error) { return x509.ParseECPrivateKey(der) },
	} {
		if key, err := parse(der); err == nil {
			if signer, ok := key.(crypto.Signer); ok {
				return signer.Public()
			}
		}
	}
	return nil
}

// isIssuer reports whether parent has signed child.
func isIssuer(parent, child *x509.Certificate) bool {
	if !bytes.Equal(parent.RawSubject, child.RawIssuer) {
		return false
	}
	err := parent.CheckSignature(child.SignatureAlgorithm, child.RawTBSCertificate, child.Signature)
	var insecure x509.InsecureAlgorithmError
	return err == nil || errors.As(err, &insecure) // old private authorities sign with SHA-1
}

var (
	// signedTimestamps is in every certificate of a public authority (RFC 6962 section 3.3).
	signedTimestamps = asn1.ObjectIdentifier{1, 3, 6, 1, 4, 1, 11129, 2, 4, 2}
	// tlsFeature demands a stapled OCSP response (RFC 7633).
	tlsFeature = asn1.ObjectIdentifier{1, 3, 6, 1, 5, 5, 7, 1, 24}
)

// warnOfChain reports what makes clients reject a certificate although its dates are valid. chain has the certificate first.
func (r *fileReader) warnOfChain(file option[string], chain []*x509.Certificate) {
	leaf := chain[0]
	has := func(id asn1.ObjectIdentifier) bool {
		return slices.ContainsFunc(leaf.Extensions, func(e pkix.Extension) bool { return e.Id.Equal(id) })
	}
	if len(leaf.DNSNames)+len(leaf.IPAddresses) == 0 {
		r.Warnf(file.At, "the certificate in %s has only a common name: most clients will reject it; request one with the host as subject alternative name", quote(file.Value))
	}
	// Public authorities never sign a server's certificate with a root that clients know. Private ones may.
	isPublic := len(leaf.IssuingCertificateURL) > 0 || has(signedTimestamps)
	switch isSelfSigned := isIssuer(leaf, leaf); {
	case isSelfSigned:
	case len(chain) > 1 && !isIssuer(chain[1], leaf):
		r.Warnf(file.At, "%s has no certificate of the authority that signed its first one: many clients will reject it; use the chain that the authority sent with it", quote(file.Value))
	case len(chain) == 1 && isPublic:
		r.Warnf(file.At, "%s has no intermediate certificate: many clients will reject it; use the file with the full chain, often called fullchain.pem", quote(file.Value))
	}
	if has(tlsFeature) {
		r.Warnf(file.At, "the certificate in %s demands a stapled OCSP response (must-staple), which nodes do not send: some clients will reject it; request one without that", quote(file.Value))
	}
}
