package fleet

import (
	"time"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/control/access/keyring"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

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
func (f *Fleet) releaseKeysUpdate(s *session) func() error {
	if len(f.releaseKeys) == 0 || sameKeys(s.sentReleaseKeys, f.releaseKeys) {
		return nil
	}
	s.sentReleaseKeys = f.releaseKeys
	m := &fleetv1.ToNode{Message: &fleetv1.ToNode_ReleaseKeys{ReleaseKeys: &fleetv1.ReleaseKeys{Keys: f.releaseKeys}}}
	return func() error { return f.transmit(s, m) }
}

// renewalTime is how long a node may take to renew its certificate and learn the release key. Until then it refuses every bundle.
const renewalTime = 3 * time.Second

// missedReleaseKey reports whether a node of an older version was away while the release key was replaced. Such a node learns the
// new key only when it renews its certificate. The caller holds mu.
func (f *Fleet) missedReleaseKey(s *session) bool {
	if s.learnsReleaseKeys || s.applied == nil || len(f.releaseKeys) == 0 {
		return false
	}
	_, err := bundle.VerifyRelease(f.releaseKeys, s.applied)
	return err != nil
}
