package fleet

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/control/apply/rollout"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	replicav1 "github.com/pyserve/pyserve/proto/pyserve/replica/v1"
)

var errCut = errors.New("cut")

// link is an in-memory stream between a follower and the leader. As over a network, the receiver gets a copy.
type link struct {
	up   chan *replicav1.FromFollower
	down chan *replicav1.FromLeader
	ctx  context.Context
	cut  context.CancelCauseFunc
	done chan struct{} // closed when both sides have returned
}

// end is one side of a link: it sends Out and receives In.
type end[Out, In proto.Message] struct {
	ctx context.Context
	out chan<- Out
	in  <-chan In
}

func (e end[Out, In]) Context() context.Context { return e.ctx }

func (e end[Out, In]) Send(m Out) error {
	select {
	case e.out <- proto.CloneOf(m):
		return nil
	case <-e.ctx.Done():
		return context.Cause(e.ctx)
	}
}

func (e end[Out, In]) Recv() (m In, err error) {
	select {
	case m := <-e.in:
		return m, nil
	case <-e.ctx.Done():
		return m, context.Cause(e.ctx)
	}
}

func (l *link) leaderEnd() end[*replicav1.FromLeader, *replicav1.FromFollower] {
	return end[*replicav1.FromLeader, *replicav1.FromFollower]{l.ctx, l.down, l.up}
}

func (l *link) followerEnd() end[*replicav1.FromFollower, *replicav1.FromLeader] {
	return end[*replicav1.FromFollower, *replicav1.FromLeader]{l.ctx, l.up, l.down}
}

// connectFollower connects two fleets until end is called.
func connectFollower(leader, follower *Fleet, name string) *link {
	l := &link{up: make(chan *replicav1.FromFollower), down: make(chan *replicav1.FromLeader), done: make(chan struct{})}
	l.ctx, l.cut = context.WithCancelCause(context.Background())
	served := make(chan struct{})
	go func() {
		defer close(served)
		l.cut(leader.ServeFollower(name, l.leaderEnd()))
	}()
	go func() {
		defer close(l.done)
		l.cut(follower.FollowLeader(l.ctx, name+"/1", func() uint64 { return 9 }, l.followerEnd()))
		<-served
	}()
	return l
}

func (l *link) end() {
	l.cut(errCut)
	<-l.done
}

// withFollower runs a test with a leader and a connected follower.
func withFollower(t *testing.T, run func(t *testing.T, leader, follower *Fleet, l *link)) {
	withFleet(t, Options{}, func(t *testing.T, leader *Fleet) {
		follower := newFleet(Options{})
		defer follower.Close()
		l := connectFollower(leader, follower, "c2")
		defer l.end()
		run(t, leader, follower, l)
	})
}

func connectTo(f *Fleet, nodes ...*fleettest.Node) {
	for _, n := range nodes {
		n.Connect(f.server(n.Name))
	}
	synctest.Wait()
}

// settle waits until all goroutines are idle and pending reports are sent.
func settle() {
	advance(20 * time.Millisecond)
	synctest.Wait()
}

func TestNodesOfAFollowerTakePartInARollout(t *testing.T) {
	withFollower(t, func(t *testing.T, leader, follower *Fleet, _ *link) {
		here, there := &fleettest.Node{Name: "here"}, &fleettest.Node{Name: "there"}
		connectTo(leader, here)
		connectTo(follower, there)
		defer here.Close()
		defer there.Close()
		settle()
		one := newTarget(t, 1, map[string]string{"/": "one"})
		if names := leader.Propose(one); !slices.Equal(names, []string{"here", "there"}) {
			t.Fatalf("the proposal went to %v", names)
		}
		settle()
		checkProgress(t, leader, "here", one, rollout.Prepared)
		checkProgress(t, leader, "there", one, rollout.Prepared)
		if there.Applied() != nil {
			t.Error("it serves what is only proposed")
		}
		leader.SetTarget(one)
		follower.SetTarget(&Target{Release: one.Release, Bundle: one.Bundle}) // as the replicated log does
		settle()
		checkProgress(t, leader, "there", one, rollout.Committed)
		if log := there.Log(); !slices.Equal(log, []string{"whole", "commit"}) {
			t.Errorf("it was newEvents %v", log)
		}
	})
}

func TestFollowerDelaysAProposalUntilItsBaseArrives(t *testing.T) {
	withFollower(t, func(t *testing.T, leader, follower *Fleet, _ *link) {
		there := &fleettest.Node{Name: "there"}
		connectTo(follower, there)
		defer there.Close()
		settle()
		one, two := newTarget(t, 1, map[string]string{"/": "one"}), newTarget(t, 2, map[string]string{"/": "two"})
		leader.SetTarget(one)
		leader.Propose(two)
		settle()
		checkProgress(t, leader, "there", two, rollout.Offered)
		follower.SetTarget(one)
		settle()
		checkProgress(t, leader, "there", two, rollout.Prepared)
	})
}

func TestFollowerReportsRefusalsWithTheirReason(t *testing.T) {
	withFollower(t, func(t *testing.T, leader, follower *Fleet, _ *link) {
		there := &fleettest.Node{Name: "there", Refuse: func(*fleetv1.Release) []*fleetv1.Refusal {
			return []*fleetv1.Refusal{fleettest.Refusal("server.port", "in use")}
		}}
		connectTo(follower, there)
		defer there.Close()
		settle()
		one := newTarget(t, 1, map[string]string{"/": "one"})
		leader.Propose(one)
		settle()
		if state, note := leader.Progress("there", one); state != rollout.Refused || note != "server.port: in use" {
			t.Errorf("it is %d: %s", state, note)
		}
		leader.Withdraw(one)
		settle()
		again := newTarget(t, 1, map[string]string{"/": "one"})
		there.SetRefuse(nil)
		leader.Propose(again)
		settle()
		checkProgress(t, leader, "there", again, rollout.Prepared)
	})
}

func TestFollowerRefusesOptionsThatItsNodeLacks(t *testing.T) {
	withFollower(t, func(t *testing.T, leader, follower *Fleet, _ *link) {
		there := &fleettest.Node{Name: "there", Options: []string{"cors"}}
		connectTo(follower, there)
		defer there.Close()
		settle()
		one := withOption(t, newTarget(t, 1, map[string]string{"/": "one"}), "auth")
		leader.Propose(one)
		settle()
		if state, note := leader.Progress("there", one); state != rollout.Refused || !strings.Contains(note, "`auth`") {
			t.Errorf("it is %d: %s", state, note)
		}
		if log := there.Log(); len(log) > 0 {
			t.Errorf("the follower sent %v", log)
		}
	})
}

func TestNodesOfLostFollowerAreOffline(t *testing.T) {
	withFollower(t, func(t *testing.T, leader, follower *Fleet, l *link) {
		there := &fleettest.Node{Name: "there", IgnoreOffers: true}
		connectTo(follower, there)
		defer there.Close()
		settle()
		one := newTarget(t, 1, map[string]string{"/": "one"})
		leader.Propose(one)
		settle()
		l.end()
		synctest.Wait()
		if state, note := leader.Progress("there", one); state != rollout.Disconnected ||
			!strings.Contains(note, "control node c2, which disconnected") {
			t.Errorf("it is %d: %s", state, note)
		}
		if nodes := leader.Nodes(); len(nodes) != 1 || nodes[0].Connected || nodes[0].LostControl != "c2" {
			t.Errorf("the nodes are %+v", nodes)
		}
		synctest.Wait()
		if log := there.Log(); len(log) != 2 || log[1] != "abort" {
			t.Errorf("without a leader it was newEvents %v", log)
		}
	})
}

func TestNodeThatMovesIsListedOnce(t *testing.T) {
	withFollower(t, func(t *testing.T, leader, follower *Fleet, _ *link) {
		first, second := &fleettest.Node{Name: "a"}, &fleettest.Node{Name: "a"} // same process, same boot ID
		connectTo(leader, first)
		defer first.Close()
		settle()
		connectTo(follower, second)
		settle()
		if err := first.Wait(); !errors.Is(err, ErrReplaced) {
			t.Errorf("the older stream ended by %v", err)
		}
		if nodes := leader.Nodes(); len(nodes) != 1 || !nodes[0].Connected {
			t.Errorf("the nodes are %+v", nodes)
		}
		back := &fleettest.Node{Name: "a"}
		connectTo(leader, back)
		defer back.Close()
		settle()
		if err := second.Wait(); !errors.Is(err, ErrReplaced) {
			t.Errorf("the stream at the follower ended by %v", err)
		}
		if nodes := leader.Nodes(); len(nodes) != 1 || !nodes[0].Connected {
			t.Errorf("the nodes are %+v", nodes)
		}
	})
}

func TestCopiedIdentityIsRejectedAtAnotherControl(t *testing.T) {
	withFollower(t, func(t *testing.T, leader, follower *Fleet, _ *link) {
		first := &fleettest.Node{Name: "a"}
		connectTo(leader, first)
		defer first.Close()
		settle()
		copied := fleettest.Open(follower.server("a"))
		copied.Send(&fleetv1.FromNode{Message: &fleetv1.FromNode_Hello{Hello: &fleetv1.Hello{Name: "a", BootId: "another"}}})
		copied.Receive()
		settle()
		if err := copied.Wait(); !errors.Is(err, ErrDuplicateIdentity) {
			t.Errorf("its stream ended by %v", err)
		}
	})
}

// After a power failure, the node's old connection to the other control node stays open until keepalive
// detects it.
func TestReturningNodeReplacesItsSilentStreamAtAnotherControl(t *testing.T) {
	for name, tt := range map[string]struct{ from, to int }{
		"follower to leader": {1, 0}, "leader to follower": {0, 1}, "follower to follower": {1, 2},
	} {
		t.Run(name, func(t *testing.T) {
			withFollower(t, func(t *testing.T, leader, follower *Fleet, _ *link) {
				third := newFleet(Options{})
				defer third.Close()
				l := connectFollower(leader, third, "c3")
				defer l.end()
				fleets := []*Fleet{leader, follower, third}
				lost := &fleettest.Node{Name: "a"}
				connectTo(fleets[tt.from], lost)
				advance(silenceTimeout + 2*heartbeatInterval)
				back := fleettest.Open(fleets[tt.to].server("a"))
				back.Send(&fleetv1.FromNode{Message: &fleetv1.FromNode_Hello{Hello: &fleetv1.Hello{Name: "a", BootId: "another"}}})
				if m := back.Receive(); m.GetWelcome() == nil {
					t.Errorf("signalled %v", m)
				}
				if err := lost.Wait(); !errors.Is(err, ErrReplaced) {
					t.Errorf("the silent stream ended by %v", err)
				}
				settle()
				if !leader.Connected("a") {
					t.Error("the node is away")
				}
				select {
				case <-back.Done():
					t.Errorf("the new stream ended by %v", back.Wait())
				default:
					back.Break()
				}
			})
		})
	}
}

func TestCopiedIdentityIsRejectedAtTheLeader(t *testing.T) {
	withFollower(t, func(t *testing.T, leader, follower *Fleet, _ *link) {
		first := &fleettest.Node{Name: "a"}
		connectTo(follower, first)
		defer first.Close()
		for range 8 { // the process is alive and sends its status
			advance(time.Second)
			first.Send(fleettest.Status(&fleetv1.Status{}))
		}
		settle()
		copied := fleettest.Open(leader.server("a"))
		copied.Send(&fleetv1.FromNode{Message: &fleetv1.FromNode_Hello{Hello: &fleetv1.Hello{Name: "a", BootId: "another"}}})
		if err := copied.Wait(); !errors.Is(err, ErrDuplicateIdentity) {
			t.Errorf("the second process's stream ended by %v", err)
		}
		settle()
		if !leader.Connected("a") {
			t.Error("the first process is away")
		}
	})
}

func TestLeaderDropsNodesThatAFollowerDrops(t *testing.T) {
	withFollower(t, func(t *testing.T, leader, follower *Fleet, _ *link) {
		there := &fleettest.Node{Name: "there"}
		connectTo(follower, there)
		settle()
		there.Close()
		settle()
		if nodes := leader.Nodes(); len(nodes) != 1 || nodes[0].Connected {
			t.Errorf("the nodes are %+v", nodes)
		}
		follower.Forget("there")
		settle()
		if nodes := leader.Nodes(); len(nodes) != 0 {
			t.Errorf("the nodes are %+v", nodes)
		}
	})
}

func TestCommandReachesANodeOfAFollower(t *testing.T) {
	withFollower(t, func(t *testing.T, leader, follower *Fleet, _ *link) {
		c := fleettest.Open(follower.server("there"))
		c.Send(fleettest.Hello("there", nil))
		c.Receive()
		settle()
		results := make(chan *fleetv1.NodeResult, 1)
		go func() {
			result, err := leader.SendCommand(t.Context(), "there", &fleetv1.NodeCommand{Head: []byte("GET / HTTP/1.1")})
			if err != nil {
				t.Error(err)
			}
			results <- result
		}()
		command := c.Receive().GetQuestion()
		if string(command.GetHead()) != "GET / HTTP/1.1" {
			t.Fatalf("the command is %v", command)
		}
		c.Send(&fleetv1.FromNode{Message: &fleetv1.FromNode_Answer{Answer: &fleetv1.NodeResult{Id: command.GetId(), Route: "/a"}}})
		if result := <-results; result.GetRoute() != "/a" {
			t.Errorf("the result is %v", result)
		}
		c.Break()
		settle()
		if _, err := leader.SendCommand(t.Context(), "there", &fleetv1.NodeCommand{}); !errors.Is(err, ErrNotConnected) {
			t.Errorf("got %v", err)
		}
	})
}

func TestFollowerGetsTheReasonForItsDisconnection(t *testing.T) {
	withFollower(t, func(t *testing.T, leader, follower *Fleet, l *link) {
		settle()
		if f := leader.Followers(); len(f) != 1 || f[0].ID != "c2/1" || f[0].Applied != 9 || !f[0].Complete {
			t.Errorf("the followers are %+v", f)
		}
		newer := connectFollower(leader, follower, "c2")
		settle()
		if cause := context.Cause(l.ctx); !errors.Is(cause, ErrSuperseded) {
			t.Errorf("the older stream ended by %v", cause)
		}
		leader.DisconnectFollowers()
		<-newer.done
		if cause := context.Cause(newer.ctx); !errors.Is(cause, ErrLeadershipLost) || len(leader.Followers()) != 0 {
			t.Errorf("the stream ended by %v", cause)
		}
	})
}

func TestReportAboutANodeFitsIntoOneMessage(t *testing.T) {
	const most = 4 << 20 // the control node's receive limit
	withFollower(t, func(t *testing.T, leader, follower *Fleet, l *link) {
		long := make([]byte, 3<<20)
		huge := &fleetv1.Release{Epoch: 1, Revision: 1, Digest: long, Signature: long}
		c := fleettest.Open(follower.server("there"))
		defer c.Break()
		c.Send(&fleetv1.FromNode{Message: &fleetv1.FromNode_Hello{Hello: &fleetv1.Hello{
			BootId: strings.Repeat("b", 3<<20), Version: string(long), Applied: huge,
		}}})
		c.Receive()
		c.Send(fleettest.Status(&fleetv1.Status{Applied: huge, Authority: long, Listen: string(long), Notes: []string{string(long), "x"}}))
		settle()
		for _, report := range follower.reports(nil, 0) {
			if size := proto.Size(report); size > most/4 {
				t.Errorf("what is newEvents of %s has %d bytes", report.GetName(), size)
			}
		}
		wait := sendCommand(t.Context(), leader, "there", "GET / HTTP/1.1")
		id := c.Receive().GetQuestion().GetId()
		c.Send(&fleetv1.FromNode{Message: &fleetv1.FromNode_Answer{Answer: &fleetv1.NodeResult{Id: id, Route: string(long)}}})
		if a, err := wait(); err != nil || proto.Size(a) > most/2 || a.GetReason() == "" {
			t.Errorf("the result has %d bytes, %v", proto.Size(a), err)
		}
	})
}

// Otherwise the leader would assume that every connecting control node runs the old release.
func TestFirstMessageOfAFollowerHasItsVersion(t *testing.T) {
	withFleet(t, Options{}, func(t *testing.T, leader *Fleet) {
		l := &link{up: make(chan *replicav1.FromFollower, 1), down: make(chan *replicav1.FromLeader)}
		l.ctx, l.cut = context.WithCancelCause(context.Background())
		l.up <- &replicav1.FromFollower{Message: &replicav1.FromFollower_Attendance{
			Attendance: &replicav1.Attendance{ServerId: "c2/1", CommandVersion: 7},
		}}
		ended := make(chan error, 1)
		go func() { ended <- leader.ServeFollower("c2", l.leaderEnd()) }()
		synctest.Wait()
		if got := leader.Followers(); len(got) != 1 || got[0].CommandVersion != 7 {
			t.Errorf("the followers are %+v", got)
		}
		l.cut(errCut)
		<-ended
	})
}
