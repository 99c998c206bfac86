package agent

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/binary"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"time"

	"github.com/pyserve/pyserve/cluster/trust/alpn"
	"github.com/pyserve/pyserve/cluster/trust/skew"
	"github.com/pyserve/pyserve/config/datafile"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// controlServerName is the name in every control node's certificate, regardless of its address.
const controlServerName = "control.pyserve.internal"

// IdentityFile holds the node's [Identity], in its data directory.
const IdentityFile = "identity.json"

// identityVersion is the format version of the identity file. Release 0.1.0 rejects unknown JSON keys, including
// the version key, so new fields need a separate file as long as downgrading to 0.1.0 is supported.
const identityVersion = 1

// maxIdentityBytes limits the size of the identity file.
const maxIdentityBytes = 1 << 20

// Identity holds the node's credentials, its trusted keys, and the addresses it needs to start without a
// control node. It is immutable.
type Identity struct {
	Name      string `json:"name"`
	ClusterID string `json:"cluster_id"`
	KeyPEM    string `json:"key"`
	// CertificatePEM holds the node's certificate. During a CA rotation, it is followed by a cross
	// certificate for clients that trust only the old CA.
	CertificatePEM string `json:"certificate"`
	// CAPEM holds the trusted CAs, starting with the certificate's issuer.
	CAPEM string `json:"ca"`
	// ReleaseKey is the first of [Identity.ReleaseKeys].
	ReleaseKey []byte `json:"release_key"`
	// Voucher is the control node's signed statement that binds Name to the certificate's key. It is used in
	// gossip, and is empty until issued.
	Voucher     []byte   `json:"voucher,omitempty"`
	GossipKeys  [][]byte `json:"gossip_keys,omitempty"`
	GossipSeeds []string `json:"gossip_seeds,omitempty"`
	// Controls are the control node addresses learned over the stream.
	Controls []string `json:"controls,omitempty"`

	// unknown preserves JSON keys written by a later PyServe version.
	unknown datafile.Unknown
	// releaseKeys is empty until the cluster's first release key is rotated.
	releaseKeys releaseKeys

	pair tls.Certificate
	pool *x509.CertPool
}

// ErrNotEnrolled is returned if the data directory holds no identity.
var ErrNotEnrolled = errors.New("not enrolled yet")

// ErrCorrupt is returned for an identity file that is invalid, but not of a newer version.
var ErrCorrupt = errors.New("corrupt")

// LoadIdentity reads the identity from a node's data directory. It returns [ErrNotEnrolled] if there is none.
func LoadIdentity(dataDir string) (*Identity, error) {
	path := filepath.Join(dataDir, IdentityFile)
	info, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, ErrNotEnrolled
	}
	if err != nil {
		return nil, fmt.Errorf("read node identity: %w", err)
	}
	if info.Size() > maxIdentityBytes {
		return nil, corruptError(path, fmt.Errorf("unexpected size: %d bytes", info.Size()))
	}
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("read node identity: %w", err)
	}
	id, err := parseIdentity(data)
	if err != nil {
		return nil, corruptError(path, err)
	}
	if keys, err := loadReleaseKeys(dataDir); err == nil && keys.Cluster == id.ClusterID { // New logs any error
		id.releaseKeys = keys
	}
	return id, nil
}

func corruptError(path string, how error) error {
	if errors.As(how, new(*datafile.VersionError)) {
		return fmt.Errorf("cannot read %s: %w", path, how)
	}
	return fmt.Errorf("%s is %w (%w); to re-enroll the node, run pyservectl node revoke NAME, "+
		"remove the file and start the node with a join token", path, ErrCorrupt, how)
}

func parseIdentity(data []byte) (*Identity, error) {
	id := &Identity{}
	var err error
	if id.unknown, err = datafile.Decode(data, id, identityVersion); err != nil {
		return nil, err
	}
	return id, id.check()
}

// check validates the identity and parses its certificates.
func (id *Identity) check() (err error) {
	if id.pair, err = tls.X509KeyPair([]byte(id.CertificatePEM), []byte(id.KeyPEM)); err != nil {
		return fmt.Errorf("invalid certificate or key: %w", err)
	}
	id.pool = x509.NewCertPool()
	if !id.pool.AppendCertsFromPEM([]byte(id.CAPEM)) {
		return errors.New("invalid CA certificate")
	}
	if len(id.ReleaseKey) != 32 || id.Name == "" || id.ClusterID == "" {
		return errors.New("missing node name or cluster ID, or invalid release key")
	}
	return nil
}

// keep copies from the old identity the values that arrive only over the control node stream: keys, gossip seeds
// and control node addresses.
func (id *Identity) keep(old *Identity) {
	id.GossipKeys, id.GossipSeeds, id.Controls, id.unknown = old.GossipKeys, old.GossipSeeds, old.Controls, old.unknown
	id.ReleaseKey, id.releaseKeys = old.ReleaseKey, old.releaseKeys
}

// save writes the identity atomically with mode 0600. The release keys are written first, so that the bundle
// on disk can still be verified after a crash between the two writes.
func (id *Identity) save(dataDir string) error {
	if len(id.releaseKeys.Trusted) > 0 {
		if err := id.releaseKeys.save(dataDir); err != nil {
			return err
		}
	}
	data, err := datafile.Encode(id, id.unknown)
	if err != nil {
		return fmt.Errorf("encode node identity: %w", err)
	}
	var indented bytes.Buffer
	if err := json.Indent(&indented, data, "", "  "); err != nil {
		return fmt.Errorf("encode node identity: %w", err)
	}
	// The write is synced, since a node that loses its identity needs a new token.
	if err := datafile.WriteFile(filepath.Join(dataDir, IdentityFile),
		append(indented.Bytes(), '\n')); err != nil {
		return fmt.Errorf("write node identity: %w", err)
	}
	return nil
}

// tlsConfig returns the config for dialing control nodes. It presents the certificate even if expired, and
// trusts only the cluster's CAs.
func (id *Identity) tlsConfig(now func() time.Time) *tls.Config {
	return skew.Client(&tls.Config{
		Time:         now,
		MinVersion:   tls.VersionTLS13,
		ServerName:   controlServerName,
		NextProtos:   alpn.ForCA(id.CAPEM),
		RootCAs:      id.pool,
		Certificates: []tls.Certificate{id.pair},
	})
}

// Signer returns the certificate's private key.
func (id *Identity) Signer() crypto.Signer { return id.pair.PrivateKey.(crypto.Signer) }

// Lifetime returns the validity period of the certificate, or zero for a [DegradedIdentity].
func (id *Identity) Lifetime() (from, until time.Time) {
	if id.isDegraded() {
		return from, until
	}
	return id.pair.Leaf.NotBefore, id.pair.Leaf.NotAfter
}

// renewAt returns the certificate's renewal time: half its lifetime plus up to 10% jitter. The jitter is
// derived from the certificate, so that nodes enrolled together do not all renew at once.
func (id *Identity) renewAt() time.Time {
	from, until := id.Lifetime()
	life := until.Sub(from)
	sum := sha256.Sum256(id.pair.Leaf.Raw)
	later := time.Duration(float64(life) / 10 * float64(binary.BigEndian.Uint32(sum[:])) / math.MaxUint32)
	return from.Add(life/2 + later)
}

// authority returns the hash of the issuing CA.
func (id *Identity) authority() []byte {
	block, _ := pem.Decode([]byte(id.CAPEM)) // validated by check
	sum := sha256.Sum256(block.Bytes)
	return sum[:]
}

// request creates a certificate signing request with the identity's key.
func (id *Identity) request() ([]byte, error) {
	return x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{
		Subject: pkix.Name{CommonName: id.Name},
	}, id.pair.PrivateKey)
}

// keyAndRequest is like request, but creates a key for a [DegradedIdentity].
func (id *Identity) keyAndRequest() (keyPEM string, request []byte, err error) {
	if id.isDegraded() {
		return newKey(id.Name)
	}
	request, err = id.request()
	return id.KeyPEM, request, err
}

// newKey creates a private key and a certificate signing request for it.
func newKey(name string) (keyPEM string, request []byte, err error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return "", nil, err
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return "", nil, err
	}
	request, err = x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{
		Subject: pkix.Name{CommonName: name},
	}, key)
	return string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})), request, err
}

// newIdentity combines a key with the credentials issued for it.
func newIdentity(name, keyPEM string, m *fleetv1.Identity) (*Identity, error) {
	id := &Identity{
		Name:           name,
		ClusterID:      m.GetClusterId(),
		KeyPEM:         keyPEM,
		CertificatePEM: string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: m.GetCertificate()})),
		ReleaseKey:     m.GetReleaseKey(),
		Voucher:        m.GetVoucher(),
	}
	if cross := m.GetCrossCertificate(); len(cross) > 0 {
		id.CertificatePEM += string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cross}))
	}
	for _, der := range append([][]byte{m.GetCaCertificate()}, m.GetOtherCaCertificates()...) {
		id.CAPEM += string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
	}
	if err := id.check(); err != nil {
		return nil, fmt.Errorf("invalid identity from control node: %w", err)
	}
	return id, nil
}
