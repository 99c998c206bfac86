package model

import (
	"bytes"
	"cmp"
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// warnBeforeExpiry is the longest remaining validity at which renewal warnings start.
const warnBeforeExpiry = 21 * 24 * time.Hour

// ExpiresSoon reports whether a certificate's renewal is overdue. ACME clients renew when a third
// of the lifetime is left, so a short-lived certificate is overdue only in its last quarter.
func ExpiresSoon(leaf *x509.Certificate, now time.Time) bool {
	return (&LeafInfo{notBefore: leaf.NotBefore, notAfter: leaf.NotAfter}).ExpiresSoon(now)
}

// LeafInfo holds what a summary needs of a certificate, in a fraction of the memory.
type LeafInfo struct {
	names               []string
	issuer, serial      string
	notBefore, notAfter time.Time
}

// NewLeafInfo returns the LeafInfo of a certificate.
func NewLeafInfo(leaf *x509.Certificate) LeafInfo {
	info := LeafInfo{
		names: CertificateNames(leaf), issuer: issuerOf(leaf),
		serial:    hex.EncodeToString(leaf.SerialNumber.Bytes()),
		notBefore: leaf.NotBefore, notAfter: leaf.NotAfter,
	}
	for _, ip := range leaf.IPAddresses {
		info.names = append(info.names, ip.String())
	}
	return info
}

// ExpiresSoon is like the function of that name.
func (l *LeafInfo) ExpiresSoon(now time.Time) bool {
	lifetime := l.notAfter.Sub(l.notBefore)
	return l.notAfter.Sub(now) < min(warnBeforeExpiry, lifetime/4)
}

// ParseLeaf returns the first certificate of a PEM chain, or nil if it is malformed.
func ParseLeaf(chain []byte) *x509.Certificate {
	block, _ := pem.Decode(chain)
	if block == nil {
		return nil
	}
	leaf, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		return nil
	}
	return leaf
}

// CertificateNames returns a certificate's lowercase DNS names. Without any SAN it falls back to the common
// name, which some clients still accept.
func CertificateNames(leaf *x509.Certificate) []string {
	names := leaf.DNSNames
	if len(names) == 0 && len(leaf.IPAddresses) == 0 && leaf.Subject.CommonName != "" {
		names = []string{leaf.Subject.CommonName}
	}
	lower := make([]string, len(names))
	for i, name := range names {
		lower[i] = strings.ToLower(name)
	}
	return lower
}

// CompareCertificates ranks certificates for the same name: ECDSA before RSA, which takes ten times as much
// CPU time, then by latest expiry. Nodes serve the first certificate that the client supports.
func CompareCertificates(a, b *x509.Certificate) int {
	return cmp.Or(cmp.Compare(KeyRank(a), KeyRank(b)), b.NotAfter.Compare(a.NotAfter), bytes.Compare(a.Raw, b.Raw))
}

func KeyRank(c *x509.Certificate) int {
	switch c.PublicKeyAlgorithm {
	case x509.ECDSA:
		return 0
	case x509.RSA:
		return 2
	}
	return 1
}

// Display names of certificate sources.
const (
	CertificateFromFile    = "file"
	CertificateFromACME    = "acme"
	CertificateFromLocalCA = "local"
)

// SummarizeCertificate describes a certificate as of now. The caller fills in the nodes.
func SummarizeCertificate(leaf *x509.Certificate, source string, now time.Time) *operatorv1.CertificateSummary {
	info := NewLeafInfo(leaf)
	return info.Summarize(source, now)
}

// Summarize is like [SummarizeCertificate].
func (l *LeafInfo) Summarize(source string, now time.Time) *operatorv1.CertificateSummary {
	row := &operatorv1.CertificateSummary{
		Names: slices.Clone(l.names), Issuer: l.issuer, Serial: l.serial,
		Expires: timestamppb.New(l.notAfter), Source: source, State: string(operatorv1.CertificateValid),
	}
	switch {
	case now.After(l.notAfter):
		row.State, row.Reason = string(operatorv1.CertificateExpired), "clients reject it"
	case now.Before(l.notBefore):
		row.State = string(operatorv1.CertificatePending)
		row.Reason = "not valid before " + l.notBefore.UTC().Format(time.RFC3339)
	case source == CertificateFromFile && l.ExpiresSoon(now):
		row.State = string(operatorv1.CertificateExpiring)
	}
	state := row.CertificateState()
	if source == CertificateFromFile && (state == operatorv1.CertificateExpired || state == operatorv1.CertificateExpiring) {
		row.Reason = strings.TrimPrefix(row.Reason+": renew it, and apply the config again", ": ")
	}
	return row
}

// issuerOf returns a short CA name, such as "Let's Encrypt R12".
func issuerOf(leaf *x509.Certificate) string {
	organization, name := strings.Join(leaf.Issuer.Organization, " "), leaf.Issuer.CommonName
	if strings.HasPrefix(name, organization) {
		return name
	}
	return strings.TrimSpace(organization + " " + name)
}

// CertificateHeaders returns the names of the request headers that describe a client's certificate.
func CertificateHeaders(c *resourcev1.ClientAuth) []string {
	names := []string{
		c.GetSubjectHeader(), c.GetIssuerHeader(), c.GetVerifyHeader(), c.GetCertificateHeader(),
	}
	return slices.DeleteFunc(names, func(name string) bool { return name == "" })
}
