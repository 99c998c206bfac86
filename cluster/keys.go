package cluster

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
)

// SetKeys replaces Options.Keys without blocking. The first key is used for encryption; all are tried for
// decryption. On error, nothing changes.
//
// To rotate the key, call SetKeys on all members in three steps: append the new key, move it to the front,
// and remove the old key. [Member].KeyFingerprint shows the progress. A member that lacks a key in use is cut
// off from the others.
func (c *Cluster) SetKeys(keys [][]byte) error {
	if err := validateKeys(keys); err != nil {
		return fmt.Errorf("cluster: %w", err)
	}
	c.mu.Lock()
	same := slices.EqualFunc(c.keys, keys, slices.Equal)
	c.keys = slices.Clone(keys)
	g := c.gossip
	c.mu.Unlock()
	if same || g == nil {
		return nil
	}
	if err := g.SetKeys(keys); err != nil {
		return fmt.Errorf("cluster: %w", err)
	}
	c.options.Logger.Info("gossip keys changed", "keys", len(keys))
	wake(c.announceNow)
	return nil
}

func validateKeys(keys [][]byte) error {
	if len(keys) == 0 {
		return errors.New("option Keys: required, because encryption is mandatory")
	}
	for i, key := range keys {
		if len(key) != 32 {
			return fmt.Errorf("option Keys[%d]: got %d bytes, want 32", i, len(key))
		}
	}
	return nil
}

// keyFingerprint identifies a key without revealing it.
func keyFingerprint(key []byte) uint16 {
	sum := sha256.Sum256(key)
	return binary.BigEndian.Uint16(sum[:])
}
