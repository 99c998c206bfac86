package identity

import (
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/cluster/trust/skew"
	"github.com/pyserve/pyserve/config/datafile"
)

// Export returns the identity's files by name, for a new control node. They grant full access to the cluster.
func (a *CA) Export() (map[string][]byte, error) {
	files, err := a.files()
	if err != nil {
		return nil, fmt.Errorf("encode cluster identity: %w", err)
	}
	return files, nil
}

// Import atomically stores an identity exported by another control node. An existing identity must belong to
// the same cluster. As with [Open], the caller must hold the directory lock.
func Import(o Options, files map[string][]byte) error {
	d := keyDirectory{parent: o.Dir, logger: o.Logger}
	temporary, err := d.makeTemporary()
	if err != nil {
		return err
	}
	defer os.RemoveAll(temporary)
	next := keyDirectory{parent: temporary, logger: o.Logger}
	if err := os.Mkdir(next.path(), 0o700); err != nil {
		return fmt.Errorf("create identity directory: %w", err)
	}
	for name, data := range files {
		if name != filepath.Base(name) || strings.HasPrefix(name, ".") || len(data) > maxKeyFile {
			return fmt.Errorf("control node sent invalid identity file %.80q", name)
		}
		if err := datafile.WriteFile(filepath.Join(next.path(), name), data); err != nil {
			return err
		}
	}
	received := &CA{now: o.Now, logger: o.Logger}
	if err := next.load(received); err != nil {
		return fmt.Errorf("control node sent an invalid identity: %w", err)
	}
	return d.replace(next, received)
}

func (d keyDirectory) replace(next keyDirectory, received *CA) error {
	made, err := d.exists()
	if err != nil {
		return err
	}
	if made {
		own := &CA{}
		if err := d.load(own); err != nil {
			return err
		}
		if own.clusterID != received.clusterID {
			return fmt.Errorf("%s belongs to another cluster (%s); use a separate --data-dir for this control node",
				d.path(), own.clusterID)
		}
		return nil
	}
	if err := os.Rename(next.path(), d.path()); err != nil {
		return fmt.Errorf("rename identity directory: %w", err)
	}
	return datafile.SyncDirectory(d.parent)
}

var errNotControl = errors.New("peer is not a control node of this cluster")

// PeerTLS returns the TLS configs for connections between control nodes. Both sides must present a valid
// control node certificate from this cluster.
func (a *CA) PeerTLS(controlName string) (server, client *tls.Config, err error) {
	if server, err = a.ServerTLS(controlName); err != nil {
		return nil, nil, err
	}
	certificate := server.GetCertificate
	server.ClientAuth = tls.RequireAnyClientCert
	server.VerifyConnection = a.verifyControl
	client = &tls.Config{
		MinVersion: tls.VersionTLS13, Time: a.now, ServerName: ServerName,
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return certificate(nil) },
		// Skip the default verification; verifyControl checks the cluster, CA and role instead.
		InsecureSkipVerify: true,
		VerifyConnection:   a.verifyControl,
	}
	return server, client, nil
}

// SetServerID sets the raft server ID in this control node's certificates. Call it before
// [CA.ServerTLS] and [CA.PeerTLS].
func (a *CA) SetServerID(id string) { a.serverID.Store(&id) }

// ErrWrongControl means that an address belongs to another control node than the intended one.
var ErrWrongControl = errors.New("the address belongs to another control node")

// Expecting returns a copy of a client config from [CA.PeerTLS] that accepts only one control node.
// Addresses are reused, and a control node that is taken for another would count twice toward a
// majority. A certificate without an ID is matched by its name.
func Expecting(client *tls.Config, id, name string) *tls.Config {
	config := client.Clone()
	config.VerifyConnection = func(state tls.ConnectionState) error {
		if err := client.VerifyConnection(state); err != nil {
			return err
		}

		got := state.PeerCertificates[0].Subject
		if got.SerialNumber == id || got.SerialNumber == "" && got.CommonName == name {
			return nil
		}
		return fmt.Errorf("%w, %s", ErrWrongControl, got.CommonName)
	}
	return config
}

// NodeClientTLS returns the TLS config with which a control node connects to a node.
func (a *CA) NodeClientTLS(controlName string) (*tls.Config, error) {
	_, config, err := a.PeerTLS(controlName)
	if err != nil {
		return nil, err
	}
	config.VerifyConnection = func(state tls.ConnectionState) error {
		state.HandshakeComplete = true // see verifyControl
		peer, err := a.PeerOf(state)
		if err == nil && peer.Role != RoleNode {
			err = errors.New("peer is not a node of this cluster")
		}
		return err
	}
	return config, nil
}

// verifyControl checks that the peer's certificate belongs to a control node of this cluster. It runs during the
// TLS handshake, which verifies possession of the private key in a later step.
func (a *CA) verifyControl(state tls.ConnectionState) error {
	state.HandshakeComplete = true
	peer, err := a.PeerOf(state)
	switch {
	case err != nil:
		return err
	case peer.Role != RoleControl:
		return errNotControl
	case peer.Expired(a.now()):
		return fmt.Errorf("certificate of control node %q expired on %s", peer.Name, peer.Expires)
	}
	return nil
}

// JoinTLS returns the TLS config for a control node's first connection to a cluster. It trusts only the CA
// pinned in token, which must be a well-formed control token.
func JoinTLS(token string) (*tls.Config, error) {
	kind, _, _, err := parseToken(token)
	if err == nil && kind != TokenControl {
		err = ErrTokenKind
	}
	if err != nil {
		return nil, err
	}
	pin := strings.Split(token, ".")[3]
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		ServerName: ServerName,
		// Only the CA hash is known, so verifyPinned checks the chain.
		InsecureSkipVerify: true,
		VerifyConnection:   func(state tls.ConnectionState) error { return verifyPinned(state, pin) },
	}, nil
}

// ErrOtherCluster means that a control node does not belong to the cluster that issued the token.
var ErrOtherCluster = errors.New("control node belongs to another cluster and did not issue the token")

func verifyPinned(state tls.ConnectionState, pin string) error {
	at := slices.IndexFunc(state.PeerCertificates, func(c *x509.Certificate) bool {
		sum := sha256.Sum256(c.Raw)
		return hex.EncodeToString(sum[:]) == strings.ToLower(pin)
	})
	if at < 1 {
		return ErrOtherCluster
	}
	roots := x509.NewCertPool()
	roots.AddCert(state.PeerCertificates[at])
	// The chain may include the old CA, cross-signed by the new CA.
	if err := skew.Verify(state.PeerCertificates, roots, ServerName, x509.ExtKeyUsageServerAuth, nil); err != nil {
		return fmt.Errorf("invalid control node certificate: %w", err)
	}
	return nil
}
