package identity

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pyserve/pyserve/cluster/trust/skew"
	"github.com/pyserve/pyserve/cluster/trust/voucher"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// nodeServerName is the DNS name in every node's certificate, for connections between nodes.
const nodeServerName = "node.pyserve.internal"

// maxRequest is the maximum size of a certificate request in bytes. A typical request is about 250 bytes.
const maxRequest = 16 << 10

// CheckName validates a node, control node or user name: 1 to 63 characters from a-z A-Z 0-9 . _ -, starting
// with a letter or digit.
func CheckName(name string) error {
	if len(name) == 0 || len(name) > 63 {
		return fmt.Errorf("name must be 1 to 63 characters, got %d", len(name))
	}
	for i, c := range []byte(name) {
		alphanumeric := 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || '0' <= c && c <= '9'
		if !alphanumeric && (i == 0 || !strings.ContainsRune("._-", rune(c))) {
			return fmt.Errorf("name %q may contain only a-z A-Z 0-9 . _ - and must start with a letter or digit", name)
		}
	}
	return nil
}

// Peer is the authenticated identity of a connection's peer. Its JSON keys are exchanged between versions and
// must not change.
type Peer struct {
	Role Role   `json:"Role"`
	Name string `json:"Name"`
	// KeyHash is the SHA-256 hash of the public key (SPKI, DER). It is stable across renewals.
	KeyHash [32]byte `json:"KeyHash"`
	// Key is the certificate's public key, or zero if package voucher does not support the key type.
	Key voucher.Key `json:"-"`
	// Expires is the certificate's expiry time. It may be in the past; see [Peer.Expired].
	Expires time.Time `json:"Until"`
	// Issued is when the certificate was issued, to the second.
	Issued time.Time `json:"Issued"`
	// CAHash is the issuing CA's hash; see [CA.Hash].
	CAHash [32]byte `json:"Authority"`
	// Serial is the certificate's hexadecimal serial number. Control nodes running an older version omit it from
	// forwarded calls.
	Serial string `json:"Serial,omitempty"`
	// ServerID is a control node's raft server ID. Certificates of releases before 0.5.0 lack it.
	ServerID string `json:"-"`
	// Team is the team to which the certificate is restricted, if any.
	Team string `json:"Team,omitempty"`
	// ActsFor is the team to which a call is restricted: Team if set, or else the team that the user selected.
	ActsFor string `json:"ActsFor,omitempty"`
}

// Expired reports whether the peer's certificate has expired. A peer with an expired certificate is still
// authenticated; authorization is up to the caller.
func (p Peer) Expired(now time.Time) bool { return now.After(p.Expires) }

// ErrAnonymous means that the peer sent no certificate.
var ErrAnonymous = errors.New("no client certificate")

// PeerOf returns the peer of a connection accepted with [CA.ServerTLS]. It returns [ErrAnonymous] if there is
// no certificate, and another error if the certificate is not from this cluster. Expiry is not an error; see
// [Peer.Expired].
func (a *CA) PeerOf(state tls.ConnectionState) (Peer, error) {
	if len(state.PeerCertificates) == 0 {
		return Peer{}, ErrAnonymous
	}
	if !state.HandshakeComplete {
		return Peer{}, errors.New("peer has not proved possession of its certificate key")
	}
	leaf := state.PeerCertificates[0]
	by, err := a.issuerOf(leaf)
	if err != nil {
		return Peer{}, err
	}
	if len(leaf.URIs) != 1 {
		return Peer{}, fmt.Errorf("client certificate has %d URI SANs, want 1", len(leaf.URIs))
	}
	u := leaf.URIs[0]
	roleName, name, _ := strings.Cut(strings.TrimPrefix(u.Path, "/"), "/")
	roleName, team := SplitRole(roleName)
	role, known := parseRole(roleName)
	known = known && (team == "" || role.AllowsTeam())
	if !known || CheckName(name) != nil || u.String() != a.identityURI(role.In(team), name).String() {
		return Peer{}, fmt.Errorf("client certificate identity %.200q does not belong to cluster %s", u.String(), a.clusterID)
	}
	key, err := voucher.KeyOf(leaf.PublicKey)
	if err != nil {
		key = voucher.Key{} // callers that need the key check for it
	}
	return Peer{
		Role: role, Name: name, KeyHash: sha256.Sum256(leaf.RawSubjectPublicKeyInfo), Key: key,
		Expires: leaf.NotAfter, Issued: IssuedAt(leaf), CAHash: sha256.Sum256(by.Raw), Serial: Serial(leaf),
		Team: team, ActsFor: team, ServerID: leaf.Subject.SerialNumber,
	}, nil
}

// Serial returns a certificate's serial number in openssl's format, but lowercase.
func Serial(leaf *x509.Certificate) string { return hex.EncodeToString(leaf.SerialNumber.Bytes()) }

// IssuedAt returns when a certificate of this cluster was issued, to the second.
func IssuedAt(leaf *x509.Certificate) time.Time { return leaf.NotBefore.Add(backdate) }

// verifyClient accepts connections without a certificate, or with one that this cluster issued.
func (a *CA) verifyClient(state tls.ConnectionState) error {
	if len(state.PeerCertificates) == 0 {
		return nil
	}
	_, err := a.issuerOf(state.PeerCertificates[0])
	return err
}

// issuerOf returns the CA that issued a client certificate. It accepts expired certificates, because a rejected
// call gives a clearer error than a failed handshake, and because nodes may still renew a recently expired
// certificate.
func (a *CA) issuerOf(leaf *x509.Certificate) (*x509.Certificate, error) {
	for _, i := range a.issuers() {
		if a.now().After(leaf.NotAfter) {
			if slices.Contains(leaf.ExtKeyUsage, x509.ExtKeyUsageClientAuth) && leaf.CheckSignatureFrom(i.certificate) == nil {
				return i.certificate, nil
			}
			continue
		}
		roots := x509.NewCertPool()
		roots.AddCert(i.certificate)
		_, err := leaf.Verify(x509.VerifyOptions{
			Roots: roots, CurrentTime: skew.VerifyAt(a.now(), leaf, i.certificate),
			KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
		})
		if err == nil {
			return i.certificate, nil
		}
	}
	return nil, fmt.Errorf("client certificate was not issued by cluster %s or is not yet valid", a.clusterID)
}

func (a *CA) identityURI(role, name string) *url.URL {
	return &url.URL{Scheme: "pyserve", Host: a.clusterID, Path: "/" + role + "/" + name}
}

// issue signs a certificate, using at as the issue time. dnsName may be empty.
func (a *CA) issue(
	by issuer, at time.Time, public crypto.PublicKey, role, name, dnsName string,
	lifetime time.Duration, usage ...x509.ExtKeyUsage,
) ([]byte, error) {
	if err := CheckName(name); err != nil {
		return nil, err
	}
	subject := pkix.Name{CommonName: name, OrganizationalUnit: []string{role}}
	if id := a.serverID.Load(); id != nil && role == RoleControl.String() {
		subject.SerialNumber = *id
	}

	template := a.template(subject, lifetime, by.certificate.NotAfter)
	template.NotBefore = at.Add(-backdate)
	template.KeyUsage = x509.KeyUsageDigitalSignature
	template.ExtKeyUsage = usage
	template.URIs = []*url.URL{a.identityURI(role, name)}
	if dnsName != "" {
		template.DNSNames = []string{dnsName}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, by.certificate, public, by.key)
	if err != nil {
		return nil, fmt.Errorf("issue certificate for %s %q: %w", role, name, err)
	}
	return der, nil
}

// IssueNode issues the named node's identity. Only the public key in the PKCS #10 request is used; it must be
// ECDSA P-256 or Ed25519 and must verify the request's signature. The caller checks that the name is
// available.
func (a *CA) IssueNode(name string, csrDER []byte) (*fleetv1.Identity, error) {
	public, err := requestedKey(csrDER)
	if err != nil {
		return nil, err
	}
	by := a.issuers()
	der, err := a.issue(by[0], a.now(), public, RoleNode.String(), name, nodeServerName, nodeLifetime,
		x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth)
	if err != nil {
		return nil, err
	}
	vouched, err := a.issueVoucherFor(RoleNode, name, der)
	if err != nil {
		return nil, err
	}
	id := &fleetv1.Identity{
		Certificate:   der,
		CaCertificate: by[0].certificate.Raw,
		ReleaseKey:    a.PublicReleaseKeys()[0],
		ClusterId:     a.clusterID,
		Voucher:       vouched,
	}
	for _, other := range by[1:] {
		id.OtherCaCertificates = append(id.OtherCaCertificates, other.certificate.Raw)
		if id.CrossCertificate, err = crossSign(by[0], other); err != nil {
			return nil, fmt.Errorf("cross-sign new CA: %w", err)
		}
	}
	return id, nil
}

// IssueUser issues a user certificate. As in [CA.IssueNode], only the request's public key is used. after is the
// revocation cutoff for name, or the zero time; the certificate's issue time is always later than the cutoff,
// even if that is in the future.
func (a *CA) IssueUser(name string, role Role, csrDER []byte, lifetime time.Duration, after time.Time) ([]byte, error) {
	return a.IssueMember(name, role, "", csrDER, lifetime, after)
}

// IssueMember is like IssueUser, but restricts the certificate to a team unless team is empty.
func (a *CA) IssueMember(
	name string, role Role, team string, csrDER []byte, lifetime time.Duration, after time.Time,
) ([]byte, error) {
	if team != "" && !role.AllowsTeam() {
		return nil, fmt.Errorf("team role must be viewer, planner or editor, not %s", role)
	}
	if !role.IsUser() {
		return nil, fmt.Errorf("%s is not a user role", role)
	}
	public, err := requestedKey(csrDER)
	if err != nil {
		return nil, err
	}
	at, by := a.now(), a.newest()
	if least := after.Add(time.Second); !after.IsZero() && at.Before(least) {
		at = least // certificate times have one-second resolution
	}
	if since := IssuedAt(by.certificate); at.Before(since) {
		at = since // see Created
	}
	return a.issue(by, at, public, role.In(team), name, "", lifetime, x509.ExtKeyUsageClientAuth)
}

func requestedKey(csrDER []byte) (crypto.PublicKey, error) {
	if len(csrDER) > maxRequest {
		return nil, fmt.Errorf("certificate request too large: %d bytes (limit %d)", len(csrDER), maxRequest)
	}
	request, err := x509.ParseCertificateRequest(csrDER)
	if err != nil {
		return nil, fmt.Errorf("parse certificate request: %w", err)
	}
	switch key := request.PublicKey.(type) {
	case *ecdsa.PublicKey:
		if key.Curve != elliptic.P256() {
			return nil, errors.New("certificate request key must use curve P-256")
		}
	case ed25519.PublicKey:
	default:
		return nil, fmt.Errorf("certificate request key must be ECDSA P-256 or Ed25519, got %s", request.PublicKeyAlgorithm)
	}
	if err := request.CheckSignature(); err != nil {
		return nil, fmt.Errorf("invalid certificate request signature: %w", err)
	}
	return request.PublicKey, nil
}

// ServerTLS returns the TLS 1.3 config for a control node's listener, with an automatically renewed
// certificate for [ServerName]. Client certificates are optional but must belong to this cluster; expired
// ones are accepted (see [Peer.Expired]). The chain includes the CA certificate, because an enrolling node
// knows only its hash.
func (a *CA) ServerTLS(controlName string) (*tls.Config, error) {
	s := &serverCertificate{authority: a, name: controlName}
	if _, err := s.get(); err != nil {
		return nil, err
	}
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		Time:       a.now,
		ClientCAs:  a.pool(), // only a hint to clients; verifyClient does the verification
		ClientAuth: tls.RequestClientCert,
		// Replaces crypto/tls verification, which rejects expired certificates.
		VerifyConnection: a.verifyClient,
		GetCertificate:   func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return s.get() },
		// A resumed session would keep a client's certificate valid after its revocation.
		SessionTicketsDisabled: true,
	}, nil
}

// serverCertificate is a control node's certificate, renewed halfway through its lifetime.
type serverCertificate struct {
	authority *CA
	name      string

	mu      sync.Mutex // guards the fields below
	current *tls.Certificate
	by      []issuer // CAs at the time current was issued
}

func (s *serverCertificate) get() (*tls.Certificate, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now, by := s.authority.now(), s.authority.issuers()
	if s.current != nil && isFresh(s.current.Leaf, now) && slices.Equal(by, s.by) {
		return s.current, nil
	}
	next, err := s.authority.issueServer(s.name)
	if err != nil {
		if s.current != nil && now.Before(s.current.Leaf.NotAfter) {
			s.authority.logger.Error("cannot renew the control node's certificate; still using the current one", "error", err)
			return s.current, nil
		}
		return nil, err
	}
	s.current, s.by = next, by
	return s.current, nil
}

// isFresh reports whether a certificate is in the first half of its lifetime. It uses the wall clock, as
// clients do, so that it notices clock jumps and system suspends.
func isFresh(leaf *x509.Certificate, now time.Time) bool {
	middle := leaf.NotBefore.Add(leaf.NotAfter.Sub(leaf.NotBefore) / 2)
	return !now.Before(leaf.NotBefore) && now.Before(middle)
}

func (a *CA) issueServer(name string) (*tls.Certificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("generate control node key: %w", err)
	}
	by := a.oldest()
	der, err := a.issue(by, a.now(), key.Public(), RoleControl.String(), name, ServerName, serverLifetime,
		x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth)
	if err != nil {
		return nil, err
	}
	leaf, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, err
	}
	chain := [][]byte{der, by.certificate.Raw}
	if newest := a.newest(); newest.certificate != by.certificate {
		cross, err := crossSign(by, newest)
		if err != nil {
			return nil, fmt.Errorf("cross-sign old CA: %w", err)
		}
		chain = append(chain, cross, newest.certificate.Raw)
	}
	return &tls.Certificate{Certificate: chain, PrivateKey: key, Leaf: leaf}, nil
}
