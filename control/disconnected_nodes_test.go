package control

import (
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/control/nodes"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	"github.com/pyserve/pyserve/control/store"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func TestDisconnectedNodeDoesNotBlockAnApply(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		here, goes := &fleettest.Node{Name: "here"}, &fleettest.Node{Name: "goes", IgnoreOffers: true}
		join(t, c, here, goes)
		var s story
		result, err := c.Rollouts.Apply(t.Context(), "admin", document(1), nil, func(e *operatorv1.ApplyEvent) {
			if s.emit(e); e.GetNode().GetName() == "here" && e.GetNode().GetPhase() == operatorv1.NodePhase_NODE_PHASE_PREPARED {
				goes.Close()
			}
		})
		if err != nil {
			t.Fatal(err)
		}
		checkOutcome(t, result, appliedOutcome, 1, "")
		if got := s.of("goes"); !slices.Equal(got, []string{"offered", "away: connection closed"}) {
			t.Errorf("the events are %v", got)
		}
	})
}

// TestStoppingNodeDoesNotBlockAnApply stops a node while it prepares a revision, and applies another revision
// before the node exits.
func TestStoppingNodeDoesNotBlockAnApply(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		stays, stops := &fleettest.Node{Name: "stays"}, &fleettest.Node{Name: "stops", IgnoreIssued: true}
		join(t, c, stays, stops)
		mustApply(t, c, document(1))
		stops.SetRefuse(func(*fleetv1.Release) []*fleetv1.Refusal {
			stops.Send(fleettest.Status(&fleetv1.Status{Draining: true, Stopping: true}))
			return []*fleetv1.Refusal{fleettest.Refusal("", "the node is stopping")}
		})
		for revision := range uint64(2) {
			result, s := applyConfig(t, c, document(1, 2+int(revision)), nil)
			checkOutcome(t, result, appliedOutcome, 2+revision, "")
			if got := s.of("stops"); !slices.Equal(got, []string{"offered", "away: node is stopping"}) {
				t.Errorf("the events are %v", got)
			}
		}
		if status := c.Status.Nodes(); !status.GetConverged() || status.GetNodes()[1].GetState() != "draining" {
			t.Errorf("the status is %v", status)
		}
	})
}

func TestApplyNamesDisconnectedNodesAndDoesNotWaitForThem(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		var later atomic.Bool // the reconnect grace period has passed
		options := optionsFor(t.TempDir())
		options.Now = func() time.Time {
			if later.Load() {
				return time.Now().Add(nodes.ReconnectTime)
			}
			return time.Now()
		}
		c := start(t, options)
		here, gone := &fleettest.Node{Name: "here"}, &fleettest.Node{Name: "gone"}
		join(t, c, here)
		join(t, c, gone)
		gone.Close()
		testenv.Eventually(t, "disconnected", func() bool { return !c.fleet.Connected("gone") })
		later.Store(true)
		for _, outcome := range []operatorv1.ApplyOutcome{
			operatorv1.ApplyOutcome_APPLY_OUTCOME_APPLIED, operatorv1.ApplyOutcome_APPLY_OUTCOME_UNCHANGED,
		} {
			phases := map[string]operatorv1.NodePhase{}
			result, err := c.Rollouts.Apply(t.Context(), "admin", document(1), nil, func(e *operatorv1.ApplyEvent) {
				if n := e.GetNode(); n != nil {
					phases[n.GetName()] = n.GetPhase()
				}
			})
			if err != nil || result.GetOutcome() != outcome {
				t.Fatalf("got %v, %v", result, err)
			}
			if phases["here"] != operatorv1.NodePhase_NODE_PHASE_COMMITTED || phases["gone"] != operatorv1.NodePhase_NODE_PHASE_AWAY {
				t.Errorf("%v: the phases are %v", outcome, phases)
			}
		}
	})
}

// An apply right after startup waits for previously connected nodes.
func TestApplyAfterAStartWaitsForNodesToReconnect(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		o := optionsFor(t.TempDir())
		o.Now = newClock().Now // a slow start must not use up the reconnect grace period
		c := start(t, o)
		n := &fleettest.Node{Name: "n1"}
		join(t, c, n)
		n.Close()
		testenv.Eventually(t, "disconnected", func() bool { return !c.fleet.Connected("n1") })
		ended := make(chan *operatorv1.ApplyResult, 1)
		go func() {
			result, _ := c.Rollouts.Apply(t.Context(), "admin", document(1), nil, func(*operatorv1.ApplyEvent) {})
			ended <- result
		}()
		back := &fleettest.Node{Name: "n1"}
		join(t, c, back)
		if result := <-ended; result.GetOutcome() != operatorv1.ApplyOutcome_APPLY_OUTCOME_APPLIED {
			t.Fatalf("got %v", result)
		}
		if !contains(back.Log(), "commit") {
			t.Errorf("the reconnected node received %v", back.Log())
		}
	})
}

func TestApplyWaitsForItsOnlyNodeToReconnect(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		n := &fleettest.Node{Name: "n1", IgnoreCommits: true}
		join(t, c, n)
		ended := make(chan *operatorv1.ApplyResult, 1)
		go func() {
			result, _ := c.Rollouts.Apply(t.Context(), "admin", document(1), nil, func(*operatorv1.ApplyEvent) {})
			ended <- result
		}()
		testenv.Eventually(t, "the node is asked to commit", func() bool { return contains(n.Log(), "commit") })
		n.Close()
		testenv.Eventually(t, "disconnected", func() bool { return !c.fleet.Connected("n1") })
		back := &fleettest.Node{Name: "n1"}
		join(t, c, back)
		checkOutcome(t, <-ended, appliedOutcome, 1, "")
	})
}

// A control node with a full disk may redirect its nodes at any time.
func TestApplyIsPreparedAgainByANodeThatChangedTheControl(t *testing.T) {
	for _, test := range []struct {
		name, bootID string
		outcome      operatorv1.ApplyOutcome
		reason       string
	}{
		{"the same process", "", appliedOutcome, ""},
		{"a restart after a crash", "another", refused, "all nodes disconnected while preparing the revision"},
	} {
		t.Run(test.name, func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				c := start(t, optionsFor(t.TempDir()))
				n := &fleettest.Node{Name: "n1", IgnoreOffers: true}
				join(t, c, n)
				err := c.store.Membership.PutServer(t.Context(), store.Server{
					ID: "c2", Name: "c2", RaftAddress: "127.0.0.1:1", Endpoint: "127.0.0.1:2", GossipAddress: "127.0.0.1:3", Joined: time.Now(),
				})
				if err != nil {
					t.Fatal(err)
				}
				ended := make(chan *operatorv1.ApplyResult, 1)
				go func() {
					result, _ := c.Rollouts.Apply(t.Context(), "admin", document(1), nil, func(*operatorv1.ApplyEvent) {})
					ended <- result
				}()
				testenv.Eventually(t, "the node receives the offer", func() bool { return contains(n.Log(), "whole") })
				n.Close()
				testenv.Eventually(t, "disconnected", func() bool { return !c.fleet.Connected("n1") })
				join(t, c, &fleettest.Node{Name: "n1", BootID: test.bootID})
				result := <-ended
				if result.GetOutcome() != test.outcome || !strings.HasPrefix(result.GetReason(), test.reason) {
					t.Errorf("got %v, want %v: %s", result, test.outcome, test.reason)
				}
			})
		})
	}
}

func TestApplyOfARevisionThatAnotherControlStoredWaitsForNodes(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		o := optionsFor(t.TempDir())
		held, free := make(chan struct{}), make(chan struct{})
		defer close(free)
		o.Replication.Seeds = func([]string) { // called by FollowStore
			close(held)
			<-free
		}
		c := start(t, o)
		n1 := &fleettest.Node{Name: "n1"}
		join(t, c, n1)
		mustApply(t, c, document(1))
		first := c.store.Active()
		mustApply(t, c, document(2))
		err := c.store.Membership.PutServer(t.Context(), store.Server{
			ID: "c2", Name: "c2", RaftAddress: "127.0.0.1:1", Endpoint: "127.0.0.1:2", GossipAddress: "127.0.0.1:3", Joined: time.Now(),
		})
		if err != nil {
			t.Fatal(err)
		}
		<-held
		epoch, revision := c.store.Next()
		_, err = c.store.Commit(t.Context(), store.Proposal{
			Release: bundle.Sign(c.ca.ReleaseKey(), epoch, revision, first.Digest), Parent: 2, Bundle: first.Bundle, Document: first.Document,
		})
		if err != nil {
			t.Fatal(err)
		}
		result, _ := applyConfig(t, c, document(1), nil)
		checkOutcome(t, result, unchanged, 3, "")
		if got := n1.Applied().GetRevision(); got != 3 {
			t.Errorf("the node serves revision %d", got)
		}
	})
}
