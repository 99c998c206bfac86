package fleet

import (
	"testing"

	"github.com/pyserve/pyserve/control/nodes/fleettest"
)

func TestRollbackIsMarkedForTheNodesOfAllControlNodes(t *testing.T) {
	withFollower(t, func(t *testing.T, leader, follower *Fleet, _ *link) {
		here, there := &fleettest.Node{Name: "here"}, &fleettest.Node{Name: "there"}
		connectTo(leader, here)
		connectTo(follower, there)
		defer here.Close()
		defer there.Close()
		settle()
		target := newTarget(t, 1, map[string]string{"/": "one"})
		target.Rollback = true
		leader.Propose(target)
		settle()
		for _, n := range []*fleettest.Node{here, there} {
			if got := n.Rollback(); !sameRelease(got, target.Release) {
				t.Errorf("rollback offered to %s: got %v, want %v", n.Name, got, target.Release)
			}
		}
	})
}

func TestLateCandidateDoesNotUndoARollback(t *testing.T) {
	withFleet(t, Options{}, func(t *testing.T, f *Fleet) {
		f.SetTarget(newTarget(t, 3, map[string]string{"/": "good"}))
		f.SetCandidate(newTarget(t, 2, map[string]string{"/": "broken"}), func(string) bool { return true })
		n := &fleettest.Node{Name: "n1"}
		connectTo(f, n)
		defer n.Close()
		if got := n.Applied().GetRevision(); got != 3 {
			t.Errorf("revision: got %d, want 3", got)
		}
	})
}
