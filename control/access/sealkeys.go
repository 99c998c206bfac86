package access

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/pyserve/pyserve/control/access/identity"
	"github.com/pyserve/pyserve/control/access/keyring"
	"github.com/pyserve/pyserve/control/journal"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/replication"
)

// ErrSealKey is returned when the key of the store cannot be rotated now.
var ErrSealKey = errors.New("the key that encrypts the store was not changed")

// SealKeys rotates the key that encrypts what controls store. Nodes do not have it. In the last stage, [keyring.Settled], the
// pending controls still replace what the old key encrypts on their disks.
type SealKeys struct {
	keyRotation
	ca          *identity.CA
	rolloutLock *replication.Lock
	logger      *slog.Logger

	padded time.Time // used only by Run
}

// NewSealKeys returns a SealKeys.
func NewSealKeys(o Options) *SealKeys {
	common, ca := newKeyRotation(o), o.CA
	common.name, common.method, common.failure = "key", "RotateSealKey", ErrSealKey
	common.first, common.stored, common.replace = ca.SealKeys, common.store.SealKeys, common.store.SetSealKeys
	common.ofControl = common.fleet.SealDigest
	common.ofFollower = func(f fleet.Follower) []byte { return f.SealKeys }
	return &SealKeys{keyRotation: common, ca: ca, rolloutLock: o.Lock, logger: common.options.Logger}
}

// Rotate is keyRotation's, except that no control can join meanwhile, and that it waits for the last step of the rotation before.
func (k *SealKeys) Rotate(ctx context.Context) (status KeyStatus, running bool, err error) {
	if err := k.awaitControls(ctx); err != nil {
		return status, false, err
	}
	release, err := k.rolloutLock.Acquire(ctx) // a control that joins has received the keys of before
	if err != nil {
		return status, false, err
	}
	defer release()
	if k.rotating() && len(k.unavailable()) == 0 {
		return k.watchRunning(ctx)
	}
	return k.begin(ctx)
}

// rotating reports whether a connected control has not completed the last rotation.
func (k *SealKeys) rotating() bool {
	ring := k.ring()
	pending, _ := k.pending(ring)
	return ring.Stage != keyring.Settled || slices.ContainsFunc(pending, func(m keyring.Member) bool { return m.Connected && m.Digest != nil })
}

// CheckJoin returns [ErrSealKey] during a rotation: a control that joins would miss the next step, or receive data that the
// old key encrypts.
func (k *SealKeys) CheckJoin() error {
	if k.rotating() {
		return fmt.Errorf("the key that encrypts the store is being replaced; start this control again when pyservectl seal status shows one key: %w", ErrSealKey)
	}
	return nil
}

// Run keeps this control's keys as stored, and takes the steps of a rotation while this control leads, until ctx ends.
func (k *SealKeys) Run(ctx context.Context) {
	fleetChanged, stop := k.fleet.Watch()
	defer stop()
	ticker := time.NewTicker(rotationInterval)
	defer ticker.Stop()
	for {
		changed := k.store.Changed()
		if err := k.apply(ctx); ctx.Err() == nil {
			k.logOnce("cannot replace the key of the store; trying again", err)
		}
		for waiting := true; waiting; {
			k.advanceRotation(ctx)
			select {
			case <-fleetChanged:
			case <-changed:
				waiting = false
			case <-ticker.C:
				waiting = false
			case <-ctx.Done():
				return
			}
		}
	}
}

// apply makes this control use the stored keys: first on disk, so that the next start has every key that it needs. A key is
// dropped only when nothing on this disk is encrypted with it.
func (k *SealKeys) apply(ctx context.Context) error {
	own := k.ca.SealKeys()
	done := func(ring *keyring.Ring) bool { return ring == nil || slices.EqualFunc(own, ring.Keys, bytes.Equal) }
	k.fleet.SetSealDigest(keyring.Ring{Keys: own}.Digest())
	if done(k.store.SealKeys()) {
		return nil
	}
	// After a start, the state may be older than the keys on disk until the log is applied.
	if !k.store.Replica.HasAppliedLog() {
		return nil
	}
	ring := k.store.SealKeys()
	if done(ring) {
		return nil
	}
	if ring.Stage == keyring.Settled {
		keep := append([][]byte{ring.Keys[0]}, slices.DeleteFunc(slices.Clone(own), func(key []byte) bool { return bytes.Equal(key, ring.Keys[0]) })...)
		if err := k.use(keep); err != nil {
			return err
		}
		if done, err := k.store.Replica.Reseal(ctx); err != nil || !done {
			return err
		}
	}
	if err := k.use(ring.Keys); err != nil {
		return err
	}
	if ring.Stage == keyring.Settled {
		k.journal.Add(journal.KeyRotated, identity.SealFile, fmt.Sprintf("control %s stores everything with key %s", k.options.Name, keyring.KeyID(ring.Keys[0])))
		k.logger.Info("everything on this disk is encrypted with the current key", "key", keyring.KeyID(ring.Keys[0]))
	}
	k.fleet.SetSealDigest(ring.Digest())
	return nil
}

func (k *SealKeys) use(keys [][]byte) error {
	if err := k.ca.SetSealKeys(keys); err != nil {
		return err
	}
	return k.store.Replica.UseSealKeys(keys)
}

// padInterval is how often the leader adds entries to the log for controls that wait for them.
const padInterval = 5 * time.Second

// Advance stores the next step if this control leads and every control has taken the last one. After the last step it
// extends the log, so that every control can remove the old entries.
func (k *SealKeys) advanceRotation(ctx context.Context) {
	if ring := k.completed(); ring != nil {
		if k.advance(ctx, ring) {
			k.padded = time.Time{}
		}
		return
	}
	stored := k.stored()
	if stored == nil || stored.Stage != keyring.Settled || !k.store.IsLeader() || time.Since(k.padded) <= padInterval {
		return
	}
	if pending, _ := k.pending(*stored); !slices.ContainsFunc(pending, func(m keyring.Member) bool { return m.Connected }) {
		return
	}
	k.padded = time.Now()
	attempt, cancel := context.WithTimeout(ctx, rotationTimeout)
	defer cancel()
	if err := k.store.Replica.PadLog(attempt); err != nil && ctx.Err() == nil {
		k.logger.Warn("cannot extend the log; trying again", "error", err)
	}
}
