package agent

import (
	"bytes"
	"errors"

	"github.com/pyserve/pyserve/config/bundle"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// A node rejects a new config that it cannot save, but never a rollback, since that would keep a broken
// config in service. Control nodes before 0.3.0 do not mark rollbacks, so the node also infers them from the
// release.

// endsRollout reports whether offered is an earlier revision in a later epoch, as after a rolled-back wave
// rollout or a restore.
func endsRollout(offered, served *fleetv1.Release) bool {
	return offered.GetEpoch() > served.GetEpoch() && offered.GetRevision() < served.GetRevision()
}

func sameContent(a, b *fleetv1.Release) bool { return bytes.Equal(a.GetDigest(), b.GetDigest()) }

// hasContent reports whether the node serves the bundle of release, or has it on disk.
func (a *Agent) hasContent(release *fleetv1.Release) bool {
	if sameContent(release, a.applied()) {
		return true
	}
	stored, _, _ := a.findStored(func(r *fleetv1.Release) bool { return sameContent(r, release) })
	return stored != nil
}

// findStored returns the newest usable release on disk that satisfies match, or nil. previous reports whether
// it is the previous bundle rather than the current one.
func (a *Agent) findStored(
	match func(*fleetv1.Release) bool,
) (_ *fleetv1.Release, _ *bundle.Bundle, previous bool) {
	stored, content, skipped, err := a.disk.directory.Load(func(release *fleetv1.Release,
		b *bundle.Bundle) error {
		if !match(release) {
			return errors.New("stored release is not the requested release")
		}
		if err := bundle.Verify(a.identity.Load().diskKeys(), release, b); err != nil {
			return err
		}
		return b.CheckSupported()
	})
	if err != nil {
		return nil, nil, false
	}
	return stored, content, skipped != nil
}

// saveRollback updates the bundle directory when the activated candidate c could not be staged on disk. It
// ensures, without writing a file, that a restart serves the same content, or at least does not serve the
// replaced release. It never removes the only bundle on disk.
func (a *Agent) saveRollback(c *candidate, replaced *fleetv1.Release) {
	m := &a.disk
	stored, content, previous := a.findStored(func(r *fleetv1.Release) bool {
		return sameContent(r, c.release)
	})
	if stored == nil && c.rollback {
		stored, content, previous = a.findStored(func(r *fleetv1.Release) bool {
			return !sameContent(r, replaced)
		})
	}
	if previous {
		if err := m.directory.Revert(); err != nil {
			a.reportUnsaved(c.release, c.bundle, errors.Join(c.stageErr, err))
			return
		}
		m.stored, m.bundle, m.current, m.skipped = stored, content, true, nil
		m.trial.withdraw(replaced)
		// The discarded files may have freed enough space.
		if staged, err := m.stage(c.release, c.bundle, 0); err == nil {
			a.save(staged, c.release, c.bundle, false)
			return
		}
	}
	a.reportUnsaved(c.release, c.bundle, c.stageErr)
}
