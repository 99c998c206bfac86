package agent

import (
	"crypto/sha256"
	"fmt"
	"slices"
)

// Limits on received gossip keys.
const (
	maxGossipKeys  = 16
	gossipKeyBytes = 32
)

// checkGossipKeys validates received gossip keys. Saving invalid keys would prevent the node from joining gossip
// after a restart.
func checkGossipKeys(keys [][]byte) error {
	if len(keys) == 0 || len(keys) > maxGossipKeys {
		return fmt.Errorf("want 1 to %d gossip keys, got %d", maxGossipKeys, len(keys))
	}
	for i, key := range keys {
		if len(key) != gossipKeyBytes {
			return fmt.Errorf("gossip key %d has %d bytes, want %d", i+1, len(key), gossipKeyBytes)
		}
	}
	return nil
}

// updateKeys stores the gossip keys in id if they are valid, and reports whether id changed.
func (s *session) updateKeys(id *Identity, keys [][]byte) bool {
	if err := checkGossipKeys(keys); err != nil {
		s.agent.options.Logger.Error("the control node sent invalid gossip keys; keeping the current ones", "error", err)
		return false
	}
	if slices.EqualFunc(id.GossipKeys, keys, slices.Equal) {
		return false
	}
	id.GossipKeys = keys
	return true
}

// activate makes id the current identity.
func (s *session) activate(id *Identity) {
	a := s.agent
	a.identity.Store(id)
	if a.options.OnIdentity != nil {
		if err := a.options.OnIdentity(id); err != nil {
			a.options.Logger.Error("cannot use the keys from the control node", "error", err)
			a.gossipKeysDigest, a.releaseKeysUnused = nil, true
			return
		}
	}
	a.gossipKeysDigest, a.releaseKeysUnused = nil, false
	if len(id.GossipKeys) > 0 {
		sum := sha256.Sum256(slices.Concat(id.GossipKeys...))
		a.gossipKeysDigest = sum[:]
	}
}

// changeKeys replaces the gossip keys mid-stream. It reports the result immediately, because the next
// rotation step waits for it.
func (s *session) changeKeys(keys [][]byte) error {
	id := *s.agent.identity.Load()
	if s.updateKeys(&id, keys) {
		s.saveIdentity(&id)
		s.activate(&id)
	}
	return s.sendStatus(false)
}
