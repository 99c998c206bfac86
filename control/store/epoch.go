package store

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"time"

	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// epochsPerSecond is the number of distinct epochs per second. It keeps epochs below 2^53, so that any JSON
// parser represents them exactly.
const epochsPerSecond = 100

// EpochAt returns the lowest epoch that can start at t. An epoch is the UTC date and time in decimal,
// followed by two random digits.
func EpochAt(t time.Time) uint64 {
	seconds, err := strconv.ParseUint(t.UTC().Format("20060102150405"), 10, 64)
	if err != nil {
		return 0 // the clock is before the year 0
	}
	return seconds * epochsPerSecond
}

// EpochAfter returns the epoch for a new history that supersedes the known epoch.
//
// A plain counter would repeat after the loss of a disk, so the epoch is based on the current time, which
// exceeds the epoch on any disk or backup. known compensates for a slow clock, and the random part
// distinguishes control nodes that start a history in the same second.
func EpochAfter(known uint64, now time.Time) uint64 {
	return max(EpochAt(now), known+1) + rand.Uint64N(epochsPerSecond)
}

// EpochBeganLater reports whether epoch a began in a later second than b.
func EpochBeganLater(a, b uint64) bool { return a/epochsPerSecond > b/epochsPerSecond }

// RaiseEpoch starts a new epoch, calling sign to re-sign the active release. Nodes accept a higher epoch
// regardless of the revision they serve. Use [EpochAfter] to choose the epoch.
func (s *Store) RaiseEpoch(ctx context.Context, epoch uint64, sign func(epoch uint64, active *Snapshot) *fleetv1.Release) error {
	c := &storev1.RaiseEpoch{Epoch: epoch}
	if active := s.Active(); active != nil {
		c.Release = sign(epoch, active)
	}
	if err := s.Replica.write(ctx, &storev1.Command{Action: &storev1.Command_RaiseEpoch{RaiseEpoch: c}}); err != nil {
		return fmt.Errorf("raise epoch: %w", err)
	}
	return nil
}
