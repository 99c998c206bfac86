package store

import (
	"slices"

	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// gapsVersion is the first command version that allows gaps in revision numbers. An older control node would
// reject a commit that skips a number, and diverge.
const gapsVersion = 9

// SkipRolledBack returns the lowest revision number that is at least next and greater than all rolled-back
// revisions. It returns next as long as any control node requires consecutive revision numbers.
func (s *Store) SkipRolledBack(next uint64) (uint64, error) {
	if s.Replica.ClusterVersion() < gapsVersion {
		return next, nil
	}
	all, err := s.RolledBack()
	if len(all) == 0 {
		return next, err
	}
	return max(next, all[0].GetRevision().GetRelease().GetRevision()+1), nil
}

func (r Revision) follows(previous Revision) bool { return r.Parent == previous.Number }

func (r Revision) hasGap() bool { return r.Number > r.Parent+1 }

// skipsNumbers reports whether c commits a revision whose number exceeds its parent's by more than 1.
func skipsNumbers(c *storev1.Command) bool {
	m := c.GetCommitRevision().GetRevision()
	if m == nil {
		m = c.GetCommitUpload().GetRevision()
	}
	return Revision{Number: m.GetRelease().GetRevision(), Parent: m.GetParent()}.hasGap()
}

func (c *capture) hasGaps() bool {
	return c.active != nil && c.active.hasGap() || slices.ContainsFunc(c.past, (*version).hasGap) ||
		slices.ContainsFunc(c.summaries, Revision.hasGap)
}
