package waves

import (
	"encoding/hex"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/store"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// Tracker reads the latest wave rollout and offers its revision to the current wave's nodes. Every control node
// has a Tracker, but only the leader's [Runner] advances the rollout.
type Tracker struct {
	store  *store.Store
	fleet  *fleet.Fleet
	ca     *identity.CA
	logger *slog.Logger
	staged stagedTarget

	// unrecorded holds a rollback that has not been written to the store, or nil. It is modified only while
	// Runner.changing is held.
	unrecorded atomic.Pointer[unrecordedEnd]
	// rollbackEpoch is the epoch of the last rollback attempt. An attempt that appeared to fail may have been
	// stored, so rollbackEpoch does not always immediately follow the rollout's epoch.
	rollbackEpoch atomic.Uint64
}

// NewTracker returns a Tracker. ca verifies the signatures of staged revisions.
func NewTracker(s *store.Store, f *fleet.Fleet, ca *identity.CA, logger *slog.Logger) *Tracker {
	return &Tracker{store: s, fleet: f, ca: ca, logger: logger}
}

// stagedTarget caches the staged revision that the fleet offers as its candidate.
type stagedTarget struct {
	mu       sync.Mutex // guards the fields below
	id       []byte
	target   *fleet.Target
	document []byte
}

// Latest returns the latest wave rollout, or nil. Errors reading the stored rollout are logged and ignored.
func (t *Tracker) Latest() *storev1.Rollout {
	if u := t.unrecorded.Load(); u != nil {
		return u.rollout
	}
	r, err := t.store.Rollout()
	if err != nil {
		t.logger.Error("cannot read the wave rollout state", "error", err)
	}
	return r
}

// Running returns the running or paused rollout, or nil.
func (t *Tracker) Running() *storev1.Rollout {
	if r := t.Latest(); IsOpen(r) && !t.superseded(r) {
		return r
	}
	return nil
}

// superseded reports whether a later epoch has started or the rollout's revision is already active.
func (t *Tracker) superseded(r *storev1.Rollout) bool {
	epoch, _ := t.store.Next()
	release := r.GetRevision().GetRelease()
	return epoch > release.GetEpoch() || epoch == release.GetEpoch() && t.store.Active().Number == release.GetRevision()
}

// HasEpoch reports whether an epoch was started by the latest rollout, either to activate its revision or to
// roll the nodes back. before is the preceding epoch.
func (t *Tracker) HasEpoch(before, epoch uint64) bool {
	if epoch == t.rollbackEpoch.Load() {
		return true
	}
	r := t.Latest()
	if r == nil {
		return false
	}
	own := r.GetRevision().GetRelease().GetEpoch()
	return epoch == own || store.IsRolledBack(r) && before <= own && own < epoch
}

// FollowStore updates the fleet's candidate from the stored rollout. Every control node calls it after each
// store change.
func (t *Tracker) FollowStore() {
	r := t.Running()
	if r == nil {
		t.fleet.DropCandidate()
		return
	}
	target, _, err := t.Content(r)
	if err != nil {
		t.logger.Error("cannot read the wave rollout's revision", "revision", r.GetRevision().GetRelease().GetRevision(),
			"error", err)
		return
	}
	if r.GetWave() > 0 {
		t.fleet.SetCandidate(target, func(node string) bool { return GetsNewRevision(r, node) })
	}
}

// Content returns the target and config of the revision that rollout r has staged.
func (t *Tracker) Content(r *storev1.Rollout) (*fleet.Target, []byte, error) {
	s := &t.staged
	s.mu.Lock()
	defer s.mu.Unlock()
	release := r.GetRevision().GetRelease()
	if s.target != nil && string(s.id) == string(r.GetStaged()) && proto.Equal(s.target.Release, release) {
		return s.target, s.document, nil
	}
	b, document, err := t.store.Staged(r.GetStaged())
	if err != nil {
		return nil, nil, err
	}
	if err := bundle.Verify(t.ca.PublicReleaseKeys(), release, b); err != nil {
		return nil, nil, err
	}
	s.id, s.target, s.document = r.GetStaged(), &fleet.Target{Release: release, Bundle: b}, document
	return s.target, s.document, nil
}

// StagedBundle returns the running rollout's bundle, or nil.
func (t *Tracker) StagedBundle() *bundle.Bundle {
	if r := t.Running(); r != nil {
		if target, _, err := t.Content(r); err == nil { // FollowStore logs the error
			return target.Bundle
		}
	}
	return nil
}

// settled reports whether a rollout needs no further work.
func (t *Tracker) settled(r *storev1.Rollout) bool {
	if t.unrecorded.Load() != nil {
		return false
	}
	epoch, _ := t.store.Next()
	return !IsOpen(r) && (r.GetState() == storev1.RolloutState_ROLLOUT_STATE_DONE ||
		epoch > r.GetRevision().GetRelease().GetEpoch())
}

// Active returns the active revision with the release that nodes should serve, or nil.
func (t *Tracker) Active() *store.Snapshot {
	u, active := t.unrecorded.Load(), t.store.Active()
	if u == nil || !fleet.Newer(u.release, active.Release) {
		return active
	}
	signed := *active
	signed.Release = u.release
	return &signed
}

// BusyReason returns the reason another revision cannot be applied now, or "" if it can.
func (t *Tracker) BusyReason() string {
	r := t.Latest()
	if r == nil || t.settled(r) {
		return ""
	}
	number := r.GetRevision().GetRelease().GetRevision()
	if !IsOpen(r) || t.superseded(r) {
		return fmt.Sprintf("the rollout of revision %d is ending; try again in a moment", number)
	}
	return fmt.Sprintf("revision %d is being rolled out in waves: "+
		"wait (pyservectl rollout status), or end it with pyservectl rollout abort or promote", number)
}

// StartedBy reports whether the request with the given ID started the latest rollout.
func (t *Tracker) StartedBy(id store.RequestID) bool {
	return id != store.RequestID{} && string(t.Latest().GetRequestId()) == string(id[:])
}

// RolledBack returns the rolled-back and aborted revisions numbered oldest or higher, newest first.
func (t *Tracker) RolledBack(oldest uint64) ([]*operatorv1.RolledBackRevision, error) {
	rollouts, err := t.store.RolledBack()
	var rows []*operatorv1.RolledBackRevision
	for _, r := range rollouts {
		revision, release := r.GetRevision(), r.GetRevision().GetRelease()
		if release.GetRevision() < oldest {
			break
		}
		summary := &operatorv1.RevisionSummary{
			Revision: release.GetRevision(), Digest: hex.EncodeToString(release.GetDigest()), Parent: revision.GetParent(),
			Author: revision.GetAuthor(), Message: revision.GetMessage(), Created: revision.GetCreated(), Team: revision.GetTeam(),
		}
		rows = append(rows, &operatorv1.RolledBackRevision{
			Revision: summary, State: string(StateNames[r.GetState()]), Reason: r.GetReason(),
		})
	}
	return rows, err
}

// WasRolledBack reports whether the given revision was rolled back. It returns false if the history cannot be
// read.
func (t *Tracker) WasRolledBack(number uint64) bool {
	rows, err := t.RolledBack(number)
	return err == nil && len(rows) > 0 && rows[len(rows)-1].GetRevision().GetRevision() == number
}

// HasUnrecordedEnd reports whether the nodes were rolled back although the store still lists the rollout as running.
func (t *Tracker) HasUnrecordedEnd() bool { return t.unrecorded.Load() != nil }
