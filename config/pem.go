package config

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"slices"
	"strings"
	"time"

	"github.com/pyserve/pyserve/config/credentials"
	"github.com/pyserve/pyserve/config/model"
)

// keyPair is a certificate chain and its private key, in PEM.
type keyPair struct {
	chain, key []byte
	leaf       *x509.Certificate // nil if only the names of the files are known
}

// keyPair reads a certificate and its private key, once for each pair of files. It returns only the certificates of
// certFile and only the key of keyFile: certificates are shown to operators, and a file may contain both. If either is
// missing or invalid, it reports a problem and returns an empty pair.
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
			r.Errorf(keyFile.At, "%s is not the key of the certificate in %s: write the names of a matching pair", quote(keyFile.Value), quote(certFile.Value))
		} else {
			r.Errorf(keyFile.At, "the key in %s has an unknown format: write a PKCS #8, PKCS #1 or SEC 1 key in PEM", quote(keyFile.Value))
		}
		return keyPair{}
	}
	r.warnOfDates(certFile, certificates[0])
	r.warnOfChain(certFile, certificates)
	return pair
}

// nameKeyPair returns the file names in place of the content if the content of a file is not known. It still checks the
// other file.
func (r *fileReader) nameKeyPair(certFile, keyFile option[string]) keyPair {
	if certFile.IsSet() && !r.isNameOnly(certFile) {
		r.certificates(certFile, true)
	}
	if keyFile.IsSet() && !r.isNameOnly(keyFile) {
		r.privateKey(keyFile)
	}
	return keyPair{chain: []byte(certFile.Value), key: []byte(keyFile.Value)}
}

// certificates returns the certificates of a file. If there are none, or one is invalid, it reports a problem and
// returns nil. A corrupt PEM block is skipped in a list of CAs, but not in a chain: that is usually a file that is still
// being written, and clients would reject the rest.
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
			r.Problemf(!isChain || r.Tolerates(AcceptedBefore), file.At, "certificate %d in %s %s", number, quote(file.Value), block.Problem)
			continue
		}
		certificate, err := x509.ParseCertificate(block.DER)
		if err != nil {
			r.Errorf(file.At, "certificate %d in %s cannot be read: %s", number, quote(file.Value), strings.TrimPrefix(err.Error(), "x509: "))
			return nil
		}
		out = append(out, certificate)
	}
	switch {
	case r.ErrorCount() > before:
		return nil
	case out == nil && number > 0:
		r.Errorf(file.At, "%s contains no readable certificate: write the name of another file", quote(file.Value))
	case out == nil:
		r.Errorf(file.At, "%s %s", quote(file.Value), credentials.DescribeMissing(data, blocks, "certificate", "-----BEGIN CERTIFICATE-----"))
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

func (r *fileReader) warnOfDates(file option[string], certificate *x509.Certificate) {
	switch {
	case r.now.After(certificate.NotAfter):
		r.Warnf(file.At, "the certificate in %s expired on %s: clients will reject it", quote(file.Value), certificate.NotAfter.UTC().Format(time.DateOnly))
	case r.now.Before(certificate.NotBefore):
		r.Warnf(file.At, "the certificate in %s is not valid before %s: clients will reject it", quote(file.Value), certificate.NotBefore.UTC().Format("2006-01-02 15:04 UTC"))
	case model.ExpiresSoon(certificate.NotAfter, r.now):
		r.Warnf(file.At, "the certificate in %s expires on %s: renew it", quote(file.Value), certificate.NotAfter.UTC().Format(time.DateOnly))
	}
}

// privateKey returns the private key of a file. If there is none, it reports a problem and returns nil. Problems never
// quote the file, and neither do they contain errors of the standard library, which may.
func (r *fileReader) privateKey(file option[string]) *pem.Block {
	data, ok := r.content(file)
	if !ok {
		return nil
	}
	blocks := credentials.ParsePEM(data)
	i := slices.IndexFunc(blocks, credentials.PEMBlock.IsKey)
	if i < 0 {
		r.Errorf(file.At, "%s %s", quote(file.Value), credentials.DescribeMissing(data, blocks, "private key", "-----BEGIN PRIVATE KEY-----"))
		return nil
	}
	switch key := blocks[i]; {
	case key.Encrypted:
		r.Errorf(file.At, "the key in %s is encrypted with a passphrase: decrypt it (openssl pkey -in … -out …)", quote(file.Value))
	case key.Problem != "":
		r.Errorf(file.At, "the key in %s %s", quote(file.Value), key.Problem)
	case key.Kind == "OPENSSH PRIVATE KEY":
		r.Errorf(file.At, "the key in %s is in OpenSSH format: convert it to PEM (ssh-keygen -p -m PEM -f …)", quote(file.Value))
	default:
		return key.PEM()
	}
	return nil
}

// authorities returns the certificates of a file in PEM. It parses each file once.
func (r *fileReader) authorities(file option[string]) []byte {
	bundle, ok := r.files.authorities[file.Value]
	if !ok {
		if r.isNameOnly(file) {
			bundle = []byte(file.Value)
		} else {
			bundle = encodeCertificates(r.certificates(file, false))
		}
		r.files.authorities[file.Value] = bundle
	}
	return bundle
}
