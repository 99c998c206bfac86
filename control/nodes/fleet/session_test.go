package fleet

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control/apply/rollout"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

func TestNewStreamOfANodeReplacesTheOldOne(t *testing.T) {
	withFleet(t, Options{}, func(t *testing.T, f *Fleet) {
		target := newTarget(t, 1, map[string]string{"/": "x"})
		old := open(t, f, "a", nil)
		f.Propose(target)
		receiveOffer(t, old)
		old.Send(fleettest.Status(&fleetv1.Status{Listen: "127.0.0.1:8080", Draining: true}))
		synctest.Wait()
		newer := open(t, f, "a", nil)
		if err := old.Wait(); !errors.Is(err, ErrReplaced) {
			t.Errorf("the older stream ended with %v", err)
		}
		checkProgress(t, f, "a", target, rollout.Disconnected) // the new stream was not offered the proposal
		if nodes := f.Nodes(); len(nodes) != 1 || !nodes[0].Connected || nodes[0].Status.GetListen() != "127.0.0.1:8080" ||
			!nodes[0].Status.GetDraining() {
			t.Errorf("status shows %+v", nodes)
		}
		newer.Break()
		newer.Wait()
		if f.Connected("a") {
			t.Error("still connected after its only stream broke")
		}
	})
}

// Two processes with one identity would keep replacing each other's stream. A restarted process replaces its
// predecessor once the latter has been silent for a while.
func TestSecondProcessWithTheSameIdentityIsRejected(t *testing.T) {
	withFleet(t, Options{}, func(t *testing.T, f *Fleet) {
		first := open(t, f, "a", nil)
		second := func() error {
			hello := fleettest.Hello("a", nil)
			hello.GetHello().BootId = "another"
			c := fleettest.Open(f.server("a"))
			c.Send(hello)
			if c.Receive() != nil {
				c.Break()
			}
			return c.Wait()
		}
		if err := second(); !errors.Is(err, ErrDuplicateIdentity) {
			t.Errorf("while the first lives, the second ended with %v", err)
		}
		time.Sleep(silenceTimeout - time.Millisecond)
		first.Send(fleettest.Status(&fleetv1.Status{}))
		synctest.Wait()
		time.Sleep(silenceTimeout - time.Millisecond)
		if err := second(); !errors.Is(err, ErrDuplicateIdentity) {
			t.Errorf("soon after a message of the first, the second ended with %v", err)
		}
		time.Sleep(time.Millisecond)
		if err := second(); !errors.Is(err, fleettest.ErrBroken) {
			t.Errorf("after the first had fallen silent, the second ended with %v", err)
		}
		if err := first.Wait(); !errors.Is(err, ErrReplaced) {
			t.Errorf("the first ended with %v", err)
		}
	})
}

func TestLeavingIsReported(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newFleet(Options{})
		defer f.Close()
		lefts := make(chan bool, 2)
		serve := func(s fleettest.Stream) error {
			left, err := f.Serve("a", s)
			lefts <- left
			return err
		}
		a := &fleettest.Node{Name: "a"}
		a.Connect(serve)
		synctest.Wait()
		if err := a.Leave(); err != nil {
			t.Errorf("a stream that its node closed ends with %v", err)
		}
		if n := f.Nodes()[0]; !<-lefts || !n.Left || n.Connected {
			t.Errorf("status shows %+v after the node left", n)
		}
		a.Connect(serve)
		synctest.Wait()
		if n := f.Nodes()[0]; n.Left || !n.Connected {
			t.Errorf("status shows %+v after the node came back", n)
		}
		if err := a.Close(); !errors.Is(err, fleettest.ErrBroken) {
			t.Errorf("a broken stream ends with %v", err)
		}
		if n := f.Nodes()[0]; <-lefts || n.Left {
			t.Errorf("status shows %+v after the stream broke", n)
		}
	})
}

func TestCloseEndsAllStreams(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newFleet(Options{})
		a, quiet := &fleettest.Node{Name: "a"}, fleettest.Open(f.server("quiet"))
		connect(f, a)
		f.Close()
		for name, err := range map[string]error{"a": a.Wait(), "quiet, which never sent Hello": quiet.Wait()} {
			if !errors.Is(err, ErrClosed) {
				t.Errorf("the stream of %s ended with %v", name, err)
			}
		}
		f.Close()
		late := fleettest.Open(f.server("late"))
		if err := late.Wait(); !errors.Is(err, ErrClosed) {
			t.Errorf("a stream after Close ended with %v", err)
		}
		select {
		case <-f.Closed():
		default:
			t.Error("Closed is not closed")
		}
	})
}

func TestRedirectSendsNodesToOtherControls(t *testing.T) {
	withFleet(t, Options{}, func(t *testing.T, f *Fleet) {
		a, deaf := open(t, f, "a", nil), open(t, f, "deaf", nil)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		left := make(chan struct{})
		go func() {
			defer close(left)
			f.Redirect(ctx)
		}()
		if m := a.Receive(); m.GetRedirect().GetSpread().AsDuration() != 2*redirectSpreadPerNode {
			t.Errorf("signalled %v, want to be sent elsewhere, soon", m)
		}
		if err := a.Wait(); !errors.Is(err, ErrClosed) {
			t.Errorf("the stream ended with %v", err)
		}
		late := fleettest.Open(f.server("late"))
		late.Send(fleettest.Hello("late", nil))
		if err := late.Wait(); !errors.Is(err, ErrClosed) {
			t.Errorf("a stream that came later ended with %v", err)
		}
		<-left // even though one node is not reading
		f.Close()
		if err := deaf.Wait(); !errors.Is(err, ErrClosed) {
			t.Errorf("the stream of who takes nothing ended with %v", err)
		}
	})
}

func TestStreamBeginsWithHello(t *testing.T) {
	withFleet(t, Options{}, func(t *testing.T, f *Fleet) {
		rude := fleettest.Open(f.server("a"))
		rude.Send(fleettest.Leaving())
		if err := rude.Wait(); !errors.Is(err, ErrHello) {
			t.Errorf("a stream without Hello ended with %v", err)
		}
		mute := fleettest.Open(f.server("a"))
		if err := mute.Wait(); !errors.Is(err, ErrHello) {
			t.Errorf("a stream without a Hello ended with %v", err)
		}
		lost := fleettest.Open(f.server("a"))
		lost.Break()
		if err := lost.Wait(); !errors.Is(err, fleettest.ErrBroken) {
			t.Errorf("a stream that broke at once ended with %v", err)
		}
		if nodes := f.Nodes(); len(nodes) != 0 {
			t.Errorf("status shows %+v", nodes)
		}
	})
}

// A stalled node delays no other node and holds resources only until SendTimeout.
func TestBlockedStreamDoesNotDelayOtherNodes(t *testing.T) {
	withFleet(t, Options{MaxFullSends: 2, SendTimeout: time.Minute}, func(t *testing.T, f *Fleet) {
		target := newTarget(t, 1, map[string]string{"/": strings.Repeat("x", 3*partBytes)})
		var stuck []*fleettest.Conn
		for _, name := range []string{"s1", "s2"} { // as many as MaxFullSends
			stuck = append(stuck, open(t, f, name, nil))
		}
		good := &fleettest.Node{Name: "good"}
		connect(f, good)
		f.Propose(target)
		synctest.Wait()
		if state, _ := f.Progress("good", target); state == rollout.Prepared {
			t.Log("the good node was first") // either order is valid
		}
		// Read-only methods never block.
		if len(f.Nodes()) != 3 || len(f.Verdicts()) != 0 {
			t.Error("a read is blocked")
		}
		advance(2 * time.Minute)
		checkProgress(t, f, "good", target, rollout.Prepared)
		for _, c := range stuck {
			if err := c.Wait(); !errors.Is(err, ErrStalled) {
				t.Errorf("a stuck stream ended with %v", err)
			}
		}
		checkProgress(t, f, "s1", target, rollout.Disconnected)
	})
}

func TestCloseDoesNotWaitForABlockedStream(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newFleet(Options{})
		f.SetTarget(newTarget(t, 1, map[string]string{"/": "x"}))
		c := open(t, f, "a", nil) // reads nothing after the Welcome
		synctest.Wait()
		before := time.Now()
		f.Close()
		if took := time.Since(before); took > 0 {
			t.Errorf("Close took %s", took)
		}
		c.Wait()
	})
}

func TestInvalidMessagesOfANodeAreHarmless(t *testing.T) {
	withFleet(t, Options{}, func(t *testing.T, f *Fleet) {
		f.SetTarget(newTarget(t, 1, nil))
		c := open(t, f, "a", nil)
		head, _ := receiveOffer(t, c)
		for _, m := range []*fleetv1.FromNode{
			{}, {Message: &fleetv1.FromNode_Hello{}}, {Message: &fleetv1.FromNode_Prepared{}}, {Message: &fleetv1.FromNode_Committed{}},
			{Message: &fleetv1.FromNode_NeedFull{}}, {Message: &fleetv1.FromNode_Status{}}, {Message: &fleetv1.FromNode_Leaving{}},
			fleettest.Committed(head.GetNonce(), nil), fleettest.Hello("other", nil),
		} {
			if !c.Send(m) {
				t.Fatalf("the stream ended at %v", m)
			}
		}
		c.Break()
	})
}

// FuzzHandle sends arbitrary messages to a session with pending offers. The stored state stays within its limits, and
// only requested commits count.
func FuzzHandle(f *testing.F) {
	for _, m := range []*fleetv1.FromNode{
		fleettest.Prepared(1), fleettest.Prepared(1, fleettest.Refusal("a", "b")), fleettest.Committed(1, &fleetv1.Release{Revision: 1}),
		fleettest.NeedFull(1, "x"), fleettest.Leaving(), fleettest.Status(&fleetv1.Status{
			BackendsFull: true, Backends: []*fleetv1.BackendStatus{{Route: "/", Address: "x"}},
		}),
	} {
		data, err := proto.Marshal(m)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(data)
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		m := &fleetv1.FromNode{}
		if proto.Unmarshal(data, m) != nil {
			t.Skip()
		}
		fleet := newFleet(Options{})
		target := newTarget(t, 1, nil)
		fleet.target = target
		s := &session{
			fleet: fleet, name: "a", backends: map[BackendKey]*fleetv1.BackendStatus{},
			offer: &offer{nonce: 1, target: target, state: rollout.Offered},
		}
		if _, run := s.handle(m); run != nil {
			run()
		}
		if m.GetStatus() == nil && s.applied != nil {
			t.Errorf("%v was believed to be applied without a commit", s.applied)
		}
		size := 0
		for _, b := range s.backends {
			size += proto.Size(b)
		}
		if size != s.backendBytes {
			t.Errorf("backends hold %d bytes, counted are %d", size, s.backendBytes)
		}
		if len(s.view().Reason()) > 4*maxListedRefusals*maxText {
			t.Error("the reason is not bounded")
		}
	})
}
