package identity

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"errors"
	"fmt"
	"math/big"
	"path/filepath"
	"strings"
	"time"

	"github.com/pyserve/pyserve/config/datafile"
)

// maxIssuers is the maximum number of authorities: the current one, and its predecessor during a rotation.
const maxIssuers = 2

type issuer struct {
	certificate *x509.Certificate
	key         *ecdsa.PrivateKey
}

// Issuer is an authority in the form that controls store and exchange. Its key is secret.
type Issuer struct {
	// Certificate is DER, Key is PKCS #8 in DER.
	Certificate, Key []byte
}

// issuers returns the authorities, newest first.
func (a *CA) issuers() []issuer {
	a.mu.RLock()
	defer a.mu.RUnlock()
	all := []issuer{{a.ca, a.caKey}}
	if a.previous != nil {
		all = append(all, *a.previous)
	}
	return all
}

// newest returns the issuer of the certificates of nodes and users.
func (a *CA) newest() issuer { return a.issuers()[0] }

// oldest returns the authority that issues control's own certificate. Every peer trusts it, including those that do not
// know a newer one yet.
func (a *CA) oldest() issuer {
	all := a.issuers()
	return all[len(all)-1]
}

// Hash returns the SHA-256 of the issuing authority's certificate, DER.
func (a *CA) Hash() [sha256.Size]byte {
	return sha256.Sum256(a.newest().certificate.Raw)
}

// CertificateHash returns the SHA-256 of a certificate, DER.
func CertificateHash(der []byte) [sha256.Size]byte { return sha256.Sum256(der) }

// Expires returns when the issuing authority expires.
func (a *CA) Expires() time.Time { return a.newest().certificate.NotAfter }

// Created returns when the issuing authority was created. All users' certificates by it were issued then or later, and
// all by its predecessors before.
func (a *CA) Created() time.Time { return IssuedAt(a.newest().certificate) }

// Certificates returns the trusted authorities of this cluster, DER, newest first.
func (a *CA) Certificates() [][]byte {
	var out [][]byte
	for _, i := range a.issuers() {
		out = append(out, i.certificate.Raw)
	}
	return out
}

func (a *CA) pool() *x509.CertPool {
	pool := x509.NewCertPool()
	for _, i := range a.issuers() {
		pool.AddCert(i.certificate)
	}
	return pool
}

// NewIssuer creates a new authority for the cluster. [CA.Install] puts it to use. after is when the last user's
// certificate was issued: see [CA.Created].
func (a *CA) NewIssuer(after time.Time) (Issuer, error) {
	made, err := a.makeIssuer(after)
	if err != nil {
		return Issuer{}, fmt.Errorf("make an authority: %w", err)
	}
	return made.export()
}

func (a *CA) makeIssuer(after time.Time) (issuer, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return issuer{}, err
	}
	template := a.template(pkix.Name{CommonName: caName(a.clusterID)}, authorityLifetime, time.Time{})
	if least := after.Add(time.Second - backdate); template.NotBefore.Before(least) {
		template.NotBefore = least // certificates have whole seconds
	}
	template.IsCA = true
	template.MaxPathLen = 1 // see crossSign
	template.KeyUsage = x509.KeyUsageCertSign | x509.KeyUsageCRLSign
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return issuer{}, err
	}
	certificate, err := x509.ParseCertificate(der)
	return issuer{certificate, key}, err
}

func (i issuer) export() (Issuer, error) {
	key, err := x509.MarshalPKCS8PrivateKey(i.key)
	if err != nil {
		return Issuer{}, fmt.Errorf("encode the authority's key: %w", err)
	}
	return Issuer{Certificate: i.certificate.Raw, Key: key}, nil
}

// Issuers returns the authorities, newest first, for [CA.Install] on another control.
func (a *CA) Issuers() ([]Issuer, error) {
	var out []Issuer
	for _, i := range a.issuers() {
		exported, err := i.export()
		if err != nil {
			return nil, err
		}
		out = append(out, exported)
	}
	return out, nil
}

// Install replaces the authorities, on disk first. all is ordered newest first: one authority, or two during a
// rotation. After an error nothing has changed.
func (a *CA) Install(all []Issuer) error {
	next := make([]issuer, 0, len(all))
	for _, raw := range all {
		i, err := parseIssuer(raw, a.clusterID)
		if err != nil {
			return fmt.Errorf("install an authority: %w", err)
		}
		next = append(next, i)
	}
	if len(next) == 0 || len(next) > maxIssuers {
		return fmt.Errorf("install an authority: a cluster has 1 to %d, not %d", maxIssuers, len(next))
	}
	if err := a.saveIssuers(next); err != nil {
		return fmt.Errorf("install an authority: %w", err)
	}
	a.setIssuers(next)
	a.logger.Info("the cluster's authorities changed", "issues", shortHash(next[0].certificate.Raw), "believed", len(next))
	return nil
}

func shortHash(der []byte) string {
	sum := sha256.Sum256(der)
	return hex.EncodeToString(sum[:6])
}

func (a *CA) setIssuers(next []issuer) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.ca, a.caKey, a.previous = next[0].certificate, next[0].key, nil
	if len(next) > 1 {
		a.previous = &next[1]
	}
}

// saveIssuers writes the authorities to their two files. At every moment there is a key for each certificate, so the
// identity loads even after a crash in between.
func (a *CA) saveIssuers(next []issuer) error {
	for _, step := range []struct {
		file string
		all  []issuer
	}{{CAKeyFile, append(next[:len(next):len(next)], a.issuers()...)}, {caFile, next}, {CAKeyFile, next}} {
		crt, key, err := encodeIssuers(step.all)
		if err != nil {
			return err
		}
		data := key
		if step.file == caFile {
			data = crt
		}
		if err := datafile.WriteFile(filepath.Join(a.directory, step.file), data); err != nil {
			return err
		}
	}
	return nil
}

func encodeIssuers(all []issuer) (crt, key []byte, err error) {
	for _, i := range all {
		exported, err := i.export()
		if err != nil {
			return nil, nil, err
		}
		crt = append(crt, encodePEM(certificatePEM, exported.Certificate)...)
		key = append(key, encodePEM(privateKeyPEM, exported.Key)...)
	}
	return crt, key, nil
}

func parseIssuer(raw Issuer, clusterID string) (issuer, error) {
	certificate, err := parseCA(raw.Certificate, clusterID)
	if err != nil {
		return issuer{}, err
	}
	key, err := parseKey[*ecdsa.PrivateKey](raw.Key)
	if err != nil {
		return issuer{}, err
	}
	if key.Curve != elliptic.P256() || !key.PublicKey.Equal(certificate.PublicKey) {
		return issuer{}, errors.New("the key is not the certificate's")
	}
	return issuer{certificate, key}, nil
}

func parseCA(der []byte, clusterID string) (*x509.Certificate, error) {
	certificate, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, err
	}
	if want := caName(clusterID); certificate.Subject.CommonName != want {
		return nil, fmt.Errorf("it is the certificate of %q, not of %q", certificate.Subject.CommonName, want)
	}
	if !certificate.IsCA {
		return nil, errors.New("it is not the certificate of an authority")
	}
	return certificate, certificate.CheckSignatureFrom(certificate)
}

// crossSign certifies the key of an authority by another one. During a rotation this is needed both ways. A token made since
// the rotation began has the hash of the new authority, while control still uses a certificate from the old one. A node
// already has a certificate from the new authority, while older contexts trust only the old one.
func crossSign(subject, by issuer) ([]byte, error) {
	serial := make([]byte, 16)
	rand.Read(serial)
	until := subject.certificate.NotAfter
	if by.certificate.NotAfter.Before(until) {
		until = by.certificate.NotAfter
	}
	template := &x509.Certificate{
		SerialNumber: new(big.Int).SetBytes(serial), Subject: subject.certificate.Subject, SubjectKeyId: subject.certificate.SubjectKeyId,
		NotBefore: by.certificate.NotBefore, NotAfter: until,
		BasicConstraintsValid: true, IsCA: true, MaxPathLenZero: true, KeyUsage: x509.KeyUsageCertSign,
	}
	return x509.CreateCertificate(rand.Reader, template, by.certificate, subject.key.Public(), by.key)
}

// Repin replaces the authority hash in a token by that of the issuing authority, and reports whether the token changed.
// The secret stays the same, so control accepts both.
func (a *CA) Repin(token string) (string, bool) {
	if _, _, _, err := parseToken(token); err != nil {
		return token, false
	}
	hash := a.Hash()
	parts := strings.Split(token, ".")
	parts[3] = hex.EncodeToString(hash[:])
	pinned := strings.Join(parts, ".")
	return pinned, pinned != token
}
