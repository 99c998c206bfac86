package fleet

import (
	"bytes"
	"slices"

	"github.com/pyserve/pyserve/control/access/keyring"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// SetGossipKeys sets the gossip keys, the one for encryption first. Every node receives them, now or when it connects.
// A follower also reports their digest to the leader.
func (f *Fleet) SetGossipKeys(keys [][]byte) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if sameKeys(keys, f.gossipKeys) {
		return
	}
	f.gossipKeys = keys
	f.wakeAll()
}

// GossipKeys returns the keys that SetGossipKeys set, or none. Do not modify them.
func (f *Fleet) GossipKeys() [][]byte {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.gossipKeys
}

// gossipKeysUpdate returns the function that sends the gossip keys to a node, or nil if the node already has them. The
// caller holds mu.
func (f *Fleet) gossipKeysUpdate(s *session) func() error {
	if len(f.gossipKeys) == 0 || sameKeys(s.sentKeys, f.gossipKeys) {
		return nil
	}
	s.sentKeys = f.gossipKeys
	m := &fleetv1.ToNode{Message: &fleetv1.ToNode_GossipKeys{GossipKeys: &fleetv1.GossipKeys{Keys: f.gossipKeys}}}
	return func() error { return f.transmit(s, m) }
}

func sameKeys(a, b [][]byte) bool { return slices.EqualFunc(a, b, slices.Equal) }

// keysDigest returns a reported digest, or nil if it is not one.
func keysDigest(reported []byte) []byte {
	if len(reported) != len(keyring.Ring{}.Digest()) {
		return nil
	}
	return reported
}

// digest returns the digest of the current gossip keys, or nil if there are none.
func (f *Fleet) digest() []byte {
	if keys := f.GossipKeys(); len(keys) > 0 {
		return keyring.Ring{Keys: keys}.Digest()
	}
	return nil
}

// SetSealDigest sets the digest of the keys that this control's store uses. A follower reports it to the leader.
func (f *Fleet) SetSealDigest(digest []byte) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !bytes.Equal(f.sealDigest, digest) {
		f.sealDigest = digest
		f.notify()
	}
}

// SealDigest returns what SetSealDigest set, or nil.
func (f *Fleet) SealDigest() []byte {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.sealDigest
}
