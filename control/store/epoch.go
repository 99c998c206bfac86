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

// epochsPerSecond is how many epochs can begin in one second. It keeps epochs below 2^53, which every JSON reader holds exactly.
const epochsPerSecond = 100

// EpochAt returns the lowest epoch that can begin at t: its UTC date and time as digits, followed by two random ones.
func EpochAt(t time.Time) uint64 {
	seconds, err := strconv.ParseUint(t.UTC().Format("20060102150405"), 10, 64)
	if err != nil {
		return 0 // the clock is before the year 0
	}
	return seconds * epochsPerSecond
}

// EpochAfter returns the epoch of a history that begins now and replaces one of the known epoch.
//
// A counter would repeat after a loss: a disk that is gone cannot say how far it had counted. The time is newer than what
// any disk or backup holds; the known epoch corrects a clock that is behind; the random part separates two controls that
// begin a history in the same second.
func EpochAfter(known uint64, now time.Time) uint64 {
	return max(EpochAt(now), known+1) + rand.Uint64N(epochsPerSecond)
}

// BeganLater reports whether epoch a began in a later second than b.
func BeganLater(a, b uint64) bool { return a/epochsPerSecond > b/epochsPerSecond }

// RaiseEpoch starts a new epoch with the active revision, for which sign signs the release again. Nodes follow a higher
// epoch whatever revision they serve. [EpochAfter] returns an unused epoch.
func (s *Store) RaiseEpoch(ctx context.Context, epoch uint64, sign func(epoch uint64, active *Snapshot) *fleetv1.Release) error {
	c := &storev1.RaiseEpoch{Epoch: epoch}
	if active := s.Active(); active != nil {
		c.Release = sign(epoch, active)
	}
	if err := s.Replica.write(ctx, &storev1.Command{Action: &storev1.Command_RaiseEpoch{RaiseEpoch: c}}); err != nil {
		return fmt.Errorf("raise the epoch: %w", err)
	}
	return nil
}
