package store

import (
	"bytes"
	"testing"

	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// putRolledBack stores a rolled-back rollout as 0.2.0 does, without archiving it.
func putRolledBack(t *testing.T, s *Store, revision uint64) {
	t.Helper()
	previous, err := s.Rollout()
	if err != nil {
		t.Fatal(err)
	}
	r := &storev1.Rollout{
		Revision: &storev1.Revision{Release: &fleetv1.Release{Epoch: revision, Revision: revision}},
		State:    storev1.RolloutState_ROLLOUT_STATE_ROLLED_BACK,
	}
	if err := s.PutRollout(t.Context(), r, previous); err != nil {
		t.Fatal(err)
	}
}

func TestRolledBackRolloutsAreListedOnceAndBackedUp(t *testing.T) {
	s := openIn(t, t.TempDir())
	putRolledBack(t, s, 2)
	for archived := range 3 {
		all, err := s.RolledBack()
		if err != nil {
			t.Fatal(err)
		}
		if len(all) != 1 {
			t.Errorf("after %d calls of ArchiveRollout: got %v, want one rollout", archived, all)
		}
		if err := s.ArchiveRollout(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	var backup bytes.Buffer
	if _, err := s.Backup("cluster", &backup); err != nil {
		t.Fatal(err)
	}
	restored, err := s.ReadBackup("cluster", bytes.NewReader(backup.Bytes()), int64(backup.Len()), nil)
	if err != nil {
		t.Fatal(err)
	}
	if got := (EntrySet{All: restored.state.kept}).WithPrefix(rolledBackPrefix); len(got) != 1 {
		t.Errorf("the backup has %d rolled-back rollouts, want 1", len(got))
	}
}
