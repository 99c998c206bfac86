package control

import (
	"bytes"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control/nodes"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	"github.com/pyserve/pyserve/control/store"
	replicav1 "github.com/pyserve/pyserve/proto/pyserve/replica/v1"
)

func putEntry(t *testing.T, c *Control, key, value string) {
	t.Helper()
	if err := c.store.PutEntry(t.Context(), key, []byte(value), c.store.Entry(key)); err != nil {
		t.Fatal(err)
	}
}

func TestNodesReceiveCertificatesAndChallengesOnly(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		dir := t.TempDir()
		c := start(t, optionsFor(dir))
		n1 := &fleettest.Node{Name: "n1"}
		join(t, c, n1)
		for _, key := range []string{"certificate/a", "challenge/a", "acme/account/a", "secret/a", "dns/a"} {
			putEntry(t, c, key, "of "+key)
		}
		testenv.Eventually(t, "n1 uses the challenge", func() bool { return c.Issued.Progress("challenge/a").Using == 1 })
		n2 := &fleettest.Node{Name: "n2"}
		join(t, c, n2)
		testenv.Eventually(t, "n2 uses the challenge", func() bool { return c.Issued.Progress("challenge/a").Using == 2 })
		for _, n := range []*fleettest.Node{n1, n2} {
			if got := n.Issued(); len(got) != 2 || got["certificate/a"] != "of certificate/a" || got["challenge/a"] != "of challenge/a" {
				t.Errorf("%s has %v", n.Name, got)
			}
		}
		putEntry(t, c, "challenge/a", "")
		testenv.Eventually(t, "the challenge is removed", func() bool { return len(n1.Issued()) == 1 && len(n2.Issued()) == 1 })
		if p := c.Issued.Progress("challenge/a"); p.Using != 0 || len(p.Waiting) != 0 {
			t.Errorf("for a removed challenge, the progress is %+v", p)
		}
	})
}

func TestWaitsForNodesThatMayReconnect(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		var later atomic.Int64
		o := optionsFor(t.TempDir())
		o.Now = func() time.Time { return time.Now().Add(time.Duration(later.Load())) }
		c := start(t, o)
		n := &fleettest.Node{Name: "n1"}
		old := &fleettest.Node{Name: "old", WithoutIssued: true}
		join(t, c, n, old)
		putEntry(t, c, "challenge/a", "a")
		testenv.Eventually(t, "n1 uses the challenge", func() bool { return c.Issued.Progress("challenge/a").Using == 1 })
		if p := c.Issued.Progress("challenge/a"); len(p.Waiting) > 0 || !slices.Equal(p.Unsupported, []string{"old"}) {
			t.Errorf("the progress is %+v", p)
		}
		n.Close()
		if p := c.Issued.Progress("challenge/a"); !slices.Equal(p.Waiting, []string{"n1"}) {
			t.Errorf("when n1 has just disconnected, the progress is %+v", p)
		}
		later.Store(int64(nodes.ReconnectTime))
		if p := c.Issued.Progress("challenge/a"); len(p.Waiting) > 0 {
			t.Errorf("later, the progress is %+v", p)
		}
	})
}

func TestNodesOfAFollowerAreKnownWhenItHasReportedAll(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		o := optionsFor(t.TempDir())
		o.Now = newClock().Now // the leader expects a follower for only 1.5 s after its election
		c := start(t, o)
		putEntry(t, c, "challenge/a", "a")
		server := store.Server{ID: "c2/1", Name: "c2", RaftAddress: "127.0.0.1:7503", Endpoint: "127.0.0.1:7500", Joined: time.Now()}
		if err := c.store.Membership.PutServer(t.Context(), server); err != nil {
			t.Fatal(err)
		}
		if p := c.Issued.Progress("challenge/a"); !slices.Equal(p.Waiting, []string{"control c2"}) {
			t.Errorf("before the follower has connected, the progress is %+v", p)
		}
		say := connectFollower(t, c)
		say(&replicav1.FromFollower{Message: &replicav1.FromFollower_Node{Node: &replicav1.NodeReport{Name: "n2", Connected: true}}})
		if p := c.Issued.Progress("challenge/a"); !slices.Equal(p.Waiting, []string{"control c2"}) {
			t.Errorf("before the follower has reported all nodes, the progress is %+v", p)
		}
		say(&replicav1.FromFollower{
			Message: &replicav1.FromFollower_Attendance{Attendance: &replicav1.Attendance{ServerId: "c2/1", Complete: true}},
		})
		testenv.Eventually(t, "c2 and its node are known", func() bool {
			p := c.Issued.Progress("challenge/a")
			return len(p.Waiting) == 0 && slices.Equal(p.Unsupported, []string{"n2"})
		})
	})
}

// A restore starts a new epoch, in which change numbers from earlier epochs are meaningless.
func TestNodesConfirmEntriesAfterARestore(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		n := &fleettest.Node{Name: "n1"}
		join(t, c, n)
		mustApply(t, c, document(1))
		putEntry(t, c, "certificate/a", "old")
		var backup bytes.Buffer
		if err := c.Backups.Write(t.Context(), &backup); err != nil {
			t.Fatal(err)
		}
		putEntry(t, c, "certificate/a", "renewed")
		putEntry(t, c, "challenge/a", "open")
		restoration, _, err := c.Backups.Read(t.Context(), bytes.NewReader(backup.Bytes()), int64(backup.Len()), nil)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := c.Backups.Restore(t.Context(), restoration); err != nil {
			t.Fatal(err)
		}
		testenv.Eventually(t, "n1 confirms the challenge again", func() bool { return c.Issued.Progress("challenge/a").Using == 1 })
		putEntry(t, c, "certificate/b", "new")
		testenv.Eventually(t, "n1 confirms a new certificate", func() bool { return c.Issued.Progress("certificate/b").Using == 1 })
		if got := n.Issued(); got["certificate/a"] != "renewed" || got["challenge/a"] != "open" || len(got) != 3 {
			t.Errorf("n1 has %v", got)
		}
	})
}
