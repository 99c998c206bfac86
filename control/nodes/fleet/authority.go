package fleet

import (
	"bytes"

	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// SetAuthority sets the hash of the authority that issues certificates. Every node receives it, now or when it
// connects, and renews a certificate from another authority.
func (f *Fleet) SetAuthority(hash []byte) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if bytes.Equal(hash, f.authority) {
		return
	}
	f.authority = hash
	f.wakeAll()
}

// authorityUpdate returns the function that sends the authority to a node, or nil if the node already has it. The
// caller holds mu.
func (f *Fleet) authorityUpdate(s *session) func() error {
	if bytes.Equal(s.sentAuthority, f.authority) {
		return nil
	}
	s.sentAuthority = f.authority
	hash := f.authority
	if f.missedReleaseKey(s) {
		hash = make([]byte, len(hash)) // no authority has this hash, so the node renews its certificate at once
	}
	m := &fleetv1.ToNode{Message: &fleetv1.ToNode_Authority{Authority: &fleetv1.AuthorityInUse{Sha256: hash}}}
	return func() error { return f.transmit(s, m) }
}
