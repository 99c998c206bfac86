package access

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/keyring"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// ErrGossipKey is returned when the gossip key cannot currently be rotated.
var ErrGossipKey = errors.New("gossip key was not changed")

// GossipKeys rotates the gossip encryption key, which all nodes and control nodes share.
type GossipKeys struct {
	keyRotation
	ca *identity.CA

	applying sync.Mutex // held while the local keys are updated from the store
}

// NewGossipKeys returns a GossipKeys.
func NewGossipKeys(o Options) *GossipKeys {
	common, ca := newKeyRotation(o), o.CA
	common.name, common.method, common.failure = "gossip key", "RotateGossipKey", ErrGossipKey
	common.file = identity.GossipFile
	common.first, common.stored, common.replace = ca.GossipKeys, common.store.GossipKeys, common.store.SetGossipKeys
	common.ofControl = func() []byte { return keyring.Ring{Keys: common.fleet.GossipKeys()}.Digest() }
	common.ofFollower = func(f fleet.Follower) []byte { return f.GossipKeys }
	common.ofNode = (*fleetv1.Status).GetGossipKeys
	g := &GossipKeys{keyRotation: common, ca: ca}
	g.keyRotation.apply = g.Apply
	return g
}

// Apply installs the stored gossip keys locally and saves them to disk. Only then does it send them to nodes and
// report them to the leader, so that reported keys are always in use.
func (g *GossipKeys) Apply() error {
	g.applying.Lock()
	defer g.applying.Unlock()
	ring := g.ring()
	keys := ring.Keys
	if g.options.IsCopy() {
		keys = keysOfCopy(keys)
	}
	if slices.EqualFunc(keys, g.fleet.GossipKeys(), bytes.Equal) {
		return nil
	}
	if use := g.options.GossipKeys; use != nil {
		if err := use(keys); err != nil {
			return fmt.Errorf("set gossip keys: %w", err)
		}
	}
	if err := g.ca.SetGossipKeys(ring.Keys); err != nil {
		return err
	}
	g.fleet.SetGossipKeys(keys)
	return nil
}

// keysOfCopy derives the keys of a restored copy, so that its gossip cannot merge with the original's.
func keysOfCopy(keys [][]byte) (derived [][]byte) {
	for _, key := range keys {
		mac := hmac.New(sha256.New, key)
		mac.Write([]byte("pyserve restored copy"))
		derived = append(derived, mac.Sum(nil))
	}
	return derived
}

// ApplyOrLog calls Apply and logs a failure once. The caller retries periodically.
func (g *GossipKeys) ApplyOrLog() { g.logOnce("cannot apply the gossip keys; retrying", g.Apply()) }

// Run advances rotations until ctx is done.
func (g *GossipKeys) Run(ctx context.Context) { g.run(ctx, g.Advance) }

// Advance stores the next step of the key rotation once every member has applied the current step.
func (g *GossipKeys) Advance(ctx context.Context) {
	if ring := g.ringIfStepApplied(); ring != nil {
		g.advance(ctx, ring)
	}
}
