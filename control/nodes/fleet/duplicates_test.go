package fleet

import (
	"errors"
	"testing"
	"time"

	"github.com/pyserve/pyserve/control/journal"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// connectCopy connects a process that knows its identity was copied, and returns the stream's error.
func connectCopy(f *Fleet) error {
	c := fleettest.Open(f.server("a"))
	c.Send(&fleetv1.FromNode{Message: &fleetv1.FromNode_Hello{Hello: &fleetv1.Hello{Name: "a", BootId: "another", Copied: true}}})
	if c.Receive() != nil {
		c.Break()
	}
	return c.Wait()
}

// Otherwise a copy would take over the identity as soon as the node restarts.
func TestCopyDoesNotReplaceARestartingNode(t *testing.T) {
	vacant := false
	withFleet(t, Options{Replaceable: func(string) bool { return vacant }}, func(t *testing.T, f *Fleet) {
		if err := connectCopy(f); !errors.Is(err, ErrDuplicateIdentity) {
			t.Errorf("while the node restarts, the copy's stream ended with %v", err)
		}
		vacant = true
		if err := connectCopy(f); !errors.Is(err, fleettest.ErrBroken) {
			t.Errorf("long after the node was gone, the copy's stream ended with %v", err)
		}
	})
}

func TestCopyIsReportedWhileItTries(t *testing.T) {
	events := journal.New(10, time.Now)
	withFleet(t, Options{Journal: events}, func(t *testing.T, f *Fleet) {
		for range 3 {
			connectCopy(f)
			advance(duplicateRetention / 2)
		}
		if _, known := f.DuplicateIdentities()["a"]; !known {
			t.Error("the copy is not reported")
		}
		advance(duplicateRetention)
		if recent, _ := events.Recent(10); len(recent) != 1 || recent[0].Kind != journal.NodeCopied {
			t.Errorf("the events are %v, want one for the copy", recent)
		}
		if copies := f.DuplicateIdentities(); len(copies) > 0 {
			t.Errorf("long after its last attempt, the copies are %v", copies)
		}
	})
}

func TestLeaderReportsCopiesAtFollowers(t *testing.T) {
	withFollower(t, func(t *testing.T, leader, follower *Fleet, _ *link) {
		connectCopy(follower)
		advance(2 * heartbeatInterval)
		if _, known := leader.DuplicateIdentities()["a"]; !known {
			t.Error("the leader does not know of the copy")
		}
	})
}
