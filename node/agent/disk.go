package agent

import (
	"errors"
	"fmt"
	"time"

	"github.com/pyserve/pyserve/config/bundle"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// diskState tracks the bundles on disk.
type diskState struct {
	directory *bundle.Directory
	// stage is directory.Stage, except in tests.
	stage   func(*fleetv1.Release, *bundle.Bundle, uint64) (*bundle.Staged, error)
	trial   *trial
	stored  *fleetv1.Release // the release that a restart would serve, or nil
	bundle  *bundle.Bundle   // the content of stored
	current bool             // stored is the current bundle, not the previous one
	epoch   uint64           // the highest epoch seen; lower ones are rejected
	skipped error            // error for an unusable bundle on disk, or nil
	unsaved *unsaved         // nil if the active release is on disk
}

// unsaved is an active release that could not be saved.
type unsaved struct {
	release *fleetv1.Release
	bundle  *bundle.Bundle
	reason  error
	next    time.Time // time of the next attempt
}

// saveRetryDelay is the delay between attempts to save the active release.
const saveRetryDelay = 30 * time.Second

// load returns the bundle to boot from: the current one, or the previous one if the current one is corrupt or
// has crashed the process too often. A crashing bundle is still returned if there is no alternative.
func (a *Agent) load() (*fleetv1.Release, *bundle.Bundle, error) {
	m := &a.disk
	foreign := false
	verify := func(release *fleetv1.Release, b *bundle.Bundle) (err error) {
		if foreign, err = a.verifyStored(release, b); err != nil {
			return err
		}
		return b.CheckSupported() // it may have been stored by a newer version
	}
	failed := m.trial.failed()
	release, b, skipped, err := m.directory.Load(func(release *fleetv1.Release, b *bundle.Bundle) error {
		if failed != nil && sameRelease(release, failed) {
			return crashError{release.GetRevision()}
		}
		return verify(release, b)
	})
	var crashed crashError
	if errors.As(err, &crashed) {
		release, b, skipped, err = m.directory.Load(verify)
	}
	if errors.Is(err, bundle.ErrEmpty) {
		return nil, nil, err
	}
	if err != nil {
		m.stored, m.bundle, m.current, m.skipped = nil, nil, false, err
		return nil, nil, err
	}
	a.foreign = foreign
	m.stored, m.bundle, m.current, m.skipped = release, b, skipped == nil, nil
	if !errors.As(skipped, &crashed) {
		m.skipped = skipped
	}
	return release, b, nil
}

// Boot activates the last known good bundle from disk. If there is none or it is unusable, Boot logs the
// reason and the node waits for a control node.
func (a *Agent) Boot() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.loadIssued()
	a.restoreAnswers()
	a.loadEndpoints()
	a.boot()
}

// boot is like Boot, but the caller holds mu.
func (a *Agent) boot() {
	release, b, err := a.load()
	again := a.bootPending
	a.bootPending = false
	switch {
	case errors.Is(err, bundle.ErrEmpty):
		return
	case err != nil:
		a.options.Logger.Error("no usable bundle on disk; waiting for a control node", "reason", err)
		return
	}
	if a.disk.skipped != nil && !again {
		a.options.Logger.Error("skipped a bundle on disk", "reason", a.disk.skipped)
	}
	a.disk.epoch = max(a.disk.epoch, release.GetEpoch())
	if a.foreign {
		a.disk.epoch = 0
	}
	prepared, refusals := a.compile(release, b, a.options.Node.PrepareStored)
	if refusals != nil {
		a.bootPending = true
		a.reportRefusals(release, "cannot serve the last known good bundle", refusals)
		return
	}
	a.disk.trial.resume(release)
	a.options.Node.Apply(prepared)
	a.setServed(release, b)
	a.refusals = nil
	a.options.Logger.Info("serving the last known good bundle", "revision", release.GetRevision(), "digest", b.Digest().Short())
	for _, address := range a.options.Node.MissingAddresses() {
		a.options.Logger.Warn("no interface has a listener's address; it accepts connections once one does",
			"address", address)
	}
	if failed := a.disk.trial.failed(); failed != nil && !sameRelease(failed, release) {
		a.reportRefusals(failed, "fell back to the previous revision", refusal("", crashError{failed.GetRevision()}))
	}
}

// passedTrial reports whether the active release is the current release on disk and has completed its trial
// period.
func (a *Agent) passedTrial() bool {
	m := &a.disk
	return m.current && m.unsaved == nil && sameRelease(m.stored, a.options.Node.Applied()) && !m.trial.covers(m.stored)
}

// save commits the active bundle to disk. previousPassed is set if the previous bundle passed its trial.
func (a *Agent) save(staged *bundle.Staged, release *fleetv1.Release, b *bundle.Bundle, previousPassed bool) {
	m := &a.disk
	fallback := bundle.KeepPrevious
	switch {
	case m.bundle == nil || len(bundle.Openings(b, m.bundle)) > 0:
		fallback = bundle.KeepNone // a restart must not let in what b keeps out
	case previousPassed:
		fallback = bundle.KeepCurrent
	}

	if err := staged.Commit(fallback); err != nil {
		a.reportUnsaved(release, b, err)
		return
	}
	m.stored, m.bundle = release, b
	m.current, m.skipped, m.unsaved = true, nil, nil
}

func (a *Agent) reportUnsaved(release *fleetv1.Release, b *bundle.Bundle, err error) {
	a.disk.unsaved = &unsaved{release, b, err, a.options.Now().Add(saveRetryDelay)}
	a.options.Logger.Error("cannot save the served revision; retrying",
		"revision", release.GetRevision(), "on_disk", a.disk.stored.GetRevision(), "error", err)
}

// retrySave retries a failed save of the active release.
func (a *Agent) retrySave() {
	u := a.disk.unsaved
	if u == nil || a.options.Now().Before(u.next) {
		return
	}
	staged, err := a.disk.stage(u.release, u.bundle, 0)
	if err != nil {
		a.reportUnsaved(u.release, u.bundle, err)
		return
	}
	// The first attempt may have failed partway, so the current bundle on disk is not a safe fallback.
	if a.save(staged, u.release, u.bundle, false); a.disk.unsaved == nil {
		a.options.Logger.Info("saved the served revision", "revision", u.release.GetRevision())
	}
}

// describeStored describes the bundle that a restart would serve instead of the active release.
func (m *diskState) describeStored(served *fleetv1.Release) string {
	switch {
	case m.stored == nil:
		return "nothing"
	case sameContent(m.stored, served):
		return "an earlier copy of the same config"
	}
	return fmt.Sprintf("revision %d", m.stored.GetRevision())
}

// notes returns the problems to show in the node's status.
func (a *Agent) notes() []string {
	var notes []string
	m := &a.disk
	switch {
	case m.skipped != nil && m.stored == nil:
		notes = append(notes, fmt.Sprintf("no usable bundle on disk: %v", m.skipped))
	case m.skipped != nil:
		notes = append(notes, fmt.Sprintf("newest bundle on disk is unusable; "+
			"serving the previous bundle until a control node sends a new one: %v", m.skipped))
	}
	if u := m.unsaved; u != nil {
		notes = append(notes, fmt.Sprintf("revision %d is not saved on disk; "+
			"a restart without a control node would serve %s: %v",
			u.release.GetRevision(), m.describeStored(u.release), u.reason))
	}
	notes = append(notes, a.issuedNotes()...)
	notes = append(notes, a.endpoints.file.notes()...)
	notes = append(notes, a.foreignNotes()...)
	if a.foreign {
		notes = append(notes, "serving the last configuration of its previous cluster")
	}
	if limit := a.options.Node.AtConnectionLimit(); limit > 0 {
		notes = append(notes, fmt.Sprintf("reached the limit of %d client connections; closing idle connections;  "+
			"raise the open file limit (ulimit -n)", limit))
	}
	if failure := a.options.Node.HTTP3Failure(); failure != "" {
		notes = append(notes, failure)
	}
	for _, address := range a.options.Node.MissingAddresses() {
		notes = append(notes, "waiting for an interface to have the listen address "+address)
	}
	if a.sourcePeer != "" {
		notes = append(notes, fmt.Sprintf("revision %d was fetched from peer %s because no control node was reachable",
			a.options.Node.Applied().GetRevision(), a.sourcePeer))
	}
	if failed := m.trial.failed(); failed != nil && sameRelease(failed, a.options.Node.Applied()) {
		notes = append(notes, fmt.Sprintf("process crashed %d times within %s of serving revision %d; "+
			"cannot fall back: no older revision on disk", maxCrashes, trialTime, failed.GetRevision()))
	}
	for i := range notes {
		notes[i] = sanitize(notes[i])
	}
	return notes
}
