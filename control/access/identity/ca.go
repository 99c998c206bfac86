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
	"time"

	"github.com/pyserve/pyserve/config/datafile"
)

// ServerName is the DNS name in every control's certificate. Clients verify it whatever address they dial, so controls
// can move without new certificates.
const ServerName = "control.pyserve.internal"

// Lifetimes of certificates.
const (
	authorityLifetime = 10 * 365 * 24 * time.Hour
	serverLifetime    = 24 * time.Hour
	nodeLifetime      = 24 * time.Hour
	operatorLifetime  = MaxContextLifetime
	// backdate is how far the clock of a verifier may be behind ours. It never changes, because [IssuedAt] of all versions
	// relies on it.
	backdate = 5 * time.Minute
)

// RenewGrace is how long after its expiry a node's certificate can be renewed by the holder of its key, so that a
// machine that was off for a while returns without help.
const RenewGrace = 30 * 24 * time.Hour

// MaxContextLifetime is the maximum lifetime of an operator's certificate.
const MaxContextLifetime = 2 * 365 * 24 * time.Hour

// Options configure an Authority.
type Options struct {
	// Dir is control's data directory. The identity is in its subdirectory "identity". Required.
	Dir string
	// MustExist makes Open fail if there is no identity. Set it if the store shows that there was one.
	MustExist bool
	// Now is the clock; nil means time.Now.
	Now func() time.Time
	// Logger receives what was created and repaired; nil discards it.
	Logger *slog.Logger
}

// CA is a cluster's certificate authority with its other keys. It is safe for concurrent use.
type CA struct {
	now       func() time.Time
	logger    *slog.Logger
	directory string
	clusterID string

	mu       sync.RWMutex // guards the fields below
	ca       *x509.Certificate
	caKey    *ecdsa.PrivateKey
	previous *issuer // the authority that ca replaces during a rotation, or nil
	gossip   [][]byte
	seal     [][]byte
	release  []ed25519.PrivateKey // the first one signs
}

// Open loads the authority from the directory, or creates one if there is none. If a file is damaged or missing, it
// returns an error that names the file: replacing a damaged authority would lock out every node. Two processes must not
// call Open on one directory at once; the store's lock ensures that.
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
		return nil, fmt.Errorf("the cluster's identity is missing: %s; restore it from a backup", d.path())
	}
	if !made {
		if err := a.create(); err != nil {
			return nil, fmt.Errorf("make the cluster's identity: %w", err)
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
		return nil, fmt.Errorf("the cluster's certificate authority in %s expired on %s", d.path(), expires.Format(time.DateOnly))
	}
	return a, nil
}

func (a *CA) create() error {
	id := make([]byte, 6)
	rand.Read(id) // never fails: crypto/rand ends the process instead
	a.clusterID = hex.EncodeToString(id)
	made, err := a.makeIssuer(time.Time{})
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

// template returns the common fields of certificates. The certificate expires at limit at the latest, unless that is
// zero.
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

// ClusterID returns the cluster's id: twelve hexadecimal digits.
func (a *CA) ClusterID() string { return a.clusterID }

// SealKeys returns the 32-byte keys of the store on disk, the one for encryption first. There is more than one only while
// the key is being replaced. All controls of a cluster share them.
func (a *CA) SealKeys() [][]byte {
	a.mu.RLock()
	defer a.mu.RUnlock()
	return cloneKeys(a.seal)
}

// SetSealKeys replaces the keys of the store, on disk first. After an error nothing has changed.
func (a *CA) SetSealKeys(keys [][]byte) error {
	data := encodeKeys(keys)
	next, err := ParseKeys(data)
	if err != nil {
		return fmt.Errorf("use the new key of the store: %w", err)
	}
	if slices.EqualFunc(next, a.SealKeys(), slices.Equal) {
		return nil
	}
	if err := datafile.WriteFile(filepath.Join(a.directory, SealFile), data); err != nil {
		return fmt.Errorf("store the key of the store: %w", err)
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

// GossipKeys returns the AES-256 keys of the gossip layer, the one for encryption first.
func (a *CA) GossipKeys() [][]byte {
	a.mu.RLock()
	defer a.mu.RUnlock()
	return cloneKeys(a.gossip)
}

// SetGossipKeys replaces the gossip keys, on disk first. After an error nothing has changed.
func (a *CA) SetGossipKeys(keys [][]byte) error {
	data := encodeKeys(keys)
	next, err := ParseKeys(data)
	if err != nil {
		return fmt.Errorf("use the new gossip keys: %w", err)
	}
	if slices.EqualFunc(next, a.GossipKeys(), slices.Equal) {
		return nil
	}
	if err := datafile.WriteFile(filepath.Join(a.directory, GossipFile), data); err != nil {
		return fmt.Errorf("store the gossip keys: %w", err)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.gossip = next
	return nil
}

// KeyHash returns the SHA-256 of a certificate's public key (SPKI, DER), as in [Peer].
func KeyHash(certificateDER []byte) ([32]byte, error) {
	c, err := x509.ParseCertificate(certificateDER)
	if err != nil {
		return [32]byte{}, fmt.Errorf("parse the certificate: %w", err)
	}
	return sha256.Sum256(c.RawSubjectPublicKeyInfo), nil
}
