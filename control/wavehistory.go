package control

import (
	"encoding/hex"

	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// RolledBack returns the revisions from oldest on whose rollouts were rolled back or aborted, newest first.
func (w *Waves) RolledBack(oldest uint64) ([]*operatorv1.RolledBackRevision, error) {
	rollouts, err := w.store.RolledBack()
	var rows []*operatorv1.RolledBackRevision
	for _, r := range rollouts {
		revision, release := r.GetRevision(), r.GetRevision().GetRelease()
		if release.GetRevision() < oldest {
			break
		}
		summary := &operatorv1.RevisionSummary{
			Revision: release.GetRevision(), Digest: hex.EncodeToString(release.GetDigest()), Parent: revision.GetParent(),
			Author: revision.GetAuthor(), Message: revision.GetMessage(), Created: revision.GetCreated(),
		}
		rows = append(rows, &operatorv1.RolledBackRevision{Revision: summary, State: rolloutStates[r.GetState()], Reason: r.GetReason()})
	}
	return rows, err
}

// wasRolledBack reports whether the history is known to have a rolled-back revision with this number.
func (w *Waves) wasRolledBack(number uint64) bool {
	rows, err := w.RolledBack(number)
	return err == nil && len(rows) > 0 && rows[len(rows)-1].GetRevision().GetRevision() == number
}
