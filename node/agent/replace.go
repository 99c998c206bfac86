package agent

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// errReplaced ends a session after Replace.
var errReplaced = errors.New("another process continues as this node")

const (
	// freezePoll is how often Freeze looks for the end of a rollout.
	freezePoll = 20 * time.Millisecond
	// replaceTimeout is how long the stream stays open after Replace. The new process opens its own within this time, which ends the
	// old one, so control never sees the node disconnected.
	replaceTimeout = 10 * time.Second
)

// BootID identifies this process to control. A process that continues as the same node uses the same id (Options.BootID), so
// that control treats it as a reconnect and not as a copy of the node.
func (a *Agent) BootID() string { return a.bootID }

// Freeze stops all changes of the node and its data directory, so that another process can start from them. If control is changing the
// configuration, it waits for the end. The caller must call Thaw or Replace soon: control receives no status meanwhile.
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
			return fmt.Errorf("control is changing the configuration: %w", context.Cause(ctx))
		}
	}
	if u := a.disk.unsaved; u != nil && !sameContent(u.release, a.disk.stored) {
		a.mu.Unlock()
		return fmt.Errorf("revision %d is not saved on disk, and the new process would start with the previous one: %w", u.release.GetRevision(), u.reason)
	}
	if a.saveIssued(true); a.issued.unsaved && keepsFile(a.issued.saveFailed) == nil {
		defer a.mu.Unlock()
		return fmt.Errorf("issued certificates are not saved on disk, and the new process would start with older ones: %w", a.issued.saveFailed)
	}
	a.disk.trial.pause() // the start of the new process is no crash
	return nil
}

// Thaw undoes Freeze.
func (a *Agent) Thaw() {
	a.disk.trial.restart()
	a.mu.Unlock()
}

// Replace follows Freeze when another process continues as this node. From now on, the agent changes nothing, and ends without announcing
// that the node leaves.
func (a *Agent) Replace() {
	a.disk.trial.release()
	a.replaced = true
	a.mu.Unlock()
}

func (a *Agent) isReplaced() bool {
	return errors.Is(a.locked(func() error { return nil }), errReplaced)
}

// awaitReplacement keeps the stream open until control ends it because of the new process, or limitShutdown does.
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

// restart begins the trial again after a pause.
func (t *trial) restart() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.mark != nil {
		t.since = t.now()
		t.save(1)
	}
}

// release leaves the mark on disk to another process.
func (t *trial) release() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.mark, t.since = nil, time.Time{}
}
