package control

import (
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control/nodes"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	"github.com/pyserve/pyserve/control/store"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// drainableNode is a node that handles drain commands.
type drainableNode struct {
	fleettest.Node
	mu       sync.Mutex
	draining bool
	tunnels  uint64 // decremented by each load command
}

func joinDrainable(t *testing.T, c *Control, names ...string) map[string]*drainableNode {
	t.Helper()
	all := map[string]*drainableNode{}
	for _, name := range names {
		n := &drainableNode{Node: fleettest.Node{Name: name, IgnoreIssued: true}} // it sends only the test's reports
		n.HandleCommand = n.answer
		all[name] = n
		join(t, c, &n.Node)
		n.reports(false)
	}
	return all
}

func (n *drainableNode) reports(draining bool) {
	n.Send(fleettest.Status(&fleetv1.Status{Listen: "127.0.0.1:8080", GossipAddress: "127.0.0.1:7946", Draining: draining}))
}

func (n *drainableNode) answer(q *fleetv1.NodeCommand) *fleetv1.NodeResult {
	n.mu.Lock()
	defer n.mu.Unlock()
	switch q.GetDrain().GetWhat() {
	case fleetv1.Drain_WHAT_BEGIN:
		n.draining = true
	case fleetv1.Drain_WHAT_END:
		n.draining = false
	case fleetv1.Drain_WHAT_ASK:
		n.tunnels = max(n.tunnels, 1) - 1
	}
	return &fleetv1.NodeResult{Load: &fleetv1.Load{Tunnels: n.tunnels, NoRoom: n.tunnels > 1}}
}

func (n *drainableNode) drains() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.draining
}

func drain(c *Control, name string, change func(*operatorv1.DrainRequest)) ([]*operatorv1.DrainEvent, error) {
	m := &operatorv1.DrainRequest{Node: name, Deadline: durationpb.New(time.Minute)}
	if change != nil {
		change(m)
	}
	var events []*operatorv1.DrainEvent
	err := c.Drains.Start(context.Background(), m, func(e *operatorv1.DrainEvent) error {
		events = append(events, e)
		return nil
	})
	return events, err
}

func TestDrainWaitsUntilTheNodeHasNoClients(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		drainable := joinDrainable(t, c, "n1", "n2")
		mustApply(t, c, document(1))
		drainable["n1"].tunnels = 2
		events, err := drain(c, "n1", nil)
		if err != nil || len(events) != 3 || events[0].GetTunnels() != 2 || !events[0].GetNoRoom() ||
			events[1].GetTunnels() != 1 || events[1].GetNoRoom() || !events[2].GetDone() || events[2].GetTunnels() != 0 {
			t.Fatalf("got %v, %v", events, err)
		}
		if !drainable["n1"].drains() {
			t.Error("the node does not drain")
		}
		if err := c.Drains.End(t.Context(), "n1"); err != nil || drainable["n1"].drains() {
			t.Errorf("undrain: %v", err)
		}
		for _, force := range []bool{false, true} {
			_, err = drain(c, "n9", func(m *operatorv1.DrainRequest) { m.Force = force })
			errorIs(t, err, fleet.ErrNotConnected)
			if !strings.Contains(err.Error(), "is not enrolled") {
				t.Errorf("the error for an unknown node is %v", err)
			}
		}
		_, err = drain(c, "n1", func(m *operatorv1.DrainRequest) { m.Deadline = durationpb.New(-time.Second) })
		errorIs(t, err, store.ErrInvalid)
	})
}

func TestDrainReportsRemainingLoadAtDeadline(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		drainable := joinDrainable(t, c, "n1", "n2")
		mustApply(t, c, document(1))
		c.Drains.CloseTimeout = time.Nanosecond
		drainable["n1"].tunnels = 1000
		events, err := drain(c, "n1", func(m *operatorv1.DrainRequest) { m.Deadline = durationpb.New(0) })
		if last := events[len(events)-1]; err != nil || !last.GetDone() || last.GetTunnels() == 0 {
			t.Errorf("got %v, %v", events, err)
		}
	})
}

func TestDrainAfterAStartWaitsForTheReportsOfAllNodes(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		options, began := optionsFor(t.TempDir()), time.Now()
		options.Now = func() time.Time { return began } // freeze the clock at startup, in case the machine is slow
		c := start(t, options)
		drainable := joinDrainable(t, c, "n1", "n2", "n3")
		mustApply(t, c, document(1))
		others := []*drainableNode{drainable["n2"], drainable["n3"]}
		for _, n := range others {
			n.Close()
			testenv.Eventually(t, "disconnected", func() bool { return !c.fleet.Connected(n.Name) })
		}
		ended := make(chan error, 1)
		go func() {
			_, err := drain(c, "n1", func(m *operatorv1.DrainRequest) { m.Detach = true })
			ended <- err
		}()
		for _, n := range others {
			join(t, c, &n.Node)
		}
		for _, n := range others {
			n.reports(n.Name == "n2")
		}
		if err := <-ended; !errors.Is(err, nodes.ErrDrainRefused) || !strings.Contains(err.Error(), "n2 is draining") {
			t.Errorf("got %v", err)
		}
	})
}

func TestOneNodeInFourDrainsAndNeverTheLastServingOne(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		o := optionsFor(t.TempDir())
		o.Now = newClock().Now // these nodes do not report their drains, so the drains would expire
		c := start(t, o)
		drainable := joinDrainable(t, c, "n1", "n2", "n3")
		mustApply(t, c, document(1))
		detached := func(m *operatorv1.DrainRequest) { m.Detach = true }
		if _, err := drain(c, "n1", detached); err != nil {
			t.Fatal(err)
		}
		events, err := drain(c, "n2", detached)
		errorIs(t, err, nodes.ErrDrainRefused)
		if len(events) != 1 || strings.Join(events[0].GetWaitingFor(), ",") != "n1" || drainable["n2"].drains() {
			t.Errorf("got %v", events)
		}
		if !strings.Contains(err.Error(), "node n2: concurrent drain limit reached (n1 is draining until restarted") {
			t.Errorf("the error is %q", err)
		}
		// A second drain of the same node only changes its deadline.
		if _, err := drain(c, "n1", detached); err != nil {
			t.Error(err)
		}
		forced := func(m *operatorv1.DrainRequest) { m.Detach, m.Force = true, true }
		if _, err := drain(c, "n2", forced); err != nil {
			t.Error(err)
		}
		_, err = drain(c, "n3", detached)
		errorIs(t, err, nodes.ErrDrainRefused)
		if !strings.Contains(err.Error(), "no other node is available") {
			t.Errorf("got %v", err)
		}
		// A queued drain starts when another finishes.
		done, waiting := make(chan error, 1), make(chan struct{}, 1)
		if err := c.Drains.End(t.Context(), "n2"); err != nil {
			t.Fatal(err)
		}
		go func() {
			done <- c.Drains.Start(context.Background(), &operatorv1.DrainRequest{
				Node: "n3", Detach: true, Patience: durationpb.New(time.Minute),
			}, func(*operatorv1.DrainEvent) error {
				select {
				case waiting <- struct{}{}:
				default:
				}
				return nil
			})
		}()
		<-waiting
		if err := c.Drains.End(t.Context(), "n1"); err != nil {
			t.Fatal(err)
		}
		if err := <-done; err != nil || !drainable["n3"].drains() {
			t.Errorf("got %v", err)
		}
	})
}

func TestDrainOfANodeThatDoesNotSupportIt(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		old := &fleettest.Node{Name: "n1", IgnoreIssued: true, HandleCommand: func(*fleetv1.NodeCommand) *fleetv1.NodeResult {
			return &fleetv1.NodeResult{Reason: "the request is empty"}
		}}
		join(t, c, old)
		old.Send(fleettest.Status(&fleetv1.Status{GossipAddress: "127.0.0.1:7946"}))
		_, err := drain(c, "n1", func(m *operatorv1.DrainRequest) { m.Force = true })
		if err == nil || !strings.Contains(err.Error(), "node n1 did not execute the command: the request is empty") {
			t.Errorf("got %v", err)
		}
	})
}

func TestDrainContinuesAfterItsCallerDisconnects(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		drainable := joinDrainable(t, c, "n1", "n2")
		mustApply(t, c, document(1))
		gone := errors.New("gone")
		drainable["n1"].tunnels = 5
		err := c.Drains.Start(t.Context(), &operatorv1.DrainRequest{Node: "n1", Deadline: durationpb.New(time.Hour)},
			func(*operatorv1.DrainEvent) error { return gone })
		errorIs(t, err, gone)
		if !drainable["n1"].drains() {
			t.Error("the drain was not begun")
		}
	})
}

func TestDrainOfANodeThatDisconnectsReportsItsLastLoad(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		options := optionsFor(t.TempDir())
		var later atomic.Bool // the reconnect grace period has passed
		options.Now = func() time.Time {
			if later.Load() {
				return time.Now().Add(nodes.ReconnectTime)
			}
			return time.Now()
		}
		c := start(t, options)
		drainable := joinDrainable(t, c, "n1", "n2")
		mustApply(t, c, document(1))
		drainable["n1"].tunnels = 5
		err := c.Drains.Start(t.Context(), &operatorv1.DrainRequest{Node: "n1", Deadline: durationpb.New(time.Hour)},
			func(*operatorv1.DrainEvent) error {
				drainable["n1"].Close()
				testenv.Eventually(t, "n1 is disconnected", func() bool { return !c.fleet.Connected("n1") })
				return nil
			})
		errorIs(t, err, fleet.ErrNotConnected)
		if !strings.Contains(err.Error(), "n1 last reported 0 requests and 5 WebSockets") {
			t.Errorf("the error is %q", err)
		}
		later.Store(true)
		if _, err := drain(c, "n1", nil); err == nil || !strings.Contains(err.Error(), "try again when pyservectl status shows it as ready") {
			t.Errorf("the error for a disconnected node is %v", err)
		}
	})
}
