// Package clientauth decides which client certificates a listener accepts for each host.
//
// A handshake uses the rule for its server name. That alone protects nothing, because a request can name any host, and
// a connection can outlive the config. The proxy therefore also calls [Rules.Check] for each request.
package clientauth

import (
	"bytes"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"strings"

	"github.com/pyserve/pyserve/config/credentials"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Rule is a compiled entry of ssl.client_auth. It is immutable.
type Rule struct {
	// Mode and CAs are ClientAuth and ClientCAs of [tls.Config].
	Mode tls.ClientAuthType
	CAs  *x509.CertPool
	// ID identifies the mode, the CAs, the CRLs and the depth.
	ID [sha256.Size]byte
	// SubjectHeader carries the subject of the client's certificate. It is empty if the mode is off or
	// unverified.
	SubjectHeader string
	// IssuerHeader, VerifyHeader and CertificateHeader are the optional headers. They are empty if
	// the mode is off.
	IssuerHeader, VerifyHeader, CertificateHeader string

	maxIssuers int // intermediate CAs plus the trusted CA; 0 means no limit
	hosts      []string
	anchors    map[string]bool // the CAs, in DER
	revoked    credentials.Revocations
}

// NewRule compiles an entry. Errors start with the invalid config key.
func NewRule(entry *resourcev1.ClientAuthRule) (*Rule, error) {
	settings, r := entry.GetSettings(), &Rule{hosts: entry.GetHosts()}
	switch settings.GetMode() {
	case resourcev1.ClientAuthMode_CLIENT_AUTH_MODE_UNSPECIFIED:
		return r, nil
	case resourcev1.ClientAuthMode_CLIENT_AUTH_MODE_REQUEST:
		r.Mode = tls.VerifyClientCertIfGiven
	case resourcev1.ClientAuthMode_CLIENT_AUTH_MODE_UNVERIFIED:
		r.Mode = tls.RequestClientCert // leaves VerifiedChains empty, the only source of an identity
	default:
		r.Mode = tls.RequireAndVerifyClientCert
	}
	r.ID = sha256.Sum256(fmt.Appendf(nil, "%d\n%s%s", settings.GetMode(), settings.GetCaPem(), entry.GetCrlPem()))
	if settings.VerifyDepth != nil {
		r.maxIssuers = int(settings.GetVerifyDepth()) + 1
		r.ID = sha256.Sum256(fmt.Appendf(r.ID[:], "%d", r.maxIssuers))
	}
	r.IssuerHeader, r.VerifyHeader = settings.GetIssuerHeader(), settings.GetVerifyHeader()
	r.CertificateHeader = settings.GetCertificateHeader()
	r.CAs, r.anchors = x509.NewCertPool(), map[string]bool{}
	if hasCA := r.CAs.AppendCertsFromPEM(settings.GetCaPem()); r.Mode == tls.RequestClientCert {
		return r, nil
	} else if !hasCA {
		return nil, errors.New("ca_file: no valid certificate found")
	}
	r.SubjectHeader = settings.GetSubjectHeader()
	for _, block := range credentials.ParsePEM(settings.GetCaPem()) {
		r.anchors[string(block.DER)] = true
	}

	var err error
	if r.revoked, err = credentials.ParseRevocations(entry.GetCrlPem()); err != nil {
		return nil, fmt.Errorf("crl_file: %w", err)
	}
	return r, nil
}

// The reasons why a connection cannot serve a request.
var (
	errOtherRule = errors.New("the host and the TLS server name match different entries")
	errMissing   = errors.New("the connection has no client certificate")
	errUntrusted = errors.New("the client certificate's CA is no longer trusted")
	errTooDeep   = errors.New("the client certificate has more intermediate CAs than verify_depth allows")
	errRevoked   = errors.New("the client certificate or its CA is revoked")
)

// Verify checks the chains that a handshake has verified, possibly under an earlier rule.
func (r *Rule) Verify(chains [][]*x509.Certificate) error {
	if r.Mode == tls.NoClientCert || r.Mode == tls.RequestClientCert || len(chains) == 0 && r.Mode == tls.VerifyClientCertIfGiven {
		return nil
	}
	err := errMissing
	if len(chains) > 0 {
		err = errUntrusted
	}
	for _, chain := range chains {
		for i, c := range chain {
			isRoot := i > 0 && bytes.Equal(c.RawIssuer, c.RawSubject) // small CAs reuse the root's serial number
			if !isRoot && r.revoked.Has(c) {
				return errRevoked
			}
			switch {
			case !r.anchors[string(c.Raw)] || err == nil:
			case r.maxIssuers > 0 && i > r.maxIssuers:
				err = errTooDeep
			default:
				err = nil
			}
		}
	}
	return err
}

// Rules holds the rules of one listener. The zero value has none. It is immutable once it is in use.
type Rules struct {
	// HandshakeOnly disables Check. It is set for a client_auth section that applies to all hosts and has no CRL,
	// whose open connections serve one more request after a change.
	HandshakeOnly bool

	all []*Rule
	// first maps a host, a wildcard's suffix with the dot, or "" for all hosts, to the index of its first rule.
	first map[string]int
}

// Add appends a rule.
func (s *Rules) Add(r *Rule) {
	if s.first == nil {
		s.first = map[string]int{}
	}
	hosts := r.hosts
	if len(hosts) == 0 {
		hosts = []string{""}
	}
	for _, host := range hosts {
		host = strings.TrimPrefix(host, "*")
		if _, known := s.first[host]; !known {
			s.first[host] = len(s.all)
		}
	}
	s.all = append(s.all, r)
}

// ID identifies the rules and their order.
func (s *Rules) ID() string {
	hash := sha256.New()
	for _, r := range s.all {
		fmt.Fprintf(hash, "%q%x", r.hosts, r.ID)
	}
	return fmt.Sprintf("%x", hash.Sum(nil))
}

// off applies if no rule matches.
var off = &Rule{}

// For returns the first rule that matches a lower-case host without a port. It never returns nil.
func (s *Rules) For(host []byte) *Rule {
	const maxName = 255 // bounds the work for a long host; no pattern is longer (RFC 1035 section 2.3.4)
	best := len(s.all)
	for start := max(0, len(host)-maxName); start <= len(host); start++ {
		if start == 0 || start == len(host) || host[start] == '.' {
			if i, ok := s.first[string(host[start:])]; ok {
				best = min(best, i)
			}
		}
	}
	if best == len(s.all) {
		return off
	}
	return s.all[best]
}

// Handshake is the result of a connection's TLS handshake.
type Handshake struct {
	ServerName []byte // see [ServerName]
	Chains     [][]*x509.Certificate
	// Issuer is the issuer of the verified client certificate, or nil.
	Issuer []byte
	// Certificate returns the client's certificate, verified or not, as percent-encoded PEM. It is
	// nil without one.
	Certificate func() []byte
}

// ServerName converts a TLS server name to the argument of [Rules.For].
func ServerName(sent string) []byte { return []byte(strings.ToLower(sent)) }

// Check returns an error if a connection must not serve a request for host. h is nil without TLS; such a connection
// is rejected only for a host that a rule lists and requires a certificate for.
func (s *Rules) Check(h *Handshake, host []byte) error {
	if s.HandshakeOnly {
		return nil
	}
	switch rule := s.For(host); {
	case h == nil && len(rule.hosts) == 0:
		return nil
	case h == nil:
		return rule.Verify(nil)
	case rule != s.For(h.ServerName):
		return errOtherRule
	default:
		return rule.Verify(h.Chains)
	}
}

// FailureReason classifies the error of a failed handshake, if the client's certificate is the cause.
// Otherwise it returns "".
func (s *Rules) FailureReason(state tls.ConnectionState, err error) string {
	invalid, isInvalid := errors.AsType[x509.CertificateInvalidError](err)
	_, isUnverified := errors.AsType[*tls.CertificateVerificationError](err)
	required := s.For(ServerName(state.ServerName)).Mode == tls.RequireAndVerifyClientCert
	switch {
	case errors.Is(err, errRevoked):
		return "client_certificate_revoked"
	case isInvalid && invalid.Reason == x509.Expired:
		return "client_certificate_expired"
	case isUnverified, errors.Is(err, errUntrusted), errors.Is(err, errTooDeep):
		return "client_certificate_untrusted"
	case required && state.CipherSuite != 0 && len(state.PeerCertificates) == 0:
		return "client_certificate_missing" // crypto/tls has no type for this error
	}
	return ""
}
