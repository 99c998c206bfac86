package control

import (
	"bytes"
	"context"
	"log/slog"
	"strings"
	"sync"
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv"
	replicav1 "github.com/pyserve/pyserve/proto/pyserve/replica/v1"
)

// follower is the leader's side of a follower's stream.
type follower struct {
	ctx      context.Context
	messages chan *replicav1.FromFollower
}

func (f *follower) Context() context.Context         { return f.ctx }
func (f *follower) Send(*replicav1.FromLeader) error { return nil }
func (f *follower) Recv() (*replicav1.FromFollower, error) {
	select {
	case m := <-f.messages:
		return m, nil
	case <-f.ctx.Done():
		return nil, context.Cause(f.ctx)
	}
}

// connectFollower connects the follower c2 to c until the test ends. It returns a function that sends
// messages as c2.
func connectFollower(t *testing.T, c *Control) func(*replicav1.FromFollower) {
	t.Helper()
	ctx, end := context.WithCancel(t.Context())
	f := &follower{ctx: ctx, messages: make(chan *replicav1.FromFollower)}
	var serving sync.WaitGroup
	serving.Go(func() { c.Replicas.ServeFollower("c2", f) })
	t.Cleanup(func() {
		end()
		serving.Wait()
	})
	send := func(m *replicav1.FromFollower) {
		select {
		case f.messages <- m:
		case <-ctx.Done():
		}
	}
	send(&replicav1.FromFollower{
		Message: &replicav1.FromFollower_Attendance{Attendance: &replicav1.Attendance{ServerId: "c2/1", Complete: true}},
	})
	testenv.Eventually(t, "c2 is connected", func() bool { return len(c.fleet.Followers()) > 0 })
	return send
}

func leftAt(name string) *replicav1.FromFollower {
	return &replicav1.FromFollower{Message: &replicav1.FromFollower_Node{Node: &replicav1.NodeReport{Name: name, Left: true}}}
}

// logLines is a log that is safe for concurrent use.
type logLines struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (l *logLines) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

func (l *logLines) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

func (l *logLines) has(text string) bool { return strings.Contains(l.String(), text) }

func TestLeaderStoresDeparturesOfOtherControlsNodes(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		enrol(t, c, "n1")
		enrol(t, c, "n2")
		send := connectFollower(t, c)
		send(leftAt("n1"))
		testenv.Eventually(t, "n1 is stored as left", func() bool { n, _ := c.store.Node("n1"); return n.Left })
		if n, _ := c.store.Node("n2"); n.Left {
			t.Error("so is n2")
		}
	})
}

// Without a quorum, writes block. The former leader must still notice that it has lost leadership.
func TestBlockedWriteDoesNotHideTheLossOfLeadership(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		log, o := &logLines{}, optionsFor(t.TempDir())
		o.Logger = slog.New(slog.NewTextHandler(log, nil))
		c := start(t, o)
		enrol(t, c, "n1")
		testenv.Eventually(t, "the control leads", func() bool { return log.has("this control node is now the leader") })
		defer c.Nodes.Freeze()()
		send := connectFollower(t, c)
		send(leftAt("n1"))
		send(leftAt("n1")) // the leader reads the first message
		if err := c.store.Close(); err != nil {
			t.Fatal(err)
		}
		send(leftAt("n1")) // a closed store signals no change
		testenv.Eventually(t, "the loss of leadership is noticed", func() bool { return log.has("this control node is no longer the leader") })
	})
}
