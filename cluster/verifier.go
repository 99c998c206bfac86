package cluster

import (
	"bytes"
	"crypto/ed25519"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/pyserve/pyserve/cluster/state"
	"github.com/pyserve/pyserve/cluster/trust/skew"
	"github.com/pyserve/pyserve/cluster/trust/voucher"
)

// Rejection reasons, as reported by Dropped.
const (
	unvouched = "unvouched"
	forged    = "forged"
	malformed = "malformed"
	replayed  = "replayed"
)

// rejection is a verification error that carries the reason under which Dropped counts it.
type rejection struct {
	reason string
	err    error
}

func (d *rejection) Error() string { return d.err.Error() }

func reject(reason, text string) error { return &rejection{reason, errors.New(text)} }

// verifier checks other members' vouchers and signatures, because the shared gossip key does not prove
// identity. It stores only members with a valid voucher, so an attacker cannot exhaust memory.
type verifier struct {
	cluster string

	// mu guards the fields below. It is acquired under memberlist's lock, so never call memberlist while
	// holding it.
	mu      sync.Mutex
	issuers *[][]byte // replaced, never modified
	members map[Origin]*verifiedMember
}

// verifiedMember is a member with a valid voucher. It is immutable.
type verifiedMember struct {
	raw     []byte // the encoded voucher
	voucher voucher.Voucher
	// metadata and address are from the latest signed announcement.
	metadata []byte
	address  netip.AddrPort
	sequence uint64 // metadata sequence number
}

// outdates reports whether m's voucher supersedes other's. A lagging member may still relay the older
// voucher, and reverting to it would drop the member when the previous issuer is removed.
func (m *verifiedMember) outdates(other *verifiedMember) bool {
	return m.sequence > other.sequence && m.voucher.Key == other.voucher.Key && !bytes.Equal(m.raw, other.raw) &&
		!other.voucher.Expires.After(m.voucher.Expires)
}

func newVerifier(issuers [][]byte, cluster string) *verifier {
	return &verifier{issuers: &issuers, cluster: cluster, members: make(map[Origin]*verifiedMember)}
}

// openVoucher is like [voucher.Open], but tries several issuers.
func openVoucher(issuers [][]byte, cluster string, o Origin, raw []byte) (v voucher.Voucher, err error) {
	for _, issuer := range issuers {
		if v, err = voucher.Open(issuer, cluster, state.WireName(o.Role, o.Name), raw); err == nil {
			return v, nil
		}
	}
	return v, err
}

// expired reports whether a voucher has expired, allowing for clock skew.
func expired(v voucher.Voucher, now time.Time) bool { return v.Expired(now.Add(-skew.Tolerance)) }

// setIssuers replaces the issuers and drops members whose vouchers no longer verify.
func (v *verifier) setIssuers(issuers [][]byte) {
	v.mu.Lock()
	removed := slices.ContainsFunc(*v.issuers, func(key []byte) bool {
		return !slices.ContainsFunc(issuers, func(other []byte) bool { return bytes.Equal(key, other) })
	})
	v.issuers = &issuers
	members := maps.Clone(v.members)
	v.mu.Unlock()
	if !removed {
		return
	}
	for o, member := range members { // 50 µs each, so done outside the lock
		if _, err := openVoucher(issuers, v.cluster, o, member.raw); err != nil {
			v.mu.Lock()
			if v.members[o] == member {
				delete(v.members, o)
			}
			v.mu.Unlock()
		}
	}
}

// verifyMetadata verifies that metadata comes from the named member at address. Verifying new metadata takes
// about 100 µs; repeated metadata, as in full state exchanges, needs only a comparison.
func (v *verifier) verifyMetadata(o Origin, address netip.AddrPort, metadata []byte, now time.Time) error {
	v.mu.Lock()
	known, issuers := v.members[o], v.issuers
	v.mu.Unlock()
	if known != nil && known.address == address && bytes.Equal(known.metadata, metadata) && !expired(known.voucher, now) {
		return nil
	}
	next, err := v.verifyNewMetadata(known, *issuers, o, address, metadata, now)
	if err != nil {
		return err
	}
	if known != nil && known.outdates(next) {
		return nil
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.issuers != issuers { // setIssuers may have removed this voucher's issuer
		return reject(unvouched, "voucher verification keys changed concurrently")
	}
	v.members[o] = next
	return nil
}

func (v *verifier) verifyNewMetadata(
	known *verifiedMember, issuers [][]byte, o Origin, address netip.AddrPort, metadata []byte, now time.Time,
) (*verifiedMember, error) {
	m, unsigned, err := state.DecodeMetadata(metadata)
	if err != nil {
		return nil, &rejection{malformed, err}
	}
	if len(m.Voucher) == 0 {
		return nil, reject(unvouched, "member has no voucher (older version, or not part of the cluster)")
	}
	next := &verifiedMember{raw: m.Voucher, metadata: metadata, address: address, sequence: m.Sequence}
	if known != nil && bytes.Equal(known.raw, m.Voucher) {
		next.voucher = known.voucher
	} else if next.voucher, err = openVoucher(issuers, v.cluster, o, m.Voucher); err != nil {
		return nil, &rejection{unvouched, err}
	}
	switch {
	case expired(next.voucher, now):
		return nil, reject(unvouched, "voucher has expired")
	case known != nil && next.voucher.Expires.Before(known.voucher.Expires):
		// The name is now bound to a newer key, perhaps because the old one was stolen.
		return nil, reject(unvouched, "a newer voucher was issued for this name")
	case !next.voucher.Verify(state.SignedMetadata(v.cluster, o, address, unsigned), m.Signature):
		return nil, reject(forged, "metadata signature does not match the voucher and address")
	}
	return next, nil
}

// verifySignature verifies that a message was signed by the named member.
func (v *verifier) verifySignature(o Origin, message, signature []byte, now time.Time) error {
	v.mu.Lock()
	known := v.members[o]
	v.mu.Unlock()
	if known == nil || expired(known.voucher, now) {
		return reject(unvouched, "no valid voucher for this name")
	}
	if !known.voucher.Verify(message, signature) {
		return reject(forged, "signature does not match the origin's voucher")
	}
	return nil
}

// hasVoucher reports whether the member has an unexpired voucher.
func (v *verifier) hasVoucher(o Origin, now time.Time) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	known := v.members[o]
	return known != nil && !expired(known.voucher, now)
}

// endpoint returns a control node's last announced endpoint, or "".
func (v *verifier) endpoint(o Origin) string {
	if o.Role != RoleControl {
		return ""
	}
	v.mu.Lock()
	known := v.members[o]
	v.mu.Unlock()
	if known == nil {
		return ""
	}
	m, _, err := state.DecodeMetadata(known.metadata)
	if err != nil {
		return ""
	}
	return m.Facts.Endpoint
}

func (v *verifier) forget(o Origin) {
	v.mu.Lock()
	defer v.mu.Unlock()
	delete(v.members, o)
}

// accept verifies each member announcement. It runs under memberlist's lock.
func (c *Cluster) accept(wire string, address netip.AddrPort, metadata []byte) error {
	role, name, err := state.ParseWireName(wire)
	if err != nil {
		c.messages.countDrop(malformed)
		return err
	}
	if err := c.verifier.verifyMetadata(Origin{Role: role, Name: name}, address, metadata, time.Now()); err != nil {
		c.messages.countDrop(reasonOf(err))
		return err
	}
	return nil
}

func reasonOf(err error) string {
	var d *rejection
	if errors.As(err, &d) {
		return d.reason
	}
	return malformed
}

// metadata returns this member's signed metadata for an address.
func (c *Cluster) metadata(facts Facts, address netip.AddrPort) ([]byte, error) {
	c.mu.Lock()
	raw := c.voucher
	c.sequence = max(c.sequence+1, uint64(max(time.Now().UnixMilli(), 0)))
	m := state.Metadata{
		Facts: facts, KeyFingerprint: keyFingerprint(c.keys[0]), Sequence: c.sequence, Voucher: raw,
		ReadsFields: true, Fields: c.sendsFields && len(raw) > 0,
	}
	c.mu.Unlock()
	unsigned := m.EncodeUnsigned()
	if len(raw) == 0 {
		return unsigned, nil
	}
	signature, err := voucher.Sign(c.options.Key, state.SignedMetadata(c.options.ClusterID, c.self(), address, unsigned))
	if err != nil {
		return nil, err
	}
	return append(unsigned, signature...), nil
}

// SetVoucher replaces Options.Voucher after a renewal, without blocking. It rejects a voucher for a different
// name or key.
func (c *Cluster) SetVoucher(raw []byte) error {
	c.verifier.mu.Lock()
	issuers := *c.verifier.issuers
	c.verifier.mu.Unlock()
	if err := c.options.checkVoucher(issuers, raw); err != nil {
		return fmt.Errorf("cluster: %w", err)
	}
	c.mu.Lock()
	same := bytes.Equal(c.voucher, raw)
	c.voucher = bytes.Clone(raw)
	c.mu.Unlock()
	if !same {
		wake(c.announceNow)
	}
	return nil
}

// SetIssuers replaces Options.Issuers during a release key rotation, without blocking. Members whose vouchers
// no longer verify are ignored until they send a valid one.
func (c *Cluster) SetIssuers(issuers [][]byte) error {
	if err := validateIssuers(issuers); err != nil {
		return fmt.Errorf("cluster: %w", err)
	}
	c.verifier.setIssuers(issuers)
	return nil
}

func validateIssuers(issuers [][]byte) error {
	if len(issuers) == 0 {
		return errors.New("no voucher verification keys")
	}
	for _, key := range issuers {
		if len(key) != ed25519.PublicKeySize {
			return fmt.Errorf("voucher verification key has %d bytes, want %d", len(key), ed25519.PublicKeySize)
		}
	}
	return nil
}

func (o Options) checkVoucher(issuers [][]byte, raw []byte) error {
	v, err := openVoucher(issuers, o.ClusterID, Origin{Role: o.Role, Name: o.Name}, raw)
	if err != nil {
		return err
	}
	key, err := voucher.KeyOf(o.Key.Public())
	if err != nil {
		return fmt.Errorf("option Key: %w", err)
	}
	if key != v.Key {
		return errors.New("voucher does not match Options.Key")
	}
	return nil
}
