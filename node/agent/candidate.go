package agent

import (
	"context"
	"errors"
	"fmt"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/node"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// candidate is a bundle from a control node or peer that is compiled, staged on disk and ready to activate.
type candidate struct {
	release    *fleetv1.Release
	bundle     *bundle.Bundle
	generation *node.Generation
	staged     *bundle.Staged // nil if a rollback could not be staged
	stageErr   error          // staging error if staged is nil
	rollback   bool           // the active config is being rolled back
	tries      uint64         // number of activations, including this one
}

// isOlder reports whether offered precedes served within the same epoch. A rollback creates a new revision,
// so an older revision means that the control node has lost data.
func isOlder(offered, served *fleetv1.Release) bool {
	return served != nil && offered.GetEpoch() == served.GetEpoch() && offered.GetRevision() < served.GetRevision()
}

// prepare compiles and stages a verified bundle. On failure, it returns the reasons for rejecting the bundle.
// rollback is set if the control node marked the offer as a rollback.
func (a *Agent) prepare(release *fleetv1.Release, b *bundle.Bundle, rollback bool) (*candidate, []*fleetv1.Refusal) {
	switch served := a.applied(); {
	case a.session != nil && a.isOwn(a.session.control) && release.GetRevision() == 1:
		// The process has a new store, and applies its config file.
	case release.GetEpoch() < a.disk.epoch:
		return nil, refusal("", fmt.Errorf("bundle epoch %d is older than the node's epoch %d: "+
			"the control node has lost data; run pyservectl restore to start a new epoch",
			release.GetEpoch(), a.disk.epoch))
	case isOlder(release, served):
		return nil, refusal("", fmt.Errorf("the node already serves a newer revision (%d) of the same epoch: "+
			"the control node has lost data; restore a backup to start a new epoch", served.GetRevision()))
	}
	if failed := a.disk.trial.failed(); failed != nil && sameRelease(failed, release) {
		return nil, refusal("", crashError{release.GetRevision()})
	}
	generation, refusals := a.compile(release, b, a.options.Node.Prepare)
	if refusals != nil {
		return nil, refusals
	}
	c := &candidate{release: release, bundle: b, generation: generation, tries: a.disk.trial.tries(release)}
	c.rollback = (rollback || endsRollout(release, a.applied())) && !sameContent(release, a.applied())
	c.staged, c.stageErr = a.disk.stage(release, b, c.tries)
	if c.stageErr != nil && !c.rollback && !a.hasContent(release) {
		a.options.Node.Discard(generation)
		return nil, refusal("--data-dir", withDiskHint(c.stageErr))
	}
	return c, nil
}

// serve activates a candidate, and returns false if the node is draining. The trial mark is written first, so
// that an immediate crash is counted. The bundle is committed to disk last: if that fails, the node still
// serves the same revision as its peers and reports the problem.
func (a *Agent) serve(c *candidate) bool {
	replaced := a.applied()
	previousPassed := a.passedTrial() && !c.rollback // a rolled-back bundle must not become the fallback
	if c.staged != nil {
		a.disk.trial.begin(c.release, c.staged, c.tries)
	}
	a.options.Node.Apply(c.generation)
	a.saveEndpoints(true) // before the bundle that may need them
	if a.options.Node.Applied() != c.release {
		a.disk.trial.withdraw(c.release)
		c.staged.Discard()
		return false
	}
	a.disk.epoch, a.bootPending, a.foreign = c.release.GetEpoch(), false, false
	a.setServed(c.release, c.bundle)
	if c.staged != nil {
		a.save(c.staged, c.release, c.bundle, previousPassed)
		if u := a.disk.unsaved; u != nil && c.rollback {
			c.stageErr = u.reason
			a.saveRollback(c, replaced)
		}
	} else {
		a.saveRollback(c, replaced)
	}
	a.sites.requestCollection()
	a.options.Logger.Info("serving a new revision", "revision", c.release.GetRevision(), "digest", c.bundle.Digest().Short())
	return true
}

// servedBundle publishes the active bundle to other goroutines.
type servedBundle struct {
	release *fleetv1.Release
	bundle  *bundle.Bundle
}

func (a *Agent) setServed(release *fleetv1.Release, b *bundle.Bundle) {
	a.appliedBundle = b
	a.served.Store(&servedBundle{release, b})
}

// Served returns the active release and bundle, or nil. It is safe for concurrent use.
func (a *Agent) Served() (*fleetv1.Release, *bundle.Bundle) {
	served := a.served.Load()
	if served == nil {
		return nil, nil
	}
	return served.release, served.bundle
}

// MayFetch returns an error unless a peer may fetch the active bundle. While a control node is connected, it
// must confirm that the peer is not revoked. It is safe for concurrent use.
func (a *Agent) MayFetch(ctx context.Context, name string, keyHash [32]byte) error {
	if !a.connected.Load() {
		return nil
	}
	conn := a.sites.control.Load()
	if conn == nil {
		return errors.New("the node is changing its control node")
	}

	request := &fleetv1.CheckNodeRequest{Name: name, KeyHash: keyHash[:]}
	_, err := fleetv1.NewFleetClient(conn).CheckNode(ctx, request)
	return plainError(err)
}
