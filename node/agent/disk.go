package agent

import (
	"errors"
	"fmt"
	"time"

	"github.com/pyserve/pyserve/config/bundle"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// diskState is what the agent knows of the bundles on its disk.
type diskState struct {
	directory *bundle.Directory
	// stage is directory.Stage, except in tests.
	stage   func(*fleetv1.Release, *bundle.Bundle, uint64) (*bundle.Staged, error)
	trial   *trial
	stored  *fleetv1.Release // what the next start would serve; nil: nothing usable
	current bool             // stored is the current bundle, not the previous one
	epoch   uint64           // the highest epoch seen; lower ones are rejected
	skipped error            // why the current bundle, or both, cannot be used; nil: it can
	unsaved *unsaved         // nil: the served release is on disk
}

// unsaved is a served release that could not be saved.
type unsaved struct {
	release *fleetv1.Release
	bundle  *bundle.Bundle
	reason  error
	next    time.Time // when to try again
}

// savePause is the time between two attempts to save the served release.
const savePause = 30 * time.Second

// load returns the bundle to boot from. That is the current one, or the previous one if the current one is damaged or has crashed the
// process too often. If there is no other, it returns the one that crashed.
func (a *Agent) load() (*fleetv1.Release, *bundle.Bundle, error) {
	m := &a.disk
	foreign := false
	verify := func(release *fleetv1.Release, b *bundle.Bundle) (err error) {
		if foreign, err = a.verifyStored(release, b); err != nil {
			return err
		}
		return b.CheckSupported() // a newer version of the program may have stored it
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
		m.stored, m.current, m.skipped = nil, false, err
		return nil, nil, err
	}
	a.foreign = foreign
	m.stored, m.current, m.skipped = release, skipped == nil, nil
	if !errors.As(skipped, &crashed) {
		m.skipped = skipped
	}
	return release, b, nil
}

// Boot lets the node serve the last known good bundle from disk. If there is none, or if it cannot be read or served, Boot logs the reason
// and the node waits for control.
func (a *Agent) Boot() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.loadIssued()
	a.boot()
}

// boot is Boot for a caller that holds mu.
func (a *Agent) boot() {
	release, b, err := a.load()
	again := a.bootPending
	a.bootPending = false
	switch {
	case errors.Is(err, bundle.ErrEmpty):
		return
	case err != nil:
		a.options.Logger.Error("no usable bundle on disk; waiting for control", "reason", err)
		return
	}
	if a.disk.skipped != nil && !again {
		a.options.Logger.Error("skipped a bundle on disk", "reason", a.disk.skipped)
	}
	a.disk.epoch = max(a.disk.epoch, release.GetEpoch())
	if a.foreign {
		a.disk.epoch = 0
	}
	prepared, refusals := a.compile(release, b)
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
	if failed := a.disk.trial.failed(); failed != nil && !sameRelease(failed, release) {
		a.reportRefusals(failed, "fell back to the previous revision", refusal("", crashError{failed.GetRevision()}))
	}
}

// passedTrial reports whether the served release is current on disk and has passed its trial.
func (a *Agent) passedTrial() bool {
	m := &a.disk
	return m.current && m.unsaved == nil && sameRelease(m.stored, a.options.Node.Applied()) && !m.trial.covers(m.stored)
}

// save makes a served bundle the current one on disk. previousPassed means that the previous bundle has passed its trial.
func (a *Agent) save(staged *bundle.Staged, release *fleetv1.Release, b *bundle.Bundle, previousPassed bool) {
	m := &a.disk
	if err := staged.Commit(previousPassed); err != nil {
		a.reportUnsaved(release, b, err)
		return
	}
	m.stored, m.current, m.skipped, m.unsaved = release, true, nil, nil
}

func (a *Agent) reportUnsaved(release *fleetv1.Release, b *bundle.Bundle, err error) {
	a.disk.unsaved = &unsaved{release, b, err, a.options.Now().Add(savePause)}
	a.options.Logger.Error("cannot save the served revision; retrying",
		"revision", release.GetRevision(), "on_disk", a.disk.stored.GetRevision(), "error", err)
}

// retrySave tries again to save the served release.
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
	// The first attempt may have failed half way, so the current bundle on disk may not be good.
	if a.save(staged, u.release, u.bundle, false); a.disk.unsaved == nil {
		a.options.Logger.Info("saved the served revision", "revision", u.release.GetRevision())
	}
}

// describeStored names what the next start would serve instead of the served release.
func (m *diskState) describeStored(served *fleetv1.Release) string {
	switch {
	case m.stored == nil:
		return "nothing"
	case sameContent(m.stored, served):
		return "an earlier copy of the same config"
	}
	return fmt.Sprintf("revision %d", m.stored.GetRevision())
}

// notes returns the problems that status shows beside the node's state.
func (a *Agent) notes() []string {
	var notes []string
	m := &a.disk
	switch {
	case m.skipped != nil && m.stored == nil:
		notes = append(notes, fmt.Sprintf("no usable bundle on its disk: %v", m.skipped))
	case m.skipped != nil:
		notes = append(notes, fmt.Sprintf("the newest bundle on its disk is not usable, so it serves the previous one until control sends another: %v", m.skipped))
	}
	if u := m.unsaved; u != nil {
		notes = append(notes, fmt.Sprintf("revision %d is not saved on its disk, and a restart without control would serve %s: %v",
			u.release.GetRevision(), m.describeStored(u.release), u.reason))
	}
	notes = append(notes, a.issuedNotes()...)
	if a.foreign {
		notes = append(notes, "serves the last configuration of the cluster that it belonged to before")
	}
	if limit := a.options.Node.AtConnectionLimit(); limit > 0 {
		notes = append(notes, fmt.Sprintf("at its limit of %d client connections: it closes idle ones for new ones; raise the limit of open files (ulimit -n) for more", limit))
	}
	if failure := a.options.Node.HTTP3Failure(); failure != "" {
		notes = append(notes, failure)
	}
	if a.sourcePeer != "" {
		notes = append(notes, fmt.Sprintf("revision %d came from peer %s, because no control was reachable", a.options.Node.Applied().GetRevision(), a.sourcePeer))
	}
	if failed := m.trial.failed(); failed != nil && sameRelease(failed, a.options.Node.Applied()) {
		notes = append(notes, fmt.Sprintf("its process crashed %d times within %s of serving revision %d; it still serves it, because there is no older one on its disk",
			maxCrashes, trialTime, failed.GetRevision()))
	}
	for i := range notes {
		notes[i] = sanitize(notes[i])
	}
	return notes
}
