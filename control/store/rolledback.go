package store

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// rolledBackPrefix is the key prefix for rollouts whose revision never became active. Unlike entries under
// rolloutPrefix, these entries are included in backups.
const rolledBackPrefix = "rolledback/"

// maxRolledBack is the number of rolled-back rollouts retained.
const maxRolledBack = 200

// IsRolledBack reports whether a rollout has ended without activating its revision.
func IsRolledBack(r *storev1.Rollout) bool {
	return r.GetState() == storev1.RolloutState_ROLLOUT_STATE_ROLLED_BACK || r.GetState() == storev1.RolloutState_ROLLOUT_STATE_ABORTED
}

// rolledBackKey returns the entry key for a rolled-back rollout. Keys sort chronologically because they contain
// the rollout's unique epoch.
func rolledBackKey(r *storev1.Rollout) string {
	return fmt.Sprintf("%s%020d", rolledBackPrefix, r.GetRevision().GetRelease().GetEpoch())
}

// unarchivedRollout returns the latest rollout if it was rolled back and is not archived yet, or nil.
func (s *Store) unarchivedRollout() (*storev1.Rollout, error) {
	r, err := s.Rollout()
	if err != nil || !IsRolledBack(r) || s.Entry(rolledBackKey(r)) != nil {
		return nil, err
	}
	return &storev1.Rollout{Revision: r.GetRevision(), State: r.GetState(), Reason: r.GetReason()}, nil
}

// ArchiveRollout saves the latest rollout for [Store.RolledBack] if it was rolled back. Call it before
// starting the next rollout.
func (s *Store) ArchiveRollout(ctx context.Context) error {
	r, err := s.unarchivedRollout()
	if r == nil {
		return err
	}
	value, err := proto.Marshal(r)
	if err != nil {
		return fmt.Errorf("encode rollout: %w", err)
	}
	if err := s.PutEntry(ctx, rolledBackKey(r), value, nil); err != nil {
		return err
	}
	all := s.Entries(rolledBackPrefix)
	for _, e := range all[:max(len(all)-maxRolledBack, 0)] {
		if err := s.PutEntry(ctx, e.Key, nil, e.Value); err != nil {
			return err
		}
	}
	return nil
}

// RolledBack returns the revision, state and reason of the rollouts that were rolled back or aborted, highest
// revision first.
func (s *Store) RolledBack() ([]*storev1.Rollout, error) {
	var all []*storev1.Rollout
	latest, err := s.unarchivedRollout()
	if err != nil {
		return nil, err
	}
	if latest != nil {
		all = append(all, latest)
	}
	for _, e := range slices.Backward(s.Entries(rolledBackPrefix)) {
		if latest != nil && e.Key == rolledBackKey(latest) { // archived in the meantime
			continue
		}
		r := &storev1.Rollout{}
		if err := proto.Unmarshal(e.Value, r); err != nil {
			return nil, fmt.Errorf("read entry %q: %w", e.Key, err)
		}
		all = append(all, r)
	}
	slices.SortStableFunc(all, func(a, b *storev1.Rollout) int {
		return cmp.Compare(b.GetRevision().GetRelease().GetRevision(), a.GetRevision().GetRelease().GetRevision())
	})
	return all, nil
}
