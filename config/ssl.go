package config

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/pemfile"
	"github.com/pyserve/pyserve/config/yamltext"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// maxFileBytes is the size limit of a file that a document names. A bundle of all public authorities has 220 KiB.
const maxFileBytes = 1 << 20

// Files returns the content of a file that a document names, by the name in the document. An error is reported as a
// problem of the line that names the file. [ErrStored] is reported as a warning, and the returned content is used.
type Files func(name string) ([]byte, error)

// ErrStored means that a file does not exist next to the document, but control has stored its content in an earlier
// apply. If [Files] returns no content with it, the resources contain the file name in place of the content; they only
// serve to check the rest of the document.
var ErrStored = errors.New("only control has the file")

// fileCache reads and parses each file once, even if many routes name it. Problems of a file are therefore also
// reported once.
type fileCache struct {
	read        Files
	content     map[string]fileContent
	keyPairs    map[[2]string]keyPair
	authorities map[string][]byte
	// normalized has the resource of each list and error page, and forNodes the texts of the lists.
	normalized map[list]string
	forNodes   map[string][]byte
}

func newFileCache(read Files) *fileCache {
	return &fileCache{
		read, make(map[string]fileContent), make(map[[2]string]keyPair), make(map[string][]byte), make(map[list]string), make(map[string][]byte),
	}
}

type fileContent struct {
	data []byte
	err  error
}

func (c *fileCache) get(name string) ([]byte, error) {
	found, ok := c.content[name]
	if !ok {
		found.data, found.err = c.read(name)
		if len(found.data) > maxListBytes {
			found = fileContent{err: tooLarge(len(found.data), maxListBytes)}
		}
		c.content[name] = found
	}
	return found.data, found.err
}

func tooLarge(size, limit int) error {
	return fmt.Errorf("it has %d bytes, and the limit is %d", size, limit)
}

// content returns the content of a PEM file.
func (r *reader) content(name option[string]) ([]byte, bool) {
	return r.contentUpTo(name, maxFileBytes)
}

// contentUpTo returns the content of a file with at most limit bytes.
func (r *reader) contentUpTo(name option[string], limit int) ([]byte, bool) {
	data, err := r.files.get(name.value)
	if len(data) > limit {
		data, err = nil, tooLarge(len(data), limit)
	}
	data, _ = yamltext.DecodeUTF16(data) // Windows saves some PEM files in UTF-16
	if errors.Is(err, ErrStored) {
		r.warnf(name.at, "%s was not found: control uses its stored copy", quote(name.value))
		return data, true
	}
	if err != nil {
		r.errorf(name.at, "%s", unreadable(name.value, err))
		return nil, false
	}
	return data, true
}

// isNameOnly reports whether only the name of a file is known, not its content; see [ErrStored].
func (r *reader) isNameOnly(file option[string]) bool {
	if !file.isSet() {
		return false
	}
	data, err := r.files.get(file.value)
	return data == nil && errors.Is(err, ErrStored)
}

// keyPair is a certificate chain and its private key, in PEM.
type keyPair struct {
	chain, key []byte
	leaf       *x509.Certificate // nil if only the names of the files are known
}

// keyPair reads a certificate and its private key, once for each pair of files. It returns only the certificates of
// certFile and only the key of keyFile: certificates are shown to operators, and a file may contain both. If either is
// missing or invalid, it reports a problem and returns an empty pair.
func (r *reader) keyPair(certFile, keyFile option[string]) keyPair {
	names := [2]string{certFile.value, keyFile.value}
	pair, ok := r.files.keyPairs[names]
	if !ok {
		pair = r.readKeyPair(certFile, keyFile)
		r.files.keyPairs[names] = pair
	}
	return pair
}

func (r *reader) readKeyPair(certFile, keyFile option[string]) keyPair {
	if r.isNameOnly(certFile) || r.isNameOnly(keyFile) {
		return r.nameKeyPair(certFile, keyFile)
	}
	var certificates []*x509.Certificate
	var key *pem.Block
	if certFile.isSet() {
		certificates = r.certificates(certFile, true)
	}
	if keyFile.isSet() {
		key = r.privateKey(keyFile)
	}
	if certificates == nil || key == nil {
		return keyPair{}
	}
	certificates = orderChain(certificates, key.Bytes)
	pair := keyPair{encodeCertificates(certificates), pem.EncodeToMemory(key), certificates[0]}
	if _, err := tls.X509KeyPair(pair.chain, pair.key); err != nil {
		if strings.Contains(err.Error(), "does not match") {
			r.errorf(keyFile.at, "%s is not the key of the certificate in %s: write the names of a matching pair", quote(keyFile.value), quote(certFile.value))
		} else {
			r.errorf(keyFile.at, "the key in %s has an unknown format: write a PKCS #8, PKCS #1 or SEC 1 key in PEM", quote(keyFile.value))
		}
		return keyPair{}
	}
	r.warnOfDates(certFile, certificates[0])
	r.warnOfChain(certFile, certificates)
	return pair
}

// nameKeyPair returns the file names in place of the content if the content of a file is not known. It still checks the
// other file.
func (r *reader) nameKeyPair(certFile, keyFile option[string]) keyPair {
	if certFile.isSet() && !r.isNameOnly(certFile) {
		r.certificates(certFile, true)
	}
	if keyFile.isSet() && !r.isNameOnly(keyFile) {
		r.privateKey(keyFile)
	}
	return keyPair{chain: []byte(certFile.value), key: []byte(keyFile.value)}
}

// certificates returns the certificates of a file. If there are none, or one is invalid, it reports a problem and
// returns nil. A corrupt PEM block is skipped in a list of CAs, but not in a chain: that is usually a file that is still
// being written, and clients would reject the rest.
func (r *reader) certificates(file option[string], isChain bool) []*x509.Certificate {
	data, ok := r.content(file)
	if !ok {
		return nil
	}
	blocks := pemfile.Parse(data)
	before := r.errorCount()
	var out []*x509.Certificate
	number := 0
	for _, block := range blocks {
		if !block.IsCertificate() {
			continue
		}
		number++
		if block.Problem != "" {
			r.problemf(!isChain || r.tolerates(AcceptedBefore), file.at, "certificate %d in %s %s", number, quote(file.value), block.Problem)
			continue
		}
		certificate, err := x509.ParseCertificate(block.DER)
		if err != nil {
			r.errorf(file.at, "certificate %d in %s cannot be read: %s", number, quote(file.value), strings.TrimPrefix(err.Error(), "x509: "))
			return nil
		}
		out = append(out, certificate)
	}
	switch {
	case r.errorCount() > before:
		return nil
	case out == nil && number > 0:
		r.errorf(file.at, "%s contains no readable certificate: write the name of another file", quote(file.value))
	case out == nil:
		r.errorf(file.at, "%s %s", quote(file.value), pemfile.Missing(data, blocks, "certificate", "-----BEGIN CERTIFICATE-----"))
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

func (r *reader) warnOfDates(file option[string], certificate *x509.Certificate) {
	switch {
	case r.now.After(certificate.NotAfter):
		r.warnf(file.at, "the certificate in %s expired on %s: clients will reject it", quote(file.value), certificate.NotAfter.UTC().Format(time.DateOnly))
	case r.now.Before(certificate.NotBefore):
		r.warnf(file.at, "the certificate in %s is not valid before %s: clients will reject it", quote(file.value), certificate.NotBefore.UTC().Format("2006-01-02 15:04 UTC"))
	case model.ExpiresSoon(certificate.NotAfter, r.now):
		r.warnf(file.at, "the certificate in %s expires on %s: renew it", quote(file.value), certificate.NotAfter.UTC().Format(time.DateOnly))
	}
}

// privateKey returns the private key of a file. If there is none, it reports a problem and returns nil. Problems never
// quote the file, and neither do they contain errors of the standard library, which may.
func (r *reader) privateKey(file option[string]) *pem.Block {
	data, ok := r.content(file)
	if !ok {
		return nil
	}
	blocks := pemfile.Parse(data)
	i := slices.IndexFunc(blocks, pemfile.Block.IsKey)
	if i < 0 {
		r.errorf(file.at, "%s %s", quote(file.value), pemfile.Missing(data, blocks, "private key", "-----BEGIN PRIVATE KEY-----"))
		return nil
	}
	switch key := blocks[i]; {
	case key.Encrypted:
		r.errorf(file.at, "the key in %s is encrypted with a passphrase: decrypt it (openssl pkey -in … -out …)", quote(file.value))
	case key.Problem != "":
		r.errorf(file.at, "the key in %s %s", quote(file.value), key.Problem)
	case key.Kind == "OPENSSH PRIVATE KEY":
		r.errorf(file.at, "the key in %s is in OpenSSH format: convert it to PEM (ssh-keygen -p -m PEM -f …)", quote(file.value))
	default:
		return key.PEM()
	}
	return nil
}

// authorities returns the certificates of a file in PEM. It parses each file once.
func (r *reader) authorities(file option[string]) []byte {
	bundle, ok := r.files.authorities[file.value]
	if !ok {
		if r.isNameOnly(file) {
			bundle = []byte(file.value)
		} else {
			bundle = encodeCertificates(r.certificates(file, false))
		}
		r.files.authorities[file.value] = bundle
	}
	return bundle
}

// tlsSettings is the tls section of a route as written: TLS to its backends.
type tlsSettings struct {
	caFile, certFile, keyFile, serverName option[string]
	insecure, renegotiation               option[bool]
}

var tlsSection = section[tlsSettings]{
	form: "a mapping such as {ca_file: ./ca.pem}",
	keys: []key[tlsSettings]{
		{name: "ca_file", form: "file name", about: "PEM: the authorities that may have signed the backend's certificate; without it, those of the node's system",
			read: func(r *reader, v value, s *tlsSettings) { take(&s.caFile, v, r.fileName) }},
		{name: "cert_file", form: "file name", about: "PEM: a client certificate to show to the backend",
			read: func(r *reader, v value, s *tlsSettings) { take(&s.certFile, v, r.fileName) }},
		{name: "key_file", form: "file name", about: "PEM: the client certificate's private key, without a passphrase",
			read: func(r *reader, v value, s *tlsSettings) { take(&s.keyFile, v, r.fileName) }},
		{name: "server_name", form: "host name", about: "the name for SNI and in the backend's certificate; without it, the name in the `Host` of the request to the backend",
			read: func(r *reader, v value, s *tlsSettings) { take(&s.serverName, v, r.serverName) }},
		{name: "insecure_skip_verify", form: "true or false", initial: "false", about: "the backend's certificate is not verified at all",
			read: func(r *reader, v value, s *tlsSettings) { take(&s.insecure, v, r.boolean) }},
		{name: "renegotiation", form: "true or false",
			about: "allow the backend to renegotiate a TLS 1.2 connection; by default only if `cert_file` is set",
			read:  func(r *reader, v value, s *tlsSettings) { take(&s.renegotiation, v, r.boolean) }},
	},
}

// serverName reads a host. Empty text means no name.
func (r *reader) serverName(v value) (string, bool) {
	if v.node.Value == "" && v.node.Tag == stringTag {
		return "", false
	}
	return r.host(v, address.hostOnly)
}

// backendTLS reads the tls section of a route.
func (r *reader) backendTLS(v value) (*resourcev1.BackendTls, bool) {
	before := r.errorCount()
	var s tlsSettings
	if !tlsSection.read(r, v, &s) {
		return nil, false
	}
	out := &resourcev1.BackendTls{ServerName: s.serverName.value, InsecureSkipVerify: s.insecure.value}
	if s.renegotiation.isSet() && s.renegotiation.value != s.certFile.isSet() { // a written default must not change the digest
		out.Renegotiation = new(s.renegotiation.value)
	}
	if s.caFile.isSet() {
		out.CaPem = r.authorities(s.caFile)
		if s.insecure.value {
			r.warnf(s.caFile.at, "is not used: insecure_skip_verify is true")
		}
	}
	if s.certFile.isSet() != s.keyFile.isSet() {
		r.errorf(v, "a client certificate needs its private key: write both cert_file and key_file, or neither")
	}
	if s.certFile.isSet() || s.keyFile.isSet() {
		pair := r.keyPair(s.certFile, s.keyFile)
		out.ChainPem, out.KeyPem = pair.chain, pair.key
	}
	return out, r.errorCount() == before
}
