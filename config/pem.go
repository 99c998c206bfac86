package config

import (
	"bytes"
	"crypto"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/pem"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/pyserve/pyserve/config/credentials"
	"github.com/pyserve/pyserve/config/model"
)

// keyPair is a certificate chain and its private key, in PEM.
type keyPair struct {
	chain, key []byte
	leaf       *x509.Certificate // nil if only the file names are known
}

// keyPair reads a certificate and its private key, once per pair of files. It takes only certificates from
// certFile and only the key from keyFile, because a file may contain both and certificates are shown to
// operators. If either is missing or invalid, it reports a problem and returns an empty pair.
func (r *fileReader) keyPair(certFile, keyFile option[string]) keyPair {
	names := [2]string{certFile.Value, keyFile.Value}
	pair, ok := r.files.keyPairs[names]
	if !ok {
		pair = r.readKeyPair(certFile, keyFile)
		r.files.keyPairs[names] = pair
	}
	return pair
}

func (r *fileReader) readKeyPair(certFile, keyFile option[string]) keyPair {
	if r.isNameOnly(certFile) || r.isNameOnly(keyFile) {
		return r.nameKeyPair(certFile, keyFile)
	}
	var certificates []*x509.Certificate
	var key *pem.Block
	if certFile.IsSet() {
		certificates = r.certificates(certFile, true)
	}
	if keyFile.IsSet() {
		key = r.privateKey(keyFile)
	}
	if certificates == nil || key == nil {
		return keyPair{}
	}
	certificates = orderChain(certificates, key.Bytes)
	pair := keyPair{encodeCertificates(certificates), pem.EncodeToMemory(key), certificates[0]}
	if _, err := tls.X509KeyPair(pair.chain, pair.key); err != nil {
		if strings.Contains(err.Error(), "does not match") {
			r.Errorf(keyFile.At, "%s does not match the certificate in %s: use a matching certificate and key",
				quote(keyFile.Value), quote(certFile.Value))
		} else {
			r.Errorf(keyFile.At, "the key in %s has an unknown format: use a PKCS #8, PKCS #1 or SEC 1 key in PEM",
				quote(keyFile.Value))
		}
		return keyPair{}
	}
	r.warnDates(certFile, certificates[0])
	r.warnChain(certFile, certificates)
	return pair
}

// nameKeyPair returns a keyPair that holds the file names as placeholders, for use when the content of the
// certificate or key file is unavailable. If only one file is unavailable, it still validates the other.
func (r *fileReader) nameKeyPair(certFile, keyFile option[string]) keyPair {
	if certFile.IsSet() && !r.isNameOnly(certFile) {
		r.certificates(certFile, true)
	}
	if keyFile.IsSet() && !r.isNameOnly(keyFile) {
		r.privateKey(keyFile)
	}
	return keyPair{chain: []byte(certFile.Value), key: []byte(keyFile.Value)}
}

// certificates returns the certificates in a file. If there are none or one is invalid, it reports a problem
// and returns nil. A corrupt PEM block is skipped in a CA bundle but not in a chain, where it usually
// indicates a partially written file that clients would reject.
func (r *fileReader) certificates(file option[string], isChain bool) []*x509.Certificate {
	data, ok := r.content(file)
	if !ok {
		return nil
	}
	blocks := credentials.ParsePEM(data)
	before := r.ErrorCount()
	var out []*x509.Certificate
	number := 0
	for _, block := range blocks {
		if !block.IsCertificate() {
			continue
		}
		number++
		if block.Problem != "" {
			r.Problemf(!isChain || r.Tolerates(AcceptedBefore), file.At, "certificate %d in %s %s",
				number, quote(file.Value), block.Problem)
			continue
		}
		certificate, err := x509.ParseCertificate(block.DER)
		if err != nil {
			r.Errorf(file.At, "certificate %d in %s is invalid: %s",
				number, quote(file.Value), strings.TrimPrefix(err.Error(), "x509: "))
			return nil
		}
		out = append(out, certificate)
	}
	switch {
	case r.ErrorCount() > before:
		return nil
	case out == nil && number > 0:
		r.Errorf(file.At, "%s contains no parsable certificate: use a different file", quote(file.Value))
	case out == nil:
		r.Errorf(file.At, "%s %s", quote(file.Value),
			credentials.DescribeMissing(data, blocks, "certificate", "-----BEGIN CERTIFICATE-----"))
	}
	return out
}

func encodeCertificates(certificates []*x509.Certificate) []byte {
	var out []byte
	for _, c := range certificates {
		out = append(out, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Raw})...)
	}
	return out
}

func (r *fileReader) warnDates(file option[string], certificate *x509.Certificate) {
	switch {
	case r.now.After(certificate.NotAfter):
		r.Warnf(file.At, "the certificate in %s expired on %s: clients will reject it",
			quote(file.Value), certificate.NotAfter.UTC().Format(time.DateOnly))
	case r.now.Before(certificate.NotBefore):
		r.Warnf(file.At, "the certificate in %s is not valid before %s: clients will reject it",
			quote(file.Value), certificate.NotBefore.UTC().Format("2006-01-02 15:04 UTC"))
	case model.ExpiresSoon(certificate.NotAfter, r.now):
		r.Warnf(file.At, "the certificate in %s expires on %s: renew it",
			quote(file.Value), certificate.NotAfter.UTC().Format(time.DateOnly))
	}
}

// privateKey returns the private key in a file. If there is none, it reports a problem and returns nil.
// Problems never quote the file's content or include standard library errors, which might quote it.
func (r *fileReader) privateKey(file option[string]) *pem.Block {
	data, ok := r.content(file)
	if !ok {
		return nil
	}
	blocks := credentials.ParsePEM(data)
	i := slices.IndexFunc(blocks, credentials.PEMBlock.IsKey)
	if i < 0 {
		r.Errorf(file.At, "%s %s", quote(file.Value),
			credentials.DescribeMissing(data, blocks, "private key", "-----BEGIN PRIVATE KEY-----"))
		return nil
	}
	switch key := blocks[i]; {
	case key.Encrypted:
		r.Errorf(file.At, "the key in %s is encrypted with a passphrase: decrypt it (openssl pkey -in … -out …)",
			quote(file.Value))
	case key.Problem != "":
		r.Errorf(file.At, "the key in %s %s", quote(file.Value), key.Problem)
	case key.Kind == "OPENSSH PRIVATE KEY":
		r.Errorf(file.At, "the key in %s is in OpenSSH format: convert it to PEM (ssh-keygen -p -m PEM -f …)", quote(file.Value))
	default:
		return key.PEM()
	}
	return nil
}

// caBundle returns the CA certificates in a file as PEM. Each file is parsed once.
func (r *fileReader) caBundle(file option[string]) []byte {
	bundle, ok := r.files.caBundles[file.Value]
	if !ok {
		if r.isNameOnly(file) {
			bundle = []byte(file.Value)
		} else {
			bundle = encodeCertificates(r.certificates(file, false))
		}
		r.files.caBundles[file.Value] = bundle
	}
	return bundle
}

// orderChain puts the key's certificate first, followed by each issuer in turn, as TLS 1.2 requires.
// Unrelated certificates go last. If no certificate matches the key, the order is unchanged.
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

// publicKey returns the public key for a DER-encoded private key, or nil if the format is unknown.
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

// isIssuer reports whether parent signed child.
func isIssuer(parent, child *x509.Certificate) bool {
	if !bytes.Equal(parent.RawSubject, child.RawIssuer) {
		return false
	}
	err := parent.CheckSignature(child.SignatureAlgorithm, child.RawTBSCertificate, child.Signature)
	var insecure x509.InsecureAlgorithmError
	return err == nil || errors.As(err, &insecure) // old private CAs sign with SHA-1
}

var (
	// signedTimestamps is the SCT list extension, present in every certificate from a public CA (RFC 6962
	// section 3.3).
	signedTimestamps = asn1.ObjectIdentifier{1, 3, 6, 1, 4, 1, 11129, 2, 4, 2}
	// tlsFeature is the must-staple extension, which requires a stapled OCSP response (RFC 7633).
	tlsFeature = asn1.ObjectIdentifier{1, 3, 6, 1, 5, 5, 7, 1, 24}
)

// warnChain warns about defects other than validity dates that cause clients to reject a chain. The leaf
// must be first.
func (r *fileReader) warnChain(file option[string], chain []*x509.Certificate) {
	leaf := chain[0]
	has := func(id asn1.ObjectIdentifier) bool {
		return slices.ContainsFunc(leaf.Extensions, func(e pkix.Extension) bool { return e.Id.Equal(id) })
	}
	if len(leaf.DNSNames)+len(leaf.IPAddresses) == 0 {
		r.Warnf(file.At, "the certificate in %s has only a common name: most clients will reject it; "+
			"reissue it with a subject alternative name", quote(file.Value))
	}
	// Public CAs never sign a leaf directly with a trusted root. Private CAs may.
	isPublic := len(leaf.IssuingCertificateURL) > 0 || has(signedTimestamps)
	switch isSelfSigned := isIssuer(leaf, leaf); {
	case isSelfSigned:
	case len(chain) > 1 && !isIssuer(chain[1], leaf):
		r.Warnf(file.At, "%s lacks the issuer of the leaf certificate: many clients will reject it; "+
			"use the chain that the CA provided", quote(file.Value))
	case len(chain) == 1 && isPublic:
		r.Warnf(file.At, "%s has no intermediate certificate: many clients will reject it; "+
			"use the file with the full chain, often called fullchain.pem", quote(file.Value))
	}
	if has(tlsFeature) {
		r.Warnf(file.At, "the certificate in %s requires a stapled OCSP response (must-staple), "+
			"which nodes do not send: some clients will reject it; reissue it without that extension", quote(file.Value))
	}
}
