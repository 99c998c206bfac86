package agent

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// errReplaced terminates a session after Replace.
var errReplaced = errors.New("another process has taken over this node")

const (
	// freezePoll is the interval at which Freeze checks whether a rollout has finished.
	freezePoll = 20 * time.Millisecond
	// replaceTimeout is the time the stream stays open after Replace. The successor's stream supersedes it
	// within this time, so the node never appears disconnected.
	replaceTimeout = 10 * time.Second
)

// BootID identifies this process to the control node. A successor reuses the ID (Options.BootID), so that it
// counts as a reconnect rather than a copy of the node.
func (a *Agent) BootID() string { return a.bootID }

// Freeze blocks all changes to the node and its data directory, so that another process can start from them.
// It waits for a config change in progress. The caller must call Thaw or Replace promptly, since no status is
// reported meanwhile.
func (a *Agent) Freeze(ctx context.Context) error {
	tick := time.NewTicker(freezePoll)
	defer tick.Stop()
	for {
		a.mu.Lock()
		if !a.options.Node.Preparing() {
			break
		}
		a.mu.Unlock()
		select {
		case <-tick.C:
		case <-ctx.Done():
			return fmt.Errorf("configuration change in progress: %w", context.Cause(ctx))
		}
	}
	if u := a.disk.unsaved; u != nil && !sameContent(u.release, a.disk.stored) {
		a.mu.Unlock()
		return fmt.Errorf("revision %d is not saved on disk; the new process would load the previous revision: %w",
			u.release.GetRevision(), u.reason)
	}
	if a.saveIssued(true); a.issued.unsaved && newerVersionError(a.issued.saveFailed) == nil {
		defer a.mu.Unlock()
		return fmt.Errorf("issued certificates are not saved on disk; the new process would load a stale copy: %w",
			a.issued.saveFailed)
	}
	if a.saveEndpoints(true); a.endpoints.file.unsaved && newerVersionError(a.endpoints.file.err) == nil {
		defer a.mu.Unlock()
		return fmt.Errorf("endpoint lists are not saved on disk; the new process would load a stale copy: %w",
			a.endpoints.file.err)
	}
	a.disk.trial.pause() // starting the successor is not a crash
	return nil
}

// Thaw undoes Freeze.
func (a *Agent) Thaw() {
	a.disk.trial.restart()
	a.mu.Unlock()
}

// Replace completes a Freeze after another process has taken over. The agent then makes no more changes, and
// exits without announcing that the node is leaving.
func (a *Agent) Replace() {
	a.disk.trial.release()
	a.replaced = true
	a.mu.Unlock()
}

func (a *Agent) isReplaced() bool {
	return errors.Is(a.locked(func() error { return nil }), errReplaced)
}

// awaitReplacement keeps the stream open until the successor's stream supersedes it, limitShutdown cancels it,
// or replaceTimeout expires.
func (s *session) awaitReplacement() error {
	timer := time.NewTimer(replaceTimeout)
	defer timer.Stop()
	for {
		select {
		case <-s.received:
		case <-s.failed:
			return errReplaced
		case <-timer.C:
			return errReplaced
		}
	}
}

// restart starts the trial period again after it was paused.
func (t *trial) restart() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.mark != nil {
		t.since = t.now()
		t.save(1)
	}
}

// release clears the in-memory trial mark. The mark on disk is left for the successor process.
func (t *trial) release() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.mark, t.since = nil, time.Time{}
}
