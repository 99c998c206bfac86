package control

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	"github.com/pyserve/pyserve/control/store"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// listed returns the names of the nodes shown by status and of all registered nodes.
func listed(c *Control) (shown, all string) {
	names := func(rows []*operatorv1.NodeStatus) string {
		var out []string
		for _, row := range rows {
			out = append(out, row.GetName())
		}
		return strings.Join(out, " ")
	}
	return names(c.Status.Nodes().GetNodes()), names(c.Status.AllNodes().GetNodes())
}

func TestLongAbsentNodeIsNotCounted(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		clock := newClock()
		o := optionsFor(t.TempDir())
		o.Now, o.ForgetAfter = clock.Now, time.Hour
		c := start(t, o)
		gone, peer := &fleettest.Node{Name: "gone"}, enrol(t, c, "gone")
		connect(t, c, peer, gone)
		join(t, c, &fleettest.Node{Name: "n1"})
		mustApply(t, c, document(1))
		gone.Close()
		testenv.Eventually(t, "disconnected", func() bool { return !c.fleet.Connected("gone") })
		if shown, _ := listed(c); shown != "gone n1" || c.Status.Nodes().GetConverged() {
			t.Errorf("at first status shows %s, converged %t", shown, c.Status.Nodes().GetConverged())
		}
		clock.advance(61 * time.Minute)
		if shown, all := listed(c); shown != "n1" || all != "gone n1" || !c.Status.Nodes().GetConverged() {
			t.Errorf("after an hour status shows %s, with --all %s, converged %t", shown, all, c.Status.Nodes().GetConverged())
		}
		if _, told := applyConfig(t, c, document(2), nil); len(told.of("gone")) != 0 {
			t.Errorf("the apply names it: %v", told)
		}
		connect(t, c, peer, gone) // without a token
		if shown, _ := listed(c); shown != "gone n1" {
			t.Errorf("after its return status shows %s", shown)
		}
	})
}

// A restart or a leader change does not reset the one-hour timer.
func TestAbsenceIsStored(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		clock, dir := newClock(), t.TempDir()
		o := optionsFor(dir)
		o.Now = clock.Now
		c, _ := New(o)
		if err := c.Start(t.Context()); err != nil {
			t.Fatal(err)
		}
		if err := c.store.PutNode(t.Context(), store.Node{Name: "n1", Enrolled: clock.Now()}); err != nil {
			t.Fatal(err)
		}
		clock.advance(40 * time.Minute)
		testenv.Eventually(t, "the absence is stored", func() bool {
			node, _ := c.store.Node("n1")
			return !node.DisconnectedSince.IsZero()
		})
		if err := c.Stop(); err != nil {
			t.Fatal(err)
		}
		c = start(t, o)
		if shown, _ := listed(c); shown != "n1" {
			t.Errorf("after 40 minutes status shows %q", shown)
		}
		clock.advance(21 * time.Minute)
		if shown, _ := listed(c); shown != "" {
			t.Errorf("after 61 minutes status shows %q", shown)
		}
	})
}

func TestEphemeralNodeIsForgottenWhenItIsGone(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		clock := newClock()
		o := optionsFor(t.TempDir())
		var dead atomic.Bool
		o.Now, o.Members = clock.Now, func() []Member {
			if dead.Load() {
				return nil
			}
			return []Member{{Name: "killed", State: "suspect"}}
		}
		c := start(t, o)
		registered := func(name string) bool { _, ok := c.store.Node(name); return ok }
		left, killed, lasting := &fleettest.Node{Name: "left", Ephemeral: true},
			&fleettest.Node{Name: "killed", Ephemeral: true}, &fleettest.Node{Name: "lasting"}
		join(t, c, left, killed, lasting)
		for _, name := range []string{"left", "killed"} {
			testenv.Eventually(t, name+" is known to be ephemeral", func() bool { node, _ := c.store.Node(name); return node.Ephemeral })
		}
		if err := left.Leave(); err != nil {
			t.Fatal(err)
		}
		testenv.Eventually(t, "the node that left is forgotten", func() bool { return !registered("left") })

		killed.Close()
		lasting.Close()
		testenv.Eventually(t, "disconnected", func() bool { return !c.fleet.Connected("killed") && !c.fleet.Connected("lasting") })
		clock.advance(time.Minute)
		c.Nodes.RecordAbsences(t.Context())
		if !registered("killed") {
			t.Fatal("a node that gossip reaches was forgotten")
		}
		dead.Store(true)
		testenv.Eventually(t, "the killed node is forgotten", func() bool { return !registered("killed") })
		if !registered("lasting") {
			t.Error("a node that is not ephemeral was forgotten")
		}
		if shown, all := listed(c); shown != "lasting" || all != "lasting" {
			t.Errorf("status shows %s, with --all %s", shown, all)
		}
	})
}

// A killed container restarts immediately with an empty disk.
func TestDepartedEphemeralNodeFreesItsName(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		n := &fleettest.Node{Name: "n1", Ephemeral: true}
		join(t, c, n)
		testenv.Eventually(t, "it is known to be ephemeral", func() bool { node, _ := c.store.Node("n1"); return node.Ephemeral })
		n.Close()
		testenv.Eventually(t, "disconnected", func() bool { return !c.fleet.Connected("n1") })
		join(t, c, &fleettest.Node{Name: "n1", Ephemeral: true})
	})
}
