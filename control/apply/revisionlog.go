package apply

import (
	"fmt"
	"sync"

	"github.com/pyserve/pyserve/control/journal"
	"github.com/pyserve/pyserve/control/store"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// revisionLog writes revision events to the journal, once per revision.
type revisionLog struct {
	journal *journal.Journal
	// onlyResigns reports whether a new epoch merely re-signs the revision after a release key rotation.
	onlyResigns func() bool
	// inWaves reports whether an epoch change was caused by a wave rollout, which logs its own events. before is
	// the previous epoch.
	inWaves func(before, epoch uint64) bool

	mu       sync.Mutex // guards the fields below
	epoch    uint64     // epoch of the newest logged revision
	newest   uint64     // number of the newest logged revision
	rollback uint64     // revision to log as a rollback if it becomes active
}

// start logs this control node's start and active revision. Call it before the other methods.
func (l *revisionLog) start(controlName string, active *store.Snapshot) {
	text := "no config applied yet"
	if active != nil {
		l.epoch, l.newest = active.Release.GetEpoch(), active.Number
		text = fmt.Sprintf("revision %d is active", active.Number)
	}
	l.journal.Add(journal.ControlStarted, controlName, text)
}

// activated logs that a revision became active. Both the apply and the store watcher call it, so it ignores
// duplicates. A new epoch may start with any revision number.
func (l *revisionLog) activated(active *store.Snapshot) {
	l.mu.Lock()
	defer l.mu.Unlock()
	epoch, before := active.Release.GetEpoch(), l.epoch
	again := active.Number == l.newest
	if epoch < before || epoch == before && active.Number <= l.newest {
		return
	}
	l.epoch, l.newest = epoch, active.Number
	if before > 0 && epoch > before && again && l.onlyResigns() {
		l.journal.Add(journal.KeyRotated, journal.Revision(active.Number),
			fmt.Sprintf("re-signed with the new release key in epoch %d", epoch))
		return
	}
	inWaves := before > 0 && epoch > before && l.inWaves(before, epoch)
	if inWaves && again {
		return
	}
	if before > 0 && epoch > before && !inWaves {
		l.journal.Add(journal.RevisionRestored, journal.Revision(active.Number),
			fmt.Sprintf("starts epoch %d: a backup was restored, --force-single was used, "+
				"or nodes served revisions that the control node had lost", epoch))
		return
	}
	kind := journal.RevisionApplied
	if l.rollback == active.Number {
		kind = journal.RevisionRolledBack
	}
	text := "by " + active.Author
	if active.Message != "" {
		text += ": " + active.Message
	}
	l.journal.AddFor(active.Team, kind, journal.Revision(active.Number), text)
}

// expectRollback marks a revision as a rollback, since the store does not record that.
func (l *revisionLog) expectRollback(revision uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.rollback = revision
}

// finished logs a rollout that was rejected or did not reach every node in time.
func (l *revisionLog) finished(revision uint64, next nextRevision, r *operatorv1.ApplyResult) {
	kinds := map[operatorv1.ApplyOutcome]journal.Kind{
		operatorv1.ApplyOutcome_APPLY_OUTCOME_REFUSED:    journal.RevisionRefused,
		operatorv1.ApplyOutcome_APPLY_OUTCOME_INCOMPLETE: journal.RevisionIncomplete,
	}
	if kind, ok := kinds[r.GetOutcome()]; ok {
		l.journal.AddFor(next.team, kind, journal.Revision(revision), fmt.Sprintf("by %s: %s", next.author, r.GetReason()))
	}
}
