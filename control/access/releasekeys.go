package access

import (
	"context"
	"crypto"
	"crypto/ed25519"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/control/access/identity"
	"github.com/pyserve/pyserve/control/access/keyring"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/replication"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// ErrReleaseKey is returned when the release key cannot be rotated now.
var ErrReleaseKey = errors.New("the release key was not changed")

// Epochs begins an epoch, in which the active revision is signed with the current release key.
type Epochs interface {
	Next() uint64
	Begin(ctx context.Context, epoch uint64) error
}

// ReleaseKeys rotates the key that signs revisions and vouchers. First every node and control trusts the new key, then controls
// sign with it, then the old one is no longer trusted. Nodes believe the keys because control's certificate is from the cluster's
// authority, which does not depend on the release key. So a node that was away learns the new key when it returns.
type ReleaseKeys struct {
	keyRotation
	ca          *identity.CA
	epochs      Epochs
	rolloutLock *replication.Lock

	applying  sync.Mutex       // held while this control's keys are updated from the store
	gossipKey crypto.PublicKey // of this control in gossip; nil: it has not joined yet. Guarded by applying.

	// allSign is when every member had taken the step that began at useSince; zero: not yet. Only Advance uses both.
	allSign, useSince time.Time
}

// NewReleaseKeys returns a ReleaseKeys.
func NewReleaseKeys(o Options, e Epochs) *ReleaseKeys {
	common, ca := newKeyRotation(o), o.CA
	k := &ReleaseKeys{ca: ca, epochs: e, rolloutLock: o.Lock}
	common.name, common.method, common.failure = "release key", "RotateReleaseKey", ErrReleaseKey
	common.file = identity.ReleaseFile
	common.first, common.replace = ca.ReleaseSeeds, common.store.SetReleaseKeys
	common.stored = func() *keyring.Ring {
		ring, err := common.store.ReleaseKeys()
		if err != nil {
			return nil // apply reports the error, and replace refuses changes
		}
		return ring
	}
	common.public = func(seed []byte) []byte { return ed25519.NewKeyFromSeed(seed).Public().(ed25519.PublicKey) }
	common.ofControl = common.fleet.ReleaseKeysDigest
	common.ofFollower = func(f fleet.Follower) []byte { return f.ReleaseKeys }
	common.ofNode = (*fleetv1.Status).GetReleaseKeys
	common.apply = k.Apply
	k.keyRotation = common
	return k
}

// IssueVoucher returns the keys that verify vouchers, and a voucher for this control's key in gossip. From then on,
// [Options.GossipIssuers] receives new ones.
func (k *ReleaseKeys) IssueVoucher(public crypto.PublicKey) (issuers [][]byte, voucher []byte, err error) {
	k.applying.Lock()
	defer k.applying.Unlock()
	k.gossipKey = public
	voucher, err = k.ca.GossipVoucher(k.options.Name, public)
	return k.ca.PublicReleaseKeys(), voucher, err
}

// Apply updates this control to the stored keys: first on disk, then in gossip, and last what it sends to nodes and reports to the
// leader.
func (k *ReleaseKeys) Apply() error {
	k.applying.Lock()
	defer k.applying.Unlock()
	if _, err := k.store.ReleaseKeys(); err != nil {
		return err
	}
	ring := k.ring()
	public := k.published(ring).Keys
	if slices.EqualFunc(public, k.fleet.ReleaseKeys(), slices.Equal) {
		return nil
	}
	if err := k.ca.SetReleaseKeys(ring.Keys); err != nil {
		return err
	}
	if use := k.options.GossipIssuers; use != nil && k.gossipKey != nil {
		voucher, err := k.ca.GossipVoucher(k.options.Name, k.gossipKey)
		if err == nil {
			err = use(public, voucher)
		}
		if err != nil {
			return fmt.Errorf("set the keys that verify members of gossip: %w", err)
		}
	}
	k.fleet.SetReleaseKeys(public)
	return nil
}

// voucherTime is how long the vouchers of the new key may need to reach all members of gossip, before the old key is removed.
const voucherTime = 3 * time.Second

// ApplyOrLog calls Apply and logs a failure once. The caller retries periodically.
func (k *ReleaseKeys) ApplyOrLog() {
	k.logOnce("cannot apply the release keys; trying again", k.Apply())
}

// Run advances rotations until ctx is done.
func (k *ReleaseKeys) Run(ctx context.Context) { k.run(ctx, k.Advance) }

// Advance stores the next step if every member has applied the last one. It does not interrupt an apply, whose release the
// old key may have signed.
func (k *ReleaseKeys) Advance(ctx context.Context) {
	ring := k.completed()
	if ring == nil {
		k.allSign = time.Time{}
		return
	}
	release, ok := k.rolloutLock.TryAcquire()
	if !ok {
		return
	}
	defer release()
	if ring.Stage == keyring.Use {
		if !k.resign(ctx) {
			return
		}
		if k.allSign.IsZero() || !k.useSince.Equal(ring.Since) {
			k.allSign, k.useSince = time.Now(), ring.Since
		}
		if time.Since(k.allSign) < voucherTime {
			return
		}
	}
	if !k.advance(ctx, ring) {
		return
	}
	_ = k.Apply() // before the next apply signs; ApplyOrLog logs and repeats a failure
}

// resign signs the active revision with the new key, unless that is done. This begins an epoch, so that the nodes receive the
// new signature, and store it with the bundle on their disks.
func (k *ReleaseKeys) resign(ctx context.Context) bool {
	active := k.store.Active()
	if active == nil {
		return true
	}
	if _, err := bundle.VerifyRelease(k.ca.PublicReleaseKeys()[:1], active.Release); err == nil {
		return true
	}
	attempt, cancel := context.WithTimeout(ctx, rotationTimeout)
	defer cancel()
	if err := k.epochs.Begin(attempt, k.epochs.Next()); err != nil {
		if ctx.Err() == nil {
			k.options.Logger.Warn("cannot sign the active revision with the new key; trying again", "error", err)
		}
		return false
	}
	return true
}
