package agent

import (
	"bytes"
	"crypto/ed25519"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/pyserve/pyserve/config/datafile"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// releaseKeysFile holds the cluster's public release keys after the first rotation. They are stored
// separately because version 0.1.0 rejects unknown JSON keys in the identity file. That version uses only the
// identity's release key.
const releaseKeysFile = "release-keys.json"

const (
	releaseKeysVersion  = 1
	maxReleaseKeysBytes = 64 << 10
	// maxReleaseKeys limits the trusted keys, and maxFormerKeys the retired keys kept for bundles on disk.
	maxReleaseKeys = 16
	maxFormerKeys  = 4
)

// releaseKeys is the content of releaseKeysFile.
type releaseKeys struct {
	// Cluster is the cluster ID. The keys are ignored after the node joins another cluster.
	Cluster string `json:"cluster_id"`
	// Trusted holds the most recently received keys, starting with the current signing key.
	Trusted [][]byte `json:"trusted"`
	// Former holds retired keys. They are used only to verify bundles on the local disk, so that the node can
	// restart without a control node. An attacker who could write those bundles could also replace the
	// trusted keys.
	Former [][]byte `json:"former,omitempty"`

	unknown datafile.Unknown
}

func loadReleaseKeys(dataDir string) (releaseKeys, error) {
	path := filepath.Join(dataDir, releaseKeysFile)
	f, err := os.Open(path)
	if err != nil {
		return releaseKeys{}, err
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, maxReleaseKeysBytes))
	if err != nil {
		return releaseKeys{}, err
	}
	k, err := parseReleaseKeys(data)
	if err != nil {
		return releaseKeys{}, fmt.Errorf("%s: %w", path, err)
	}
	return k, nil
}

func parseReleaseKeys(data []byte) (k releaseKeys, err error) {
	if k.unknown, err = datafile.Decode(data, &k, releaseKeysVersion); err != nil {
		return releaseKeys{}, err
	}
	if err := checkReleaseKeys(k.Trusted); err != nil {
		return releaseKeys{}, err
	}
	if len(k.Former) > 0 {
		err = checkReleaseKeys(k.Former)
	}
	if err != nil {
		return releaseKeys{}, err
	}
	return k, nil
}

func (k releaseKeys) save(dataDir string) error {
	data, err := datafile.Encode(k, k.unknown)
	if err != nil {
		return fmt.Errorf("encode release keys: %w", err)
	}
	stored, err := os.ReadFile(filepath.Join(dataDir, releaseKeysFile))
	if err == nil && bytes.Equal(stored, data) {
		return nil
	}
	if _, err := parseReleaseKeys(stored); errors.As(err, new(*datafile.VersionError)) {
		return fmt.Errorf("write release keys: %w", err)
	}
	if err := datafile.WriteFile(filepath.Join(dataDir, releaseKeysFile), data); err != nil {
		return fmt.Errorf("write release keys: %w", err)
	}
	return nil
}

func checkReleaseKeys(keys [][]byte) error {
	if len(keys) == 0 || len(keys) > maxReleaseKeys {
		return fmt.Errorf("want 1 to %d release keys, got %d", maxReleaseKeys, len(keys))
	}
	for i, key := range keys {
		if len(key) != ed25519.PublicKeySize {
			return fmt.Errorf("release key %d has %d bytes, want %d", i+1, len(key), ed25519.PublicKeySize)
		}
	}
	return nil
}

// ReleaseKeys returns the public keys that verify releases and vouchers, starting with the current signing
// key.
func (id *Identity) ReleaseKeys() [][]byte {
	// The release keys file may be out of sync with the identity file after a crash between the two writes, or
	// if an older PyServe version renewed the certificate.
	if trusted := id.releaseKeys.Trusted; len(trusted) > 0 && bytes.Equal(trusted[0], id.ReleaseKey) {
		return trusted
	}
	return [][]byte{id.ReleaseKey}
}

// diskKeys returns the release keys that verify the bundles stored on the node's disk, newest first.
func (id *Identity) diskKeys() (keys [][]byte) {
	for _, key := range slices.Concat(id.ReleaseKeys(), id.releaseKeys.Trusted, id.releaseKeys.Former) {
		if !containsKey(keys, key) {
			keys = append(keys, key)
		}
	}
	return keys
}

func containsKey(keys [][]byte, key []byte) bool {
	return slices.ContainsFunc(keys, func(other []byte) bool { return bytes.Equal(key, other) })
}

// setReleaseKeys replaces the trusted keys.
func (id *Identity) setReleaseKeys(trusted [][]byte) {
	former := slices.DeleteFunc(id.diskKeys(), func(key []byte) bool { return containsKey(trusted, key) })
	id.releaseKeys.Cluster = id.ClusterID
	id.releaseKeys.Trusted, id.releaseKeys.Former = trusted, former[:min(len(former), maxFormerKeys)]
	id.ReleaseKey = trusted[0]
}

// releaseKeysDigest identifies the trusted keys in status reports.
func (id *Identity) releaseKeysDigest() []byte {
	sum := sha256.Sum256(slices.Concat(id.ReleaseKeys()...))
	return sum[:]
}

// updateReleaseKeys stores valid release keys in id and reports whether they changed. The keys are authenticated
// by the control node's TLS certificate, which does not depend on the release key, so a node that missed a
// rotation learns the new key when it reconnects.
func (s *session) updateReleaseKeys(id *Identity, keys [][]byte) bool {
	if err := checkReleaseKeys(keys); err != nil {
		s.agent.options.Logger.Error("the control node sent invalid release keys; keeping the current ones", "error", err)
		return false
	}
	if slices.EqualFunc(id.ReleaseKeys(), keys, bytes.Equal) {
		return false
	}
	id.setReleaseKeys(keys)
	s.agent.options.Logger.Info("release keys changed", "keys", len(keys))
	return true
}

// changeReleaseKeys replaces the release keys and the voucher mid-stream. It reports the result immediately,
// because the next rotation step waits for it.
func (s *session) changeReleaseKeys(m *fleetv1.ReleaseKeys) error {
	id := *s.agent.identity.Load()
	changed := s.updateReleaseKeys(&id, m.GetKeys())
	if fresh := m.GetVoucher(); len(fresh) > 0 && !bytes.Equal(fresh, id.Voucher) {
		id.Voucher, changed = fresh, true
	}
	if changed {
		s.saveIdentity(&id)
		s.activate(&id)
	}
	return s.sendStatus(false)
}

// checkKeysFile logs a warning if the release keys file is unreadable. The node then trusts only the release key
// in the identity file until it receives the other keys.
func (a *Agent) checkKeysFile() {
	if _, err := loadReleaseKeys(a.options.DataDir); err != nil && !errors.Is(err, fs.ErrNotExist) {
		a.options.Logger.Warn("cannot read the replaced release keys; "+
			"without a control node, this node cannot serve bundles signed with them", "error", err)
	}
}
