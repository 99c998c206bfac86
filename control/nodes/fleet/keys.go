package fleet

import (
	"bytes"
	"slices"
	"time"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/control/access/keyring"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// SetCAHash sets the hash of the authority that issues certificates. Every node receives it, now or when it
// connects, and renews a certificate from another authority.
func (f *Fleet) SetCAHash(hash []byte) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if bytes.Equal(hash, f.caHash) {
		return
	}
	f.caHash = hash
	f.wakeAll()
}

// caUpdate returns the function that sends the authority to a node, or nil if the node already has it. The
// caller holds mu.
func (s *session) caUpdate() func() error {
	f := s.fleet
	if bytes.Equal(s.sentCAHash, f.caHash) {
		return nil
	}
	s.sentCAHash = f.caHash
	hash := f.caHash
	if s.missedReleaseKey() {
		hash = make([]byte, len(hash)) // no authority has this hash, so the node renews its certificate at once
	}
	m := &fleetv1.ToNode{Message: &fleetv1.ToNode_Authority{Authority: &fleetv1.AuthorityInUse{Sha256: hash}}}
	return func() error { return s.transmit(m) }
}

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
func (s *session) gossipKeysUpdate() func() error {
	f := s.fleet
	if len(f.gossipKeys) == 0 || sameKeys(s.sentKeys, f.gossipKeys) {
		return nil
	}
	s.sentKeys = f.gossipKeys
	m := &fleetv1.ToNode{Message: &fleetv1.ToNode_GossipKeys{GossipKeys: &fleetv1.GossipKeys{Keys: f.gossipKeys}}}
	return func() error { return s.transmit(m) }
}

func sameKeys(a, b [][]byte) bool { return slices.EqualFunc(a, b, slices.Equal) }

// keysDigest returns a reported digest, or nil if it is not one.
func keysDigest(reported []byte) []byte {
	if len(reported) != len(keyring.Ring{}.Digest()) {
		return nil
	}
	return reported
}

// gossipKeysDigest returns the digest of the current gossip keys, or nil if there are none.
func (f *Fleet) gossipKeysDigest() []byte {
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

// SetReleaseKeys sets the public keys that verify releases, that of the key that signs first. Every node receives them, now or when
// it connects. A follower also reports their digest to the leader.
func (f *Fleet) SetReleaseKeys(keys [][]byte) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if sameKeys(keys, f.releaseKeys) {
		return
	}
	f.releaseKeys = keys
	f.wakeAll()
}

// ReleaseKeys returns the keys that SetReleaseKeys set, or none. Do not modify them.
func (f *Fleet) ReleaseKeys() [][]byte {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.releaseKeys
}

// ReleaseKeysDigest returns the digest that nodes report when they trust these keys, or nil if there are none.
func (f *Fleet) ReleaseKeysDigest() []byte {
	if keys := f.ReleaseKeys(); len(keys) > 0 {
		return keyring.Ring{Keys: keys}.Digest()
	}
	return nil
}

// releaseKeysUpdate returns the function that sends the release keys to a node, or nil if the node already has them. The
// caller holds mu.
func (s *session) releaseKeysUpdate() func() error {
	f := s.fleet
	if len(f.releaseKeys) == 0 || sameKeys(s.sentReleaseKeys, f.releaseKeys) {
		return nil
	}
	s.sentReleaseKeys = f.releaseKeys
	m := &fleetv1.ToNode{Message: &fleetv1.ToNode_ReleaseKeys{ReleaseKeys: &fleetv1.ReleaseKeys{Keys: f.releaseKeys}}}
	return func() error { return s.transmit(m) }
}

// renewalTime is how long a node may take to renew its certificate and learn the release key. Until then it refuses every bundle.
const renewalTime = 3 * time.Second

// missedReleaseKey reports whether a node of an older version was away while the release key was replaced. Such a node learns the
// new key only when it renews its certificate. The caller holds mu.
func (s *session) missedReleaseKey() bool {
	if s.learnsReleaseKeys || s.applied == nil || len(s.fleet.releaseKeys) == 0 {
		return false
	}
	_, err := bundle.VerifyRelease(s.fleet.releaseKeys, s.applied)
	return err != nil
}
