package store

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

func TestJoinedStoreHasTheWholeState(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := newTrio(t, "c1")
		first := c.get("c1")
		for _, text := range []string{"one", "two", "three"} {
			mustCommit(t, first, map[string]string{"a": text}, text)
		}
		if err := first.PutNode(t.Context(), Node{Name: "n1", Enrolled: someTime}); err != nil {
			t.Fatal(err)
		}
		c.join("c2")
		c.join("c3")
		for _, name := range []string{"c2", "c3"} {
			s := c.get(name)
			if s.Active().Number != 3 || string(s.Active().Document) != "three" || len(s.Nodes()) != 1 || len(s.Revisions()) != 3 {
				t.Errorf("%s is at %+v", name, s.Active())
			}
			if leader, ok := s.Replica.Leader(); !ok || leader.Name != "c1" || leader.Endpoint != "c1:2" {
				t.Errorf("%s reports the leader %+v", name, leader)
			}
		}
		if voters := c.leader().Replica.Voters(); len(voters) != 3 {
			t.Errorf("the voters are %v", voters)
		}
	})
}

// The history is longer than the log, so both a new replica and one that was offline receive a snapshot.
func TestJoinAndReturnBySnapshot(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c := newTrio(t, "c1", "c2", "c3")
		c.stop("c3")
		for i := range 3 * snapshotEntries {
			c.commit(map[string]string{"a": fmt.Sprint(i)}, fmt.Sprint(i))
		}
		leader := c.leader()
		if err := leader.Replica.engine.raft.Snapshot().Error(); err != nil {
			t.Fatal(err)
		}
		if first, err := leader.Replica.storage.FirstIndex(); err != nil || first < snapshotEntries {
			t.Fatalf("the log still begins at %d, %v", first, err)
		}
		last := leader.Active().Number
		fresh := c.join("c4")
		if fresh.Active() == nil || fresh.Active().Number != last || len(fresh.Replica.Servers()) != 4 {
			t.Errorf("the joiner is at %+v with %v", fresh.Active(), fresh.Replica.Servers())
		}
		back := c.open("c3", "")
		testenv.Eventually(t, "c3 has caught up", func() bool { return back.Active() != nil && back.Active().Number == last })
		// State from a snapshot survives a restart.
		c.stop("c4")
		again := c.open("c4", "")
		testenv.Eventually(t, "c4 is as it was", func() bool { return again.Active() != nil && again.Active().Number == last })
		c.commit(map[string]string{"a": "more"}, "more")
		testenv.Eventually(t, "c4 follows", func() bool { return again.Active().Number == last+1 })
	})
}

func TestFollowerForwardsWritesToTheLeader(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := newTrio(t, "c1", "c2")
		if err := c.get("c2").PutNode(t.Context(), Node{Name: "n1", Enrolled: someTime}); err != nil {
			t.Fatal(err)
		}
		if _, ok := c.get("c1").Node("n1"); !ok {
			t.Error("the leader does not know the node")
		}
	})
}

func TestNewLeaderIsElectedWhenTheLeaderStops(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c := newTrio(t, "c1", "c2", "c3")
		c.commit(map[string]string{"a": "one"}, "one")
		c.stop("c1")
		next := c.leader()
		if next.Active().Number != 1 {
			t.Fatalf("the new leader is at %+v", next.Active())
		}
		c.commit(map[string]string{"a": "two"}, "two")
		back := c.open("c1", "")
		testenv.Eventually(t, "c1 caught up", func() bool { return back.Active() != nil && back.Active().Number == 2 })
		if back.IsLeader() {
			t.Error("who came back leads")
		}
	})
}

func TestReplicaWithAFullDiskYieldsTheElection(t *testing.T) {
	for range 8 { // the election's winner is random
		testenv.Bubble(t, func(t *testing.T) {
			c := newTrio(t, "c1", "c2", "c3")
			c.commit(map[string]string{"a": "one"}, "one")
			testenv.Eventually(t, "all logs are equal", func() bool {
				return c.get("c1").Active() != nil && c.get("c2").Active() != nil && c.get("c3").Active() != nil
			})

			leader := c.nameOf(c.leader())
			full := c.get(map[string]string{"c1": "c2", "c2": "c3", "c3": "c1"}[leader])
			c.stop(leader)
			full.Replica.storage.recordFailure(errors.New("no space left on device"))
			if c.leader() == full {
				t.Error("the replica with the full disk was elected")
			}
		})
	}
}

func TestLeadershipTransferNeedsNoElectionTimeout(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := newTrio(t, "c1", "c2", "c3")
		old := c.get("c1")
		if err := old.Replica.TransferLeadership(t.Context()); err != nil {
			t.Fatal(err)
		}
		if next := c.leader(); next == old {
			t.Error("the same one leads")
		}
		if err := old.Replica.TransferLeadership(t.Context()); err != nil {
			t.Errorf("who does not lead: %v", err)
		}
	})
}

func TestLeadershipTransferSkipsStoppedControls(t *testing.T) {
	t.Parallel()
	for _, gone := range []string{"c2", "c3"} {
		t.Run(gone, func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				c := newTrio(t, "c1", "c2", "c3")
				c.commit(map[string]string{"a": "one"}, "one")
				old := c.get("c1")
				c.stop(gone)
				if err := old.Replica.TransferLeadership(t.Context()); err != nil {
					t.Fatal(err)
				}
				if next := c.leader(); next == old {
					t.Error("the same one leads")
				}
			})
		})
	}
}

func TestWithoutAMajorityReadsWorkAndWritesFail(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c := newTrio(t, "c1", "c2", "c3")
		c.commit(map[string]string{"a": "one"}, "one")
		testenv.Eventually(t, "c2 has it", func() bool { return c.get("c2").Active() != nil })
		c.stop("c1")
		c.stop("c3")
		left := c.get("c2")
		testenv.Eventually(t, "c2 sees no leader", func() bool { _, ok := left.Replica.Leader(); return !ok })
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond+time.Microsecond) // between two attempts
		defer cancel()
		err := left.PutNode(ctx, Node{Name: "n1", Enrolled: someTime})
		if err == nil || !strings.Contains(err.Error(), "no leader; nothing was changed") {
			t.Errorf("got %v", err)
		}
		if left.Active().Number != 1 {
			t.Errorf("it is at %+v", left.Active())
		}
	})
}

func TestEmptyDiskReplacesTheServerOfTheSameName(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := newTrio(t, "c1", "c2", "c3")
		old := c.get("c3").Replica.ID()
		c.stop("c3")
		delete(c.dirs, "c3")
		fresh := c.join("c3")
		if fresh.Replica.ID() == old {
			t.Error("an empty disk votes as the one that was lost")
		}
		if servers := c.leader().Replica.Servers(); len(servers) != 3 {
			t.Errorf("the servers are %+v", servers)
		}
		if voters := c.leader().Replica.Voters(); len(voters) != 3 {
			t.Errorf("the voters are %v", voters)
		}
	})
}

func TestRemovedServerHasNoVote(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := newTrio(t, "c1", "c2", "c3")
		leader := c.leader()
		c.stop("c2")
		c.stop("c3")
		c.open("c2", "")
		testenv.Eventually(t, "c3 is removed", func() bool { return c.leader().Membership.Remove(t.Context(), "c3") == nil })
		if err := c.leader().Membership.Remove(t.Context(), "c3"); !errors.Is(err, ErrServerNotFound) {
			t.Errorf("a second time: %v", err)
		}
		if err := leader.Membership.Remove(t.Context(), c.nameOf(c.leader())); err == nil {
			t.Error("the leader removed itself")
		}
		if voters := c.leader().Replica.Voters(); len(voters) != 2 {
			t.Errorf("the voters are %v", voters)
		}
	})
}

func TestServerNamesAreUnique(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := newTrio(t, "c1")
		err := c.get("c1").Membership.PutServer(t.Context(), c.server("c1", "other"))
		if err == nil || !strings.Contains(err.Error(), "already") {
			t.Errorf("got %v", err)
		}
	})
}

func TestReplicaRejoinsAfterARestart(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c := newTrio(t, "c1", "c2", "c3")
		for name := range c.dirs {
			c.stop(name)
		}
		done := make(chan struct{})
		for name := range c.dirs {
			go func() {
				defer func() { done <- struct{}{} }()
				c.open(name, "")
			}()
		}
		for range c.dirs {
			<-done
		}
		c.commit(map[string]string{"a": "one"}, "one")
	})
}

func TestAddressInUseFailsOnlyTheJoin(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := newTrio(t, "c1")
		l, err := c.network.Listen("c1:1")
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		if err := c.get("c1").Membership.Admit(t.Context(), c.server("c2", "c2/1")); err == nil ||
			!strings.Contains(err.Error(), "in use") {
			t.Errorf("got %v", err)
		}
		mustCommit(t, c.get("c1"), map[string]string{"a": "one"}, "one")
	})
}

func TestSameRequestCommitsOnce(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c := newTrio(t, "c1", "c2", "c3")
		p := proposal(c.leader(), routes(t, map[string]string{"a": "one"}), "one")
		p.Request = NewRequestID()
		first, err := c.leader().Commit(t.Context(), p)
		if err != nil {
			t.Fatal(err)
		}
		c.commit(map[string]string{"a": "two"}, "two")
		c.stop(c.nameOf(c.leader()))
		again, err := c.leader().Commit(t.Context(), p)
		if err != nil || again.Number != first.Number || again.Active {
			t.Errorf("got %+v, %v", again, err)
		}
		if n := len(c.leader().Revisions()); n != 2 {
			t.Errorf("there are %d revisions", n)
		}
	})
}

func TestOnlyTheLastResultsAreKept(t *testing.T) {
	var r results
	first := NewRequestID()
	r.add(result{first, 1})
	r.add(result{first, 2})
	if r.known[first] != 1 || len(r.order) != 1 {
		t.Errorf("an id that was known is kept as %d", r.known[first])
	}
	for i := range maxResults {
		r.add(result{NewRequestID(), uint64(i)})
	}
	if _, known := r.known[first]; known || len(r.order) != maxResults || len(r.known) != maxResults {
		t.Errorf("%d are kept, the first among them: %v", len(r.order), known)
	}
}

func TestServersAndResultsSurviveASnapshot(t *testing.T) {
	s := newState()
	for _, name := range []string{"c1", "c2"} {
		server := Server{
			ID: name + "/1", Name: name, RaftAddress: "a:1", Endpoint: "a:2", GossipAddress: "a:3",
			Version: "v", Joined: someTime,
		}
		if err := s.putServer(server.toProto()); err != nil {
			t.Fatal(err)
		}
	}
	done := result{NewRequestID(), 7}
	s.results.add(done)
	back, err := readSnapshot(bytes.NewReader(written(t, s)), nil)
	if err != nil {
		t.Fatal(err)
	}
	if len(back.servers) != 2 || back.servers["c2/1"] != s.servers["c2/1"] {
		t.Errorf("the servers are %+v", back.servers)
	}
	if back.results.known[done.id] != 7 || len(back.results.order) != 1 {
		t.Errorf("the results are %+v", back.results)
	}
}

func TestForceSingleRecoversFromALostMajority(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c := newTrio(t, "c1", "c2", "c3")
		c.commit(map[string]string{"a": "one"}, "one")
		testenv.Eventually(t, "c2 has it", func() bool { return c.get("c2").Active() != nil })
		for _, name := range []string{"c1", "c2", "c3"} {
			c.stop(name)
		}
		o := c.options("c2", "")
		o.ForceSingle = true
		s, err := Open(t.Context(), o)
		if err != nil {
			t.Fatal(err)
		}
		c.stores["c2"] = s
		if voters := s.Replica.Voters(); len(voters) != 1 || voters[0] != s.Replica.ID() {
			t.Errorf("the voters are %v", voters)
		}
		err = s.RaiseEpoch(t.Context(), 2, func(epoch uint64, active *Snapshot) *fleetv1.Release {
			return releaseOf(epoch, active.Number, active.Bundle)
		})
		if err != nil {
			t.Fatal(err)
		}
		if active := s.Active(); active.Release.GetEpoch() != 2 || active.Number != 1 {
			t.Errorf("active is %+v", active.Release)
		}
		mustCommit(t, s, map[string]string{"a": "two"}, "two")
		// The remaining control nodes rejoin with empty disks.
		delete(c.dirs, "c1")
		if fresh := c.join("c1"); fresh.Active().Number != 2 {
			t.Errorf("c1 is at %+v", fresh.Active())
		}
	})
}

func TestEpochNeverDecreases(t *testing.T) {
	s := newState()
	b := routes(t, map[string]string{"a": "one"})
	if err := s.apply(commitOf(t, s, b, "")); err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]*storev1.RaiseEpoch{
		"the same":       {Epoch: 1, Release: releaseOf(1, 1, b)},
		"no release":     {Epoch: 2},
		"another one":    {Epoch: 2, Release: releaseOf(2, 2, b)},
		"another bundle": {Epoch: 2, Release: releaseOf(2, 1, routes(t, nil))},
		"of another":     {Epoch: 2, Release: releaseOf(3, 1, b)},
	} {
		if err := s.apply(&storev1.Command{Action: &storev1.Command_RaiseEpoch{RaiseEpoch: c}}); err == nil {
			t.Errorf("%s: raised", name)
		}
	}
	if s.epoch != 1 || s.active.Release.GetEpoch() != 1 {
		t.Errorf("the epoch is %d", s.epoch)
	}
}

type slowDisk struct {
	disk
	takes time.Duration
}

func (d *slowDisk) SetUint64([]byte, uint64) error {
	time.Sleep(d.takes)
	return nil
}

func (d *slowDisk) GetUint64([]byte) (uint64, error) { return 0, errors.New("not found") }
func (d *slowDisk) Close() error                     { return nil }

// writeSlowly writes repeatedly to a disk with the given latency and returns the resulting reports.
func writeSlowly(t *testing.T, takes time.Duration) (reported []error) {
	testenv.Bubble(t, func(t *testing.T) {
		s := newStorage(&slowDisk{takes: takes}, Options{
			OnDiskHang: func(err error) { reported = append(reported, err) }, DiskHangTimeout: 10 * time.Second,
		})
		for range 10 {
			if err := s.SetUint64([]byte("LastVoteTerm"), 1); err != nil {
				t.Error(err)
			}
		}
		close(s.closing)
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	})
	return reported
}

func TestDiskHangIsReportedOnce(t *testing.T) {
	reported := writeSlowly(t, 12*time.Second)
	if len(reported) != 1 || !strings.Contains(reported[0].Error(), "disk write blocked for 10s") {
		t.Errorf("reported %v", reported)
	}
}

func TestSuspendedProcessIsNotAHangingDisk(t *testing.T) {
	if delayed(1100*time.Millisecond, time.Second) || !delayed(time.Minute, time.Second) {
		t.Error("a check after a minute without any must not count, and one that is on time must")
	}
}

func TestSlowDiskIsNotReported(t *testing.T) {
	if reported := writeSlowly(t, 9*time.Second); len(reported) > 0 {
		t.Errorf("reported %v", reported)
	}
}

func TestStartWithoutALeaderRestoresCommittedEntries(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := newTrio(t, "c1", "c2", "c3")
		mustCommit(t, c.leader(), map[string]string{"a": "one"}, "one")
		if err := c.leader().PutNode(t.Context(), Node{Name: "n1", Enrolled: someTime}); err != nil {
			t.Fatal(err)
		}
		testenv.Eventually(t, "c3 has it", func() bool { _, ok := c.get("c3").Node("n1"); return ok })
		for _, name := range []string{"c1", "c2", "c3"} {
			c.stop(name)
		}
		o := c.options("c3", "")
		o.Logger, o.RaftTimeout = slog.New(slog.DiscardHandler), DefaultRaftTimeout
		r := &Replica{options: o, now: o.Now, logger: o.Logger}
		s := &Store{Replica: r}
		defer s.Close()
		members, err := r.load()
		if err != nil {
			t.Fatal(err)
		}
		s.machine = r.machine
		nobodyLeads, cancel := context.WithCancel(t.Context())
		cancel()
		if err := r.startRaft(nobodyLeads, members); !errors.Is(err, context.Canceled) {
			t.Fatal(err)
		}
		if _, known := s.Node("n1"); !known || s.Active() == nil || s.Active().Number != 1 {
			t.Errorf("it shows %v, and the node %t", s.Active(), known)
		}
	})
}
