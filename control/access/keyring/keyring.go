// Package keyring decides how a new gossip key replaces the old one without interrupting gossip: the new key is
// distributed, then used for encryption, then the old key is removed. Each step waits until every connected member has
// completed the previous one.
//
// The package is a pure state machine: it has no connections, no clock and no storage, and generates no keys. The
// caller starts a rotation with [Ring.Begin], checks with [Ring.Pending] which members the next step waits for, and
// stores the ring that [Ring.Next] returns.
package keyring

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"time"
)

// MaxKeys is the maximum number of gossip keys. KeyBytes is the length of each.
const (
	MaxKeys  = 16
	KeyBytes = 32
)

// Stage is the stage of a key rotation.
type Stage uint8

// The stages, in order.
const (
	// Settled means that no rotation is in progress.
	Settled Stage = iota
	// Install means that the last key is new. Every member must accept it for decryption.
	Install
	// Use means that the new key is the first. Every member must encrypt with it; the old keys still decrypt.
	Use
)

// String returns the stage's name as shown to operators.
func (s Stage) String() string {
	switch s {
	case Install:
		return "install"
	case Use:
		return "use"
	}
	return "settled"
}

// Ring is the state that every member must reach: the ordered keys and the stage of their rotation. Rings are replaced,
// never modified.
type Ring struct {
	// Keys are secrets of KeyBytes. The first encrypts, all decrypt.
	Keys  [][]byte
	Stage Stage
	// Since is when the stage began; zero for the cluster's first keys.
	Since time.Time
}

// Check reports why a ring is not valid.
func (r Ring) Check() error {
	if len(r.Keys) == 0 || len(r.Keys) > MaxKeys {
		return fmt.Errorf("there must be 1 to %d gossip keys, not %d", MaxKeys, len(r.Keys))
	}
	for i, key := range r.Keys {
		if len(key) != KeyBytes {
			return fmt.Errorf("gossip key %d has %d bytes, not %d", i+1, len(key), KeyBytes)
		}
		if slices.ContainsFunc(r.Keys[:i], func(before []byte) bool { return bytes.Equal(before, key) }) {
			return fmt.Errorf("gossip key %d occurs twice", i+1)
		}
	}
	switch {
	case r.Stage > Use:
		return fmt.Errorf("a gossip key rotation has no stage %d", r.Stage)
	case r.Stage != Settled && len(r.Keys) < 2:
		return errors.New("a gossip key rotation needs an old and a new key")
	}
	return nil
}

// Digest returns the SHA-256 of the concatenated keys. A member that reports it has installed all keys in this order.
func (r Ring) Digest() []byte {
	sum := sha256.Sum256(slices.Concat(r.Keys...))
	return sum[:]
}

// KeyID returns the start of a key's SHA-256 in hexadecimal. It reveals nothing about the key.
func KeyID(key []byte) string {
	sum := sha256.Sum256(key)
	return hex.EncodeToString(sum[:6])
}

// ErrInProgress means that a key rotation is in progress.
var ErrInProgress = errors.New("a gossip key rotation is already in progress")

// Begin returns the ring that distributes a fresh key. It fails with [ErrInProgress].
func (r Ring) Begin(fresh []byte, now time.Time) (Ring, error) {
	if r.Stage != Settled {
		return Ring{}, ErrInProgress
	}
	next := Ring{Keys: append(slices.Clone(r.Keys), fresh), Stage: Install, Since: now}
	return next, next.Check()
}

// ErrNothingToCancel means that there is no new key, or that it is already used for encryption. Then it cannot be removed,
// because some members still encrypt with it.
var ErrNothingToCancel = errors.New("there is no new gossip key that is not used yet")

// Cancel returns the ring without the new key, which no member uses before every member has it. It fails with
// [ErrNothingToCancel].
func (r Ring) Cancel(now time.Time) (Ring, error) {
	if r.Stage != Install {
		return Ring{}, ErrNothingToCancel
	}
	last := len(r.Keys) - 1
	return Ring{Keys: r.Keys[:last:last], Since: now}, nil
}

// Next returns the ring of the next stage, or false if there is none.
func (r Ring) Next(now time.Time) (Ring, bool) {
	switch r.Stage {
	case Install:
		last := len(r.Keys) - 1
		return Ring{Keys: append([][]byte{r.Keys[last]}, r.Keys[:last]...), Stage: Use, Since: now}, true
	case Use:
		return Ring{Keys: r.Keys[:1:1], Since: now}, true
	}
	return Ring{}, false
}

// Member is a process that takes part in gossip, as far as this control knows.
type Member struct {
	Name string
	// Control marks a control. The next step always waits for controls: nodes get their keys from them, so a control
	// that was skipped would distribute keys that no member uses.
	Control bool
	// Connected is set if this control has a stream to it.
	Connected bool
	// RecentlyConnected is set for a disconnected member that may still take part in gossip. The next step waits for
	// it.
	RecentlyConnected bool
	// Digest is the digest of the keys that it reported; nil until reported.
	Digest []byte
}

// Pending returns the members that the next step waits for, and those that are skipped because they are away. They get
// the keys when they return.
func (r Ring) Pending(members []Member) (pending, away []Member) {
	want := r.Digest()
	for _, m := range members {
		switch {
		case m.Connected && bytes.Equal(m.Digest, want):
		case m.Connected || m.Control || m.RecentlyConnected:
			pending = append(pending, m)
		default:
			away = append(away, m)
		}
	}
	return pending, away
}
