package agent

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/pyserve/pyserve/config/datafile"
)

// releaseKeyFile holds a copy of the public key that verifies bundles. An attacker able to replace this file
// could also replace the identity.
const releaseKeyFile = "release-key.pem"

// earlierKeyFile holds the release key of the node's previous cluster; see joinCluster.
const earlierKeyFile = "earlier-release-key.pem"

const (
	releaseKeyPEM      = "PUBLIC KEY"
	maxReleaseKeyBytes = 4 << 10
)

// DegradedIdentity returns an identity with only the release key, for a node whose identity file is corrupt.
// It can verify bundles on disk but cannot connect to anything. Use it with [Agent.RunDegraded],
// or with [Options.OwnToken].
func DegradedIdentity(dataDir, name string) (*Identity, error) {
	key, err := loadReleaseKey(dataDir, releaseKeyFile)
	if err != nil {
		return nil, err
	}
	id := &Identity{Name: name, ReleaseKey: key}
	id.releaseKeys, _ = loadReleaseKeys(dataDir) // New logs any error
	return id, nil
}

func (id *Identity) isDegraded() bool { return id.pair.Leaf == nil }

func loadReleaseKey(dataDir, file string) (ed25519.PublicKey, error) {
	path := filepath.Join(dataDir, file)
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("read release key: %w", err)
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, maxReleaseKeyBytes))
	if err != nil {
		return nil, fmt.Errorf("read release key: %w", err)
	}
	key, err := parseReleaseKey(data)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return key, nil
}

func parseReleaseKey(data []byte) (ed25519.PublicKey, error) {
	block, rest := pem.Decode(data)
	if block == nil || block.Type != releaseKeyPEM || len(bytes.TrimSpace(rest)) > 0 {
		return nil, errors.New("file must contain exactly one public key")
	}
	key, err := x509.ParsePKIXPublicKey(block.Bytes)
	if err != nil {
		return nil, errors.New("invalid public key")
	}
	release, ok := key.(ed25519.PublicKey)
	if !ok {
		return nil, errors.New("not an Ed25519 public key")
	}
	return release, nil
}

// saveReleaseKey writes the release key unless the file is up to date.
func saveReleaseKey(dataDir, file string, key ed25519.PublicKey) error {
	if known, err := loadReleaseKey(dataDir, file); err == nil && known.Equal(key) {
		return nil
	}
	der, err := x509.MarshalPKIXPublicKey(key)
	if err != nil {
		return fmt.Errorf("encode release key: %w", err)
	}
	data := pem.EncodeToMemory(&pem.Block{Type: releaseKeyPEM, Bytes: der})
	if err := datafile.WriteFile(filepath.Join(dataDir, file), data); err != nil {
		return fmt.Errorf("write release key: %w", err)
	}
	return nil
}

// degradedLogInterval is the interval at which a degraded node logs its state.
const degradedLogInterval = 10 * time.Minute

// RunDegraded replaces Run for a node with a [DegradedIdentity]. The node serves the bundle loaded by Boot
// until ctx is done, without a control connection or gossip, and logs the reason periodically.
func (a *Agent) RunDegraded(ctx context.Context, why error) {
	var watching sync.WaitGroup
	watching.Go(func() { a.disk.trial.watch(ctx) })
	watching.Go(func() { a.keepAnswers(ctx.Done()) })
	defer watching.Wait()
	a.mu.Lock()
	a.setCanariesEnded(true)
	a.mu.Unlock()
	again := time.NewTicker(degradedLogInterval)
	defer again.Stop()
	for {
		a.options.Logger.Error("cannot connect to a control node; serving the last known good bundle "+
			"without updates until the node is re-enrolled", "reason", why)
		select {
		case <-again.C:
		case <-ctx.Done():
			return
		}
	}
}
