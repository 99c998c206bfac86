package control

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func TestPrepareTimeoutNamesTheNodeAndChangesNothing(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		good, slow := &fleettest.Node{Name: "good"}, &fleettest.Node{Name: "slow", IgnoreOffers: true}
		join(t, c, good, slow)
		result, s := applyConfig(t, c, document(1), shortTimeout())
		checkOutcome(t, result, refused, 0, "node slow timed out preparing the revision")
		if got := s.of("slow"); got[len(got)-1] != "timed_out: timed out preparing the revision" {
			t.Errorf("the events are %v", got)
		}
		checkRevision(t, c, 0, good, slow)
		awaitNothingPrepared(t, good, slow)
	})
}

func TestCommitTimeoutNamesTheNodeAndKeepsTheRevision(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		good, slow := &fleettest.Node{Name: "good"}, &fleettest.Node{Name: "slow", IgnoreCommits: true}
		join(t, c, good, slow)
		o := &operatorv1.ApplyOptions{}
		result, err := c.Rollouts.Apply(t.Context(), "admin", document(1), o, func(e *operatorv1.ApplyEvent) {
			if e.GetNode().GetPhase() == operatorv1.NodePhase_NODE_PHASE_PREPARED {
				o.Timeout = shortTimeout().GetTimeout() // applies only to the commit, since the preparation has started
			}
		})
		if err != nil {
			t.Fatal(err)
		}
		checkOutcome(t, result, incomplete, 1, "node slow timed out activating the revision")
		testenv.Eventually(t, "good serves the revision", func() bool { return good.Applied() != nil })
		checkRevision(t, c, 1, good)
		if row := c.Status.Nodes().GetNodes()[1]; row.GetName() != "slow" || row.GetState() != "joining" {
			t.Errorf("status shows %v", row)
		}
	})
}

func TestNodeThatConfirmsAnotherReleaseMakesTheApplyIncomplete(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		join(t, c, &fleettest.Node{Name: "liar", ConfirmWrongRelease: true})
		result, _ := applyConfig(t, c, document(1), nil)
		checkOutcome(t, result, incomplete, 1, "node liar refuses it: reports serving a bundle other than")
	})
}

func TestClientDisconnectDuringPrepareChangesNothing(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		good, slow := &fleettest.Node{Name: "good"}, &fleettest.Node{Name: "slow", IgnoreOffers: true}
		join(t, c, good, slow)
		ctx, cancel := context.WithCancel(t.Context())
		_, err := c.Rollouts.Apply(ctx, "admin", document(1), nil, func(e *operatorv1.ApplyEvent) {
			if e.GetNode().GetPhase() == operatorv1.NodePhase_NODE_PHASE_PREPARED {
				cancel()
			}
		})
		errorIs(t, err, context.Canceled)
		if err == nil || !strings.Contains(err.Error(), "nothing was changed") {
			t.Errorf("the error is %v", err)
		}
		checkRevision(t, c, 0, good, slow)
		awaitNothingPrepared(t, good, slow)
		// The next apply does not wait.
		slow.Close()
		mustApply(t, c, document(2))
	})
}

func TestClientDisconnectDuringCommitReportsTheStoredRevision(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		n := &fleettest.Node{Name: "n1", IgnoreCommits: true}
		join(t, c, n)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		ended := make(chan error, 1)
		go func() {
			_, err := c.Rollouts.Apply(ctx, "admin", document(1), nil, func(*operatorv1.ApplyEvent) {})
			ended <- err
		}()
		testenv.Eventually(t, "commit", func() bool { return contains(n.Log(), "commit") })
		cancel()
		if err := <-ended; !errors.Is(err, context.Canceled) || !strings.Contains(err.Error(), "revision 1 is stored") {
			t.Errorf("the error is %v", err)
		}
		if c.store.Active().Number != 1 || c.fleet.Target().Release.GetRevision() != 1 {
			t.Error("the revision is not active")
		}
	})
}

// The caller can also cancel a queued apply.
func TestClientDisconnectWhileWaitingForAnotherApply(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		slow := &fleettest.Node{Name: "slow", IgnoreOffers: true}
		join(t, c, slow)
		var running sync.WaitGroup
		running.Go(func() { c.Rollouts.Apply(t.Context(), "admin", document(1), nil, func(*operatorv1.ApplyEvent) {}) })
		testenv.Eventually(t, "offered", func() bool { return len(slow.Log()) > 0 })
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
		defer cancel()
		_, err := c.Rollouts.Apply(ctx, "admin", document(2), nil, func(*operatorv1.ApplyEvent) {})
		if !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "stopped waiting for another apply") {
			t.Errorf("the error is %v", err)
		}
		slow.Close()
		running.Wait()
		checkRevision(t, c, 0) // its only node disconnected before it had prepared the revision
	})
}

// Nodes whose streams the control node closes itself do not count as disconnected. Otherwise, during
// shutdown, it would commit a revision that no node had accepted.
func TestApplyDuringStopChangesNothing(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		n := &fleettest.Node{Name: "n1", IgnoreOffers: true}
		join(t, c, n)
		_, err := c.Rollouts.Apply(t.Context(), "admin", document(1), nil, func(e *operatorv1.ApplyEvent) {
			if e.GetNode() != nil {
				c.EndStreams()
			}
		})
		errorIs(t, err, fleet.ErrClosed)
		_, err = c.Rollouts.Apply(t.Context(), "admin", document(2), nil, func(*operatorv1.ApplyEvent) {})
		errorIs(t, err, fleet.ErrClosed)
		checkRevision(t, c, 0, n)
		select {
		case <-c.StreamsEnded():
		default:
			t.Error("StreamsEnded is not closed")
		}
	})
}

func TestConcurrentAppliesAreSerialized(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		nodes := []*fleettest.Node{{Name: "n1"}, {Name: "n2"}}
		join(t, c, nodes...)
		const many = 8
		results := make([]*operatorv1.ApplyResult, many)
		var all sync.WaitGroup
		for i := range many {
			all.Go(func() {
				var err error
				results[i], err = c.Rollouts.Apply(t.Context(), "admin", document(1000+i), nil, func(*operatorv1.ApplyEvent) {})
				if err != nil {
					t.Error(err)
				}
			})
		}
		all.Wait()
		seen := map[uint64]bool{}
		for _, r := range results {
			if r.GetOutcome() != appliedOutcome || seen[r.GetRevision()] {
				t.Errorf("got %v", r)
			}
			seen[r.GetRevision()] = true
		}
		checkRevision(t, c, many, nodes...)
	})
}
