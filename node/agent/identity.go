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

	"github.com/pyserve/pyserve/cluster/trust/skew"
	"github.com/pyserve/pyserve/config/datafile"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// controlServerName is the name in every control's certificate, whatever its address. Control is identified by its certificate,
// not by its address.
const controlServerName = "control.pyserve.internal"

const identityFile = "identity.json"

// identityVersion is the format of the identity file. Programs of 0.1.0 reject every key that they do not know, the
// version included. So new fields need a file of their own while a downgrade to that version must be possible.
const identityVersion = 1

// maxIdentityBytes limits the size of the identity file.
const maxIdentityBytes = 1 << 20

// Identity has the node's credentials, the keys that it trusts, and the addresses that it needs to start without control. It is immutable.
type Identity struct {
	Name      string `json:"name"`
	ClusterID string `json:"cluster_id"`
	KeyPEM    string `json:"key"`
	// CertificatePEM has the node's certificate. During a rotation of the authority, a second one links it to the old
	// authority, for clients that trust only that one.
	CertificatePEM string `json:"certificate"`
	// CAPEM has the trusted authorities. The first one issued the certificate.
	CAPEM string `json:"ca"`
	// ReleaseKey is the first of [Identity.ReleaseKeys].
	ReleaseKey []byte `json:"release_key"`
	// Voucher is control's signed statement, for gossip, that Name belongs to the certificate's key. Empty: not issued yet.
	Voucher     []byte   `json:"voucher,omitempty"`
	GossipKeys  [][]byte `json:"gossip_keys,omitempty"`
	GossipSeeds []string `json:"gossip_seeds,omitempty"`
	// Controls are the addresses that control sent.
	Controls []string `json:"controls,omitempty"`

	// unknown has the keys of a later version's file.
	unknown datafile.Unknown
	// releaseKeys is empty until control replaces the cluster's first release key.
	releaseKeys releaseKeys

	pair tls.Certificate
	pool *x509.CertPool
}

// ErrNotEnrolled means that the data directory has no identity.
var ErrNotEnrolled = errors.New("not enrolled yet")

// LoadIdentity reads the identity from a node's data directory. It returns [ErrNotEnrolled] if there is none.
func LoadIdentity(dataDir string) (*Identity, error) {
	path := filepath.Join(dataDir, identityFile)
	info, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, ErrNotEnrolled
	}
	if err != nil {
		return nil, fmt.Errorf("read the node's identity: %w", err)
	}
	if info.Size() > maxIdentityBytes {
		return nil, damagedError(path, fmt.Errorf("it has %d bytes", info.Size()))
	}
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("read the node's identity: %w", err)
	}
	id, err := parseIdentity(data)
	if err != nil {
		return nil, damagedError(path, err)
	}
	if keys, err := loadReleaseKeys(dataDir); err == nil && keys.Cluster == id.ClusterID { // New warns of errors
		id.releaseKeys = keys
	}
	return id, nil
}

func damagedError(path string, how error) error {
	if errors.As(how, new(*datafile.VersionError)) {
		return fmt.Errorf("%s cannot be read: %w", path, how)
	}
	return fmt.Errorf("%s is damaged (%w); to enrol the node anew, run pyservectl node revoke with its name, remove the file and start the node with a join token", path, how)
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
		return fmt.Errorf("certificate and key: %w", err)
	}
	id.pool = x509.NewCertPool()
	if !id.pool.AppendCertsFromPEM([]byte(id.CAPEM)) {
		return errors.New("the authority's certificate is invalid")
	}
	if len(id.ReleaseKey) != 32 || id.Name == "" || id.ClusterID == "" {
		return errors.New("a field is missing")
	}
	return nil
}

// keep copies from the replaced identity what control sends only over the stream: keys, seeds and addresses.
func (id *Identity) keep(old *Identity) {
	id.GossipKeys, id.GossipSeeds, id.Controls, id.unknown = old.GossipKeys, old.GossipSeeds, old.Controls, old.unknown
	id.ReleaseKey, id.releaseKeys = old.ReleaseKey, old.releaseKeys
}

// save writes the identity atomically, with mode 0600. The release keys come first: if the process ends in between, the next start still
// has the key of the bundle on its disk.
func (id *Identity) save(dataDir string) error {
	if len(id.releaseKeys.Trusted) > 0 {
		if err := id.releaseKeys.save(dataDir); err != nil {
			return err
		}
	}
	data, err := datafile.Encode(id, id.unknown)
	if err != nil {
		return fmt.Errorf("encode the node's identity: %w", err)
	}
	var indented bytes.Buffer
	if err := json.Indent(&indented, data, "", "  "); err != nil {
		return fmt.Errorf("encode the node's identity: %w", err)
	}
	// Synced to disk: if a power cut undid it, the node would need a new token.
	if err := writeAtomically(dataDir, identityFile, append(indented.Bytes(), '\n')); err != nil {
		return fmt.Errorf("write the node's identity: %w", err)
	}
	return nil
}

// tlsConfig is for connections to control. The node presents its certificate even if it has expired, and trusts only the cluster's
// authorities.
func (id *Identity) tlsConfig(now func() time.Time) *tls.Config {
	return skew.Client(&tls.Config{
		Time:         now,
		MinVersion:   tls.VersionTLS13,
		ServerName:   controlServerName,
		RootCAs:      id.pool,
		Certificates: []tls.Certificate{id.pair},
	})
}

// Signer returns the certificate's private key.
func (id *Identity) Signer() crypto.Signer { return id.pair.PrivateKey.(crypto.Signer) }

// Lifetime returns the validity period of the certificate.
func (id *Identity) Lifetime() (from, until time.Time) {
	return id.pair.Leaf.NotBefore, id.pair.Leaf.NotAfter
}

// renewAt returns when to renew the certificate: after half of its life, plus up to a tenth. The offset is derived from the certificate,
// so that nodes that were enrolled together do not all renew at once.
func (id *Identity) renewAt() time.Time {
	from, until := id.Lifetime()
	life := until.Sub(from)
	sum := sha256.Sum256(id.pair.Leaf.Raw)
	later := time.Duration(float64(life) / 10 * float64(binary.BigEndian.Uint32(sum[:])) / math.MaxUint32)
	return from.Add(life/2 + later)
}

// authority returns the hash of the authority that issued the certificate.
func (id *Identity) authority() []byte {
	block, _ := pem.Decode([]byte(id.CAPEM)) // check has verified that there is one
	sum := sha256.Sum256(block.Bytes)
	return sum[:]
}

// request creates a certificate request with the identity's key.
func (id *Identity) request() ([]byte, error) {
	return x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{
		Subject: pkix.Name{CommonName: id.Name},
	}, id.pair.PrivateKey)
}

// newKey creates a key and the request for its first certificate.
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

// newIdentity combines a key with what control issued for it.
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
		return nil, fmt.Errorf("control issued an invalid identity: %w", err)
	}
	return id, nil
}
