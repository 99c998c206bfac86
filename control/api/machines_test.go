package api

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/cluster/testenv/memnet"
	"github.com/pyserve/pyserve/control"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/journal"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	"github.com/pyserve/pyserve/control/problems"
	"github.com/pyserve/pyserve/control/standby"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func (m *member) mustApply(t *testing.T, path string) {
	t.Helper()
	result, err := applyPath(t, m.operators(t), path)
	if result.GetOutcome() != operatorv1.ApplyOutcome_APPLY_OUTCOME_APPLIED {
		t.Fatalf("apply %s at %s = %v, %v", path, m.name, result, err)
	}
}

// awaitProblem waits for a problem, and returns its message.
func (m *member) awaitProblem(t *testing.T, kind, subject string) (message string) {
	t.Helper()
	testenv.Poll(t, time.Minute, time.Second, "problem "+kind, func() string {
		findings := m.control.Problems(t.Context(), nil)
		for _, f := range findings {
			if f.GetKind() == kind && f.GetSubject() == subject {
				message = f.GetTitle() + ": " + f.GetDetail()
				return ""
			}
		}
		return fmt.Sprint("the problems are ", findings)
	})
	return message
}

// inTurn returns the addresses of the members, one per call.
func inTurn(members ...*member) func() string {
	i := -1
	return func() string {
		i++
		return members[i%len(members)].address
	}
}

func TestControlAtAnotherOnesAddressDoesNotVoteTwice(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c1, c2, c3 := newCluster(t)
		c3.stop()
		c1.mustApply(t, "/confirmed")
		c2.stop()
		c1.stop()

		c3, err := startMemberAt(t, c1.host, c3.dir, "c3", nil, "")
		if err != nil {
			t.Fatal(err)
		}
		if pause(10 * time.Second); c3.control.Leadership.IsLeader() {
			t.Error("c3 leads alone")
		}

		if _, err := startMemberAt(t, c2.host, c2.dir, "c2", nil, ""); err != nil {
			t.Fatal(err)
		}
		testenv.Eventually(t, "c3 has the confirmed revision", func() bool {
			return c3.control.Status.Nodes().GetRevision() == 1
		})
	})
}

func TestNewcomerAtALostVotersAddressCountsOnce(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c1, c2, c3 := newCluster(t)
		c3.stop()
		if _, err := startMemberAt(t, c3.host, t.TempDir(), "c4", c1, ""); err != nil {
			t.Fatal(err)
		}
		if got := c1.awaitProblem(t, problems.Replication, "c3"); !strings.Contains(got, "another control node, c4") {
			t.Errorf("problem = %q, want it to name c4", got)
		}

		c2.stop()
		if result, err := applyPath(t, c1.operators(t), "/"); err == nil {
			t.Errorf("two of four voters confirmed %v", result)
		}
	})
}

func TestFollowerThatIsCutOffReleasesItsNodes(t *testing.T) {
	for name, cut := range map[string]func(c3 *member){
		"from the other control nodes": func(c3 *member) {
			for _, other := range []string{"10.0.0.1", "10.0.0.2"} {
				c3.network.Block(c3.host, other)
				c3.network.Block(other, c3.host)
			}
		},
		"at its Raft port": func(c3 *member) { c3.network.Block(memnet.Any, c3.raft) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			testenv.Bubble(t, func(t *testing.T) {
				c1, _, c3 := newCluster(t)
				n := &fleettest.Node{Name: "n1"}
				c1.roam(t, n, inTurn(c3, c1))
				pause(time.Second)
				c1.mustApply(t, "/1")

				cut(c3)
				pause(10 * time.Second)
				c1.mustApply(t, "/2")
				if got := n.Applied().GetRevision(); got != 2 {
					t.Errorf("n1 serves revision %d, want 2", got)
				}
			})
		})
	}
}

func TestBlockedRaftPortIsNamed(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c1, _, c3 := newCluster(t)
		c3.network.Block(memnet.Any, c3.raft)
		if got := c1.awaitProblem(t, problems.Replication, "c3"); !strings.Contains(got, c3.raft) {
			t.Errorf("problem = %q, want it to name %s", got, c3.raft)
		}
	})
}

func TestApplyFinishesWhenANodeChangesFollower(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c1, c2, c3 := newCluster(t)
		var armed atomic.Bool
		moving := &fleettest.Node{Name: "n1", Refuse: func(*fleetv1.Release) []*fleetv1.Refusal {
			if armed.Swap(false) {
				c2.network.Block(clientHost, c2.address)
			}
			return nil
		}}
		c1.roam(t, moving, inTurn(c2, c3))
		c1.roam(t, &fleettest.Node{Name: "n2"}, inTurn(c3))
		pause(time.Second)
		c1.mustApply(t, "/1")

		armed.Store(true)
		began := time.Now()
		c1.mustApply(t, "/2")
		if took := time.Since(began); took > 5*time.Second {
			t.Errorf("the apply took %s, want at most 5s", took)
		}
	})
}

// expecting makes a join carry --bootstrap-expect.
func expecting(n uint32) func(*control.Options) {
	return func(o *control.Options) {
		join := o.Replication.Join
		o.Replication.Join = func(ctx context.Context, m *fleetv1.JoinRequest) (*fleetv1.JoinResponse, error) {
			m.Expect = n
			return join(ctx, m)
		}
	}
}

func TestNewMachineReplacesALostVoter(t *testing.T) {
	testenv.Long(t, "simulates many minutes of heartbeats")
	for name, test := range map[string]struct {
		expect        uint32
		before, after time.Duration // the join
		want          string
	}{
		"long after the loss":        {3, 5*time.Minute + time.Second, 0, "c1 c2 c4"},
		"soon after the loss":        {3, time.Minute, 4*time.Minute + 10*time.Second, "c1 c2 c4"},
		"during a reboot":            {3, time.Minute, time.Minute, "c1 c2 c3 c4"},
		"without --bootstrap-expect": {0, 5*time.Minute + time.Second, 10 * time.Second, "c1 c2 c3 c4"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			testenv.Bubble(t, func(t *testing.T) {
				c1, c2, c3 := newCluster(t, func(o *control.Options) { o.Replication.Timeout = 3 * time.Second })
				c3.stop()
				pause(test.before)
				c1.awaitProblem(t, problems.QuorumAtRisk, "c3")
				newMember(t, "c4", c2, expecting(test.expect))
				pause(test.after)

				var names []string
				for _, c := range c1.control.Status.Controls() {
					names = append(names, c.GetName())
				}
				if got := strings.Join(names, " "); got != test.want {
					t.Fatalf("control nodes = %s, want %s", got, test.want)
				}

				events, _ := c1.control.Journal.Recent(100)
				hasEvent := slices.ContainsFunc(events, func(e journal.Event) bool { return e.Kind == journal.ControlRemoved })
				audited := slices.ContainsFunc(c1.entries(t), func(e *operatorv1.AuditEntry) bool {
					return e.GetMethod() == "RemoveControl" && strings.Contains(e.GetWhat(), "c3")
				})
				if removed := len(names) == 3; hasEvent != removed || audited != removed {
					t.Errorf("event = %t, audit entry = %t, want %t", hasEvent, audited, removed)
				}
			})
		})
	}
}

// restoreElsewhere restores a backup of c1 on a new machine with a copy of its identity. before runs
// after the backup.
func restoreElsewhere(t *testing.T, c1 *member, before func()) *member {
	t.Helper()
	var backup bytes.Buffer
	if err := c1.control.Backups.Write(t.Context(), &backup); err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	keys := os.DirFS(filepath.Join(c1.dir, identity.DirectoryName))
	if err := os.CopyFS(filepath.Join(dir, identity.DirectoryName), keys); err != nil {
		t.Fatal(err)
	}
	before()
	pause(time.Second)

	restored, err := startMemberIn(t, dir, "c1", nil, "")
	if err != nil {
		t.Fatal(err)
	}
	r, _, err := restored.control.Backups.Read(t.Context(), bytes.NewReader(backup.Bytes()), int64(backup.Len()), nil)
	if err == nil {
		_, err = restored.control.Backups.Restore(t.Context(), r)
	}
	if err != nil {
		t.Fatal(err)
	}
	return restored
}

func TestRestoredControlTakesOverOnlyFromALostCluster(t *testing.T) {
	for _, lost := range []bool{true, false} {
		t.Run(fmt.Sprint("lost=", lost), func(t *testing.T) {
			t.Parallel()
			testenv.Bubble(t, func(t *testing.T) {
				c1, c2, c3 := newCluster(t)
				var address sync.Map
				address.Store("control", c1.address)
				n := &fleettest.Node{Name: "n1"}
				c1.roam(t, n, func() string {
					current, _ := address.Load("control")
					return current.(string)
				})
				pause(time.Second)
				c1.mustApply(t, "/1")
				epoch := n.Applied().GetEpoch()

				restored := restoreElsewhere(t, c1, func() {
					if lost {
						c3.stop()
						c2.stop()
						c1.stop()
					}
				})
				address.Store("control", restored.address)
				c1.network.Block(clientHost, c1.address)
				pause(10 * time.Second)
				if moved := n.Applied().GetEpoch() != epoch; moved != lost {
					t.Fatalf("n1 follows the restored control node = %t, want %t", moved, lost)
				}
				if lost {
					return
				}

				if got := restored.awaitProblem(t, problems.RestoredCopy, ""); !strings.Contains(got, "pyservectl cluster take-over") {
					t.Errorf("problem = %q, want the command that takes over", got)
				}
				_, _, request := restored.enrollWithRequest(t, "test") // with the copy's token
				_, err := restored.control.Nodes.Enroll(t.Context(), c1.token(t, control.JoinTokenFile), "n2", request)
				if !errors.Is(err, standby.ErrOriginalNode) {
					t.Errorf("Enroll with the original's token = %v, want %v", err, standby.ErrOriginalNode)
				}
				original, _ := c1.control.Gossip()
				if copied, _ := restored.control.Gossip(); bytes.Equal(copied.Keys[0], original.Keys[0]) {
					t.Error("the copy has the gossip key of the original")
				}

				access := operatorv1.NewAccessClient(restored.operator(t))
				if m, err := access.TakeOver(deadline(t), &operatorv1.TakeOverRequest{}); !m.GetChanged() {
					t.Fatalf("TakeOver = %v, %v", m, err)
				}
				testenv.Eventually(t, "n1 follows", func() bool { return n.Applied().GetEpoch() != epoch })
				if now, _ := restored.control.Gossip(); !bytes.Equal(now.Keys[0], original.Keys[0]) {
					t.Error("the restored cluster lacks the gossip key of its nodes")
				}
			})
		})
	}
}
