package identity

import (
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"math/big"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/config/datafile"
)

// ServerName is the DNS name in every control node certificate. Clients verify it regardless of the address
// they dial, so control nodes can move without new certificates.
const ServerName = "control.pyserve.internal"

// Certificate lifetimes.
const (
	authorityLifetime = 10 * 365 * 24 * time.Hour
	serverLifetime    = 24 * time.Hour
	nodeLifetime      = 24 * time.Hour
	operatorLifetime  = MaxContextLifetime
	// backdate allows for verifiers with slow clocks. It must never change, because [IssuedAt] relies on it
	// in every version.
	backdate = 5 * time.Minute
)

// RenewGrace is the grace period for renewing an expired node certificate, so that a machine that was powered
// off can rejoin without intervention.
const RenewGrace = 30 * 24 * time.Hour

// MaxContextLifetime is the maximum lifetime of an operator's certificate.
const MaxContextLifetime = 2 * 365 * 24 * time.Hour

// Options configure a CA.
type Options struct {
	// Dir is the control node's data directory. The identity is in the "identity" subdirectory. Required.
	Dir string
	// MustExist makes Open fail instead of creating an identity. Set it if the store shows that the control node
	// already had an identity.
	MustExist bool
	// Now is the clock. If nil, time.Now is used.
	Now func() time.Time
	// Logger receives notices about created and repaired files. If nil, they are discarded.
	Logger *slog.Logger
}

// CA holds a cluster's certificate authority and its other keys. It is safe for concurrent use.
type CA struct {
	serverID atomic.Pointer[string] // see SetServerID

	now       func() time.Time
	logger    *slog.Logger
	directory string
	clusterID string

	mu       sync.RWMutex // guards the fields below
	ca       *x509.Certificate
	caKey    *ecdsa.PrivateKey
	previous *issuer // the outgoing CA during a rotation, or nil
	gossip   [][]byte
	seal     [][]byte
	release  []ed25519.PrivateKey // release keys; the first is used for signing
}

// Open loads the CA from the directory, or creates one. A corrupt or missing file is an error that names the
// file, because replacing the CA would lock out every node. The caller must hold the store's directory lock.
func Open(o Options) (*CA, error) {
	if o.Dir == "" {
		return nil, errors.New("identity: Options.Dir is empty")
	}
	if o.Now == nil {
		o.Now = time.Now
	}
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	d := keyDirectory{parent: o.Dir, logger: o.Logger}
	a := &CA{now: o.Now, logger: o.Logger, directory: d.path()}
	made, err := d.exists()
	if err != nil {
		return nil, err
	}
	if !made && o.MustExist {
		return nil, fmt.Errorf("cluster identity is missing: %s; restore it from a backup", d.path())
	}
	if !made {
		id := make([]byte, 6)
		rand.Read(id) // never returns an error
		if err := a.create(id, authorityLifetime); err != nil {
			return nil, fmt.Errorf("create cluster identity: %w", err)
		}
		if err := d.save(a); err != nil {
			return nil, err
		}
		o.Logger.Info("created a new cluster identity", "cluster", a.clusterID, "directory", d.path())
		return a, nil
	}
	if err := d.load(a); err != nil {
		return nil, err
	}
	if expires := a.ca.NotAfter; a.now().After(expires) {
		return nil, fmt.Errorf("cluster CA in %s expired on %s", d.path(), expires.Format(time.DateOnly))
	}
	return a, nil
}

// Generate returns a new CA that has no directory; see [CA.Export]. clusterID must have 4 to 32 bytes.
func Generate(clusterID []byte, lifetime time.Duration) (*CA, error) {
	a := &CA{now: time.Now, logger: slog.New(slog.DiscardHandler)}
	return a, a.create(clusterID, lifetime)
}

func (a *CA) create(clusterID []byte, lifetime time.Duration) error {
	a.clusterID = hex.EncodeToString(clusterID)
	made, err := a.makeIssuer(time.Time{}, lifetime)
	if err != nil {
		return err
	}
	a.setIssuers([]issuer{made})
	_, release, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return err
	}
	a.release = []ed25519.PrivateKey{release}
	key := make([]byte, 32)
	rand.Read(key)
	a.gossip = [][]byte{key}
	seal := make([]byte, 32)
	rand.Read(seal)
	a.seal = [][]byte{seal}
	return nil
}

func caName(clusterID string) string { return "pyserve " + clusterID }

// template returns the fields common to all certificates. A nonzero limit caps the expiry time.
func (a *CA) template(subject pkix.Name, lifetime time.Duration, limit time.Time) *x509.Certificate {
	serial := make([]byte, 16)
	rand.Read(serial)
	now := a.now()
	notAfter := now.Add(lifetime)
	if !limit.IsZero() && notAfter.After(limit) {
		notAfter = limit
	}
	return &x509.Certificate{
		SerialNumber:          new(big.Int).SetBytes(serial),
		Subject:               subject,
		NotBefore:             now.Add(-backdate),
		NotAfter:              notAfter,
		BasicConstraintsValid: true,
	}
}

// ClusterID returns the cluster ID, twelve hexadecimal digits.
func (a *CA) ClusterID() string { return a.clusterID }

// SealKeys returns the 32-byte storage encryption keys, which all control nodes share. The first is used for
// encryption; others exist only during a rotation.
func (a *CA) SealKeys() [][]byte {
	a.mu.RLock()
	defer a.mu.RUnlock()
	return cloneKeys(a.seal)
}

// SetSealKeys persists and installs the storage encryption keys. On error, nothing changes.
func (a *CA) SetSealKeys(keys [][]byte) error {
	data := encodeKeys(keys)
	next, err := ParseKeys(data)
	if err != nil {
		return fmt.Errorf("set storage encryption keys: %w", err)
	}
	if slices.EqualFunc(next, a.SealKeys(), slices.Equal) {
		return nil
	}
	if err := datafile.WriteFile(filepath.Join(a.directory, SealFile), data); err != nil {
		return fmt.Errorf("save storage encryption keys: %w", err)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.seal = next
	return nil
}

func cloneKeys(keys [][]byte) [][]byte {
	out := make([][]byte, len(keys))
	for i, key := range keys {
		out[i] = slices.Clone(key)
	}
	return out
}

// GossipKeys returns the AES-256 gossip keys. The first is used for encryption.
func (a *CA) GossipKeys() [][]byte {
	a.mu.RLock()
	defer a.mu.RUnlock()
	return cloneKeys(a.gossip)
}

// SetGossipKeys persists and installs the gossip keys. On error, nothing changes.
func (a *CA) SetGossipKeys(keys [][]byte) error {
	data := encodeKeys(keys)
	next, err := ParseKeys(data)
	if err != nil {
		return fmt.Errorf("set gossip keys: %w", err)
	}
	if slices.EqualFunc(next, a.GossipKeys(), slices.Equal) {
		return nil
	}
	if err := datafile.WriteFile(filepath.Join(a.directory, GossipFile), data); err != nil {
		return fmt.Errorf("save gossip keys: %w", err)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.gossip = next
	return nil
}

// KeyHash returns the SHA-256 hash of a certificate's public key (SPKI, DER); see [Peer].
func KeyHash(certificateDER []byte) ([32]byte, error) {
	c, err := x509.ParseCertificate(certificateDER)
	if err != nil {
		return [32]byte{}, fmt.Errorf("parse certificate: %w", err)
	}
	return sha256.Sum256(c.RawSubjectPublicKeyInfo), nil
}
