package agent

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/pyserve/pyserve/config/bundle"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

const (
	// trialTime is the time a release must be served before it is considered good.
	trialTime = 30 * time.Second
	// maxCrashes is the number of crashes within trialTime after which a release is rejected.
	maxCrashes = 2
)

// trial tracks the release that is in its trial period and records it in a marker on disk. A trial starts when a
// release is activated or loaded from disk, and lasts trialTime. An unexpected exit during the trial counts as a
// crash caused by the release.
type trial struct {
	directory *bundle.Directory
	now       func() time.Time
	logger    *slog.Logger

	mu    sync.Mutex    // guards the fields below and the mark on disk
	mark  *bundle.Trial // copy of the mark on disk, or nil
	since time.Time     // when this process activated the release, or zero
}

// openTrial reads the trial marker from disk. A corrupt marker is ignored, since it must not keep the node from
// serving.
func openTrial(directory *bundle.Directory, now func() time.Time, logger *slog.Logger) *trial {
	t := &trial{directory: directory, now: now, logger: logger}
	mark, err := directory.Trial()
	if err != nil {
		logger.Error("ignoring corrupt trial mark; crash count reset", "reason", err)
		return t
	}
	t.mark = mark
	return t
}

// failed returns the release that crashed the process too often, or nil.
func (t *trial) failed() *fleetv1.Release {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.mark == nil {
		return nil
	}
	crashes := t.mark.Tries
	if !t.since.IsZero() {
		crashes-- // the current process has not crashed
	}
	if crashes < maxCrashes {
		return nil
	}
	return t.mark.Release
}

// covers reports whether release is on trial.
func (t *trial) covers(release *fleetv1.Release) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.isMarked(release)
}

// isMarked reports whether the trial marker refers to release. The caller holds mu.
func (t *trial) isMarked(release *fleetv1.Release) bool {
	return t.mark != nil && sameRelease(t.mark.Release, release)
}

// tries returns the release's activation count, including the next activation.
func (t *trial) tries(release *fleetv1.Release) uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.isMarked(release) {
		return t.mark.Tries + 1
	}
	return 1
}

// begin starts a release's trial. Call it before the first activation.
func (t *trial) begin(release *fleetv1.Release, staged *bundle.Staged, tries uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := staged.BeginTrial(); err != nil {
		t.logSaveError(release, err)
		return
	}
	t.mark, t.since = &bundle.Trial{Release: release, Tries: tries}, t.now()
}

// resume restarts an unfinished trial of a release loaded from disk. Call it before activation.
func (t *trial) resume(release *fleetv1.Release) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.isMarked(release) {
		return
	}
	t.since = t.now()
	t.save(t.mark.Tries + 1)
}

// save updates the trial marker. The count in memory changes even if the disk is full, since failed subtracts
// the current process from it. The caller holds mu.
func (t *trial) save(tries uint64) {
	mark := &bundle.Trial{Release: t.mark.Release, Tries: tries}
	if err := t.directory.SaveTrial(*mark); err != nil {
		t.logSaveError(mark.Release, err)
	}
	t.mark = mark
}

func (t *trial) logSaveError(release *fleetv1.Release, err error) {
	t.logger.Error("cannot write the trial mark; crashes of this revision will not be counted",
		"revision", release.GetRevision(), "error", err)
}

// watch ends each trial after trialTime. It runs until ctx is done.
func (t *trial) watch(ctx context.Context) {
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
			t.endWhenDue()
		case <-ctx.Done():
			t.pause()
			return
		}
	}
}

// endWhenDue ends the trial if the release was served for trialTime.
func (t *trial) endWhenDue() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.since.IsZero() || t.now().Sub(t.since) < trialTime {
		return
	}
	if err := t.directory.ClearTrial(); err != nil {
		t.since = t.now() // retry after another trialTime
		t.logger.Error("cannot remove the trial mark of a stable revision",
			"revision", t.mark.Release.GetRevision(), "error", err)
		return
	}
	t.logger.Debug("revision passed its trial", "revision", t.mark.Release.GetRevision())
	t.mark, t.since = nil, time.Time{}
}

// pause handles a requested shutdown. The release stays on trial but its crash count is reset, so the node
// tries it again after an operator's restart.
func (t *trial) pause() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.since = time.Time{}
	if t.mark != nil && t.mark.Tries > 0 {
		t.save(0)
	}
}

// withdraw removes the trial marker of a release that was not activated.
func (t *trial) withdraw(release *fleetv1.Release) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.isMarked(release) {
		return
	}
	t.mark, t.since = nil, time.Time{}
	if err := t.directory.ClearTrial(); err != nil {
		t.logSaveError(release, err)
	}
}

func sameRelease(a, b *fleetv1.Release) bool {
	return a.GetEpoch() == b.GetEpoch() && a.GetRevision() == b.GetRevision() && bytes.Equal(a.GetDigest(), b.GetDigest())
}

// crashError is the error for a release that is rejected because it crashed the process too often.
type crashError struct{ revision uint64 }

func (e crashError) Error() string {
	return fmt.Sprintf("node crashed %d times within %s of serving revision %d; "+
		"the revision is rejected until another is applied or the node is stopped and started",
		maxCrashes, trialTime, e.revision)
}
