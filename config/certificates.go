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
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/pyserve/pyserve/config/credentials"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
	"github.com/pyserve/pyserve/config/visible"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// certificateFiles is an item of ssl.certificates.
type certificateFiles struct {
	certFile, keyFile option[string]
	hosts, listeners  option[[]string]
}

// isScoped reports whether the certificate is selected by hosts and listeners instead of by its names.
func (c certificateFiles) isScoped() bool { return len(c.hosts.Value)+len(c.listeners.Value) > 0 }

var certificateSection = section[sslDecoder, certificateFiles]{
	Form: "a mapping such as {cert_file: shop.pem, key_file: shop.key}",
	Keys: []key[sslDecoder, certificateFiles]{
		{Name: "cert_file", Form: "file name", Doc: "the PEM certificate, followed by its intermediates",
			Read: func(r sslDecoder, v value, c *certificateFiles) { c.certFile.Take(v, r.FileName) }},
		{Name: "key_file", Form: "file name", Doc: "the certificate's unencrypted PEM private key",
			Read: func(r sslDecoder, v value, c *certificateFiles) { c.keyFile.Take(v, r.FileName) }},
		{Name: "hosts", Since: 4, Form: "list of hosts",
			Doc: "serves the certificate for exactly these server names, regardless of its own; " +
				"`\"*.example.com\"` matches any subdomain",
			Read: func(r sslDecoder, v value, c *certificateFiles) { c.hosts.Take(v, r.certificateHosts) }},
		{Name: "listeners", Since: 4, Form: "list of names",
			Doc: "serves the certificate only on these listeners; without `hosts`, for every server name",
			Read: func(r sslDecoder, v value, c *certificateFiles) {
				c.listeners.Take(v, matchDecoder{r.Reader}.routeListeners)
			}},
	},
}

// MaxCertificateHosts limits the hosts of an item of ssl.certificates. It exceeds the limit of a
// route, because a connection serves only the hosts of one item.
const MaxCertificateHosts = 20_000

func (r sslDecoder) certificateHosts(v value) ([]string, bool) {
	hosts, ok := matchDecoder{r.Reader}.serverNamesUpTo(v, MaxCertificateHosts)
	if len(hosts) > maxHosts {
		r.Uses(5, "a certificate with more than 200 hosts")
	}
	return hosts, ok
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
	hasAny := s.certFile.IsSet() || len(all) > 0 || s.isAutomatic()
	if !s.enabled.IsSet() && hasAny && !usedByOther {
		r.Warnf(at, "TLS is disabled: set enabled: true")
	}
	if !s.enabled.Value && !(usedByOther && hasAny) {
		return nil
	}
	if s.enabled.Value {
		at, out.Listener.Certificate = s.enabled.At, model.CertificateName
	}
	if s.certFile.IsSet() || s.keyFile.IsSet() || len(all) == 0 && !s.hasInvalidList && !s.isAutomatic() {
		if !s.certFile.IsSet() {
			r.Errorf(at, "TLS requires a certificate: "+
				"set cert_file to the path of a PEM file, or use acme to obtain a certificate automatically")
		}
		if !s.keyFile.IsSet() {
			r.Errorf(at, "TLS requires a private key: set key_file to the path of a PEM file")
		}
		all = append([]certificateFiles{{certFile: s.certFile, keyFile: s.keyFile}}, all...)
	}
	loaded := make(map[string]*resourcev1.Certificate)
	var pairs []filePair
	load := func(files certificateFiles) (leaf *x509.Certificate) {
		file, pair := files.certFile, r.keyPair(files.certFile, files.keyFile)
		name := model.CertificateName
		if len(loaded) > 0 {
			name = fileResource(file.Value)
		}
		out.Certificates[name] = &resourcev1.Certificate{ChainPem: pair.chain, KeyPem: pair.key, Additional: len(loaded) > 0}
		if loaded[file.Value] = out.Certificates[name]; pair.leaf != nil {
			pairs = append(pairs, filePair{file, pair.leaf})
		}
		return pair.leaf
	}
	for _, files := range all {
		if file := files.certFile; files.isScoped() {
			continue
		} else if loaded[file.Value] != nil {
			r.Warnf(file.At, "%s is listed twice: remove one of the entries", syntax.QuoteFile(file.Value))
		} else if leaf := load(files); leaf != nil && len(loaded) > 1 && len(model.CertificateNames(leaf)) == 0 {
			r.Warnf(file.At, "the certificate in %s has no host name, so it is never served: "+
				"move it to ssl.cert_file to make it the default", quote(file.Value))
		}
	}
	r.warnSharedNames(pairs)
	for _, files := range all {
		if !files.isScoped() {
			continue
		}
		if c := loaded[files.certFile.Value]; c == nil {
			load(files)
		} else if c.Scopes == nil {
			c.Scopes = []*resourcev1.CertificateScope{{}} // stands for the entry without a scope
		}
		r.addScope(files, loaded[files.certFile.Value])
	}
	return pairs
}

// addScope adds an entry's hosts and listeners to its certificate.
func (r sslDecoder) addScope(files certificateFiles, c *resourcev1.Certificate) {
	c.Scopes = append(c.Scopes, &resourcev1.CertificateScope{Hosts: files.hosts.Value, Listeners: files.listeners.Value})
	leaf := model.ParseLeaf(c.ChainPem)
	for _, host := range files.hosts.Value {
		if leaf != nil && !isWildcardHost(host) && leaf.VerifyHostname(host) != nil {
			r.Warnf(files.hosts.At, "the certificate in %s does not cover %s: clients will reject it",
				quote(files.certFile.Value), host)
			return
		}
	}
}

// checkTLSListeners rejects listeners that are unknown or lack TLS. what names the feature that requires TLS, or is
// empty if TLS is optional.
func (r sslDecoder) checkTLSListeners(names option[[]string], all map[string]*resourcev1.Listener, what string) {
	for _, name := range names.Value {
		if l := all[name]; l == nil {
			r.Errorf(names.At, "unknown listener %s%s", quote(name), listenerAdvice(name, all))
		} else if !model.HasTLS(l) && what != "" {
			r.Errorf(names.At, "the listener %s does not use TLS, which %s require", model.ListenerDisplayName(name), what)
		}
	}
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

// warnHostsWithoutCertificate warns about TLS hosts that will get no certificate. Clients would be
// served another host's certificate and reject it.
func (r sslDecoder) warnHostsWithoutCertificate(at located, out *model.Resources) {
	if r.ErrorCount() > 0 {
		return
	}
	hosts := out.UncertifiedHosts(out.Routes)
	if len(hosts) == 0 {
		return
	}

	const maxNamed = 5
	names := strings.Join(hosts[:min(len(hosts), maxNamed)], ", ")
	if more := len(hosts) - maxNamed; more > 0 {
		names += " and " + visible.Count(more, "more host")
	}
	r.Warnf(at, "no certificate covers %s: clients will reject the connection; %s",
		names, certificateAdvice(hosts[0], out.LocalCA() != nil))
}

// certificateAdvice tells how to get a certificate for a host that has none.
func certificateAdvice(host string, hasLocalCA bool) string {
	const advice = "add one to ssl.certificates"
	_, err := netip.ParseAddr(host)
	switch {
	case model.LocalCAPermits(nil, host):
		return advice + ", or set ssl.local_ca: true"
	case !hasLocalCA || err == nil:
		return advice
	case !model.LocalCAPermits([]string{strings.TrimPrefix(host, "*.")}, host):
		return advice + "; the local CA certifies neither underscores nor wildcards for a top-level domain"
	}
	return advice + ", or add its domain to ssl.local_ca.domains"
}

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
	case model.ExpiresSoon(certificate, r.now):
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
