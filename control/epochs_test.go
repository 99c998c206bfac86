package control

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// run starts a control node. The caller must stop it.
func run(t *testing.T, o Options) *Control {
	t.Helper()
	c, err := New(o)
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	return c
}

func stopAll(t *testing.T, c *Control, nodes ...*fleettest.Node) {
	t.Helper()
	if err := c.Stop(); err != nil {
		t.Fatal(err)
	}
	for _, n := range nodes {
		n.Wait()
	}
}

// loseDisk deletes everything in a data directory but the identity.
func loseDisk(t *testing.T, dir string) {
	t.Helper()
	entries, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range entries {
		if e.Name() == "identity" {
			continue
		}
		if err := os.RemoveAll(filepath.Join(dir, e.Name())); err != nil {
			t.Fatal(err)
		}
	}
}

func backupOf(t *testing.T, c *Control) []byte {
	t.Helper()
	var out bytes.Buffer
	if err := c.Backups.Write(t.Context(), &out); err != nil {
		t.Fatal(err)
	}
	return out.Bytes()
}

func restoreFrom(t *testing.T, c *Control, backup []byte) {
	t.Helper()
	r, _, err := c.Backups.Read(t.Context(), bytes.NewReader(backup), int64(len(backup)), nil)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.Backups.Restore(t.Context(), r); err != nil {
		t.Fatal(err)
	}
}

func awaitConverged(t *testing.T, c *Control) {
	t.Helper()
	testenv.Eventually(t, "every node serves the active revision", func() bool { return c.Status.Nodes().GetConverged() })
}

func TestNodesFollowEachRestoreOfABackup(t *testing.T) {
	t.Parallel()
	now := time.Now()
	for name, clocks := range map[string][3]time.Time{
		"right clock":             {now, now.Add(time.Minute), now.Add(2 * time.Minute)},
		"one moment at each boot": {now, now, now},
		"clock behind later":      {now, now.AddDate(-1, 0, 0), now.AddDate(-2, 0, 0)},
		"clock ahead at first":    {now, now.AddDate(1, 0, 0), now},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				o := optionsFor(t.TempDir())
				at := func(life int) *Control {
					o.Now = func() time.Time { return clocks[life] }
					return run(t, o)
				}
				c, n := at(0), &fleettest.Node{Name: "n1"}
				peer := enrol(t, c, "n1")
				n.Connect(serving(c, peer))
				testenv.Eventually(t, "n1 is connected", func() bool { return c.fleet.Connected("n1") })
				mustApply(t, c, document(1))
				backup := backupOf(t, c)
				for life := 1; life < len(clocks); life++ {
					mustApply(t, c, document(2))
					mustApply(t, c, document(3))
					stopAll(t, c, n)
					loseDisk(t, o.DataDir)
					c = at(life)
					restoreFrom(t, c, backup)
					n.Connect(serving(c, peer))
					awaitConverged(t, c)
				}
				stopAll(t, c, n)
			})
		})
	}
}

func TestForceSingleAndLostDiskBeginDifferentEpochs(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		o := optionsFor(t.TempDir())
		o.Now = newClock().Now // all epochs begin in the same second, so their order is random
		c, n := run(t, o), &fleettest.Node{Name: "n1"}
		mustApply(t, c, document(1))
		peer := enrol(t, c, "n1")
		backup := backupOf(t, c)
		stopAll(t, c)
		single := o
		single.Replication.ForceSingle = true
		c = run(t, single)
		n.Connect(serving(c, peer))
		testenv.Eventually(t, "n1 is connected", func() bool { return c.fleet.Connected("n1") })
		mustApply(t, c, document(2))
		stopAll(t, c, n)
		loseDisk(t, o.DataDir)
		c = run(t, o)
		restoreFrom(t, c, backup)
		n.Connect(serving(c, peer))
		awaitConverged(t, c)
		stopAll(t, c, n)
	})
}

// Replacing the disk with an older copy, without a restore, does not roll the nodes back. The advice in
// status works.
func TestApplyReplacesRevisionsThatControlLost(t *testing.T) {
	for name, act := range map[string]func(t *testing.T, c *Control) *operatorv1.ApplyResult{
		"the active document": func(t *testing.T, c *Control) *operatorv1.ApplyResult {
			result, _ := applyConfig(t, c, document(2), nil)
			return result
		},
		"another document": func(t *testing.T, c *Control) *operatorv1.ApplyResult { return mustApply(t, c, document(9)) },
		"a rollback": func(t *testing.T, c *Control) *operatorv1.ApplyResult {
			var s story
			result, err := c.Rollouts.Rollback(t.Context(), "admin", 1, nil, s.emit)
			if err != nil {
				t.Fatal(err)
			}
			return result
		},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				o := optionsFor(t.TempDir())
				c, n := run(t, o), &fleettest.Node{Name: "n1"}
				mustApply(t, c, document(1))
				mustApply(t, c, document(2))
				peer := enrol(t, c, "n1")
				stopAll(t, c)
				old := filepath.Join(t.TempDir(), "old")
				if err := os.CopyFS(old, os.DirFS(o.DataDir)); err != nil {
					t.Fatal(err)
				}
				c = run(t, o)
				n.Connect(serving(c, peer))
				testenv.Eventually(t, "n1 is connected", func() bool { return c.fleet.Connected("n1") })
				mustApply(t, c, document(3))
				lost := mustApply(t, c, document(4))
				stopAll(t, c, n)

				o.DataDir = old
				c = run(t, o)
				n.Connect(serving(c, peer))
				testenv.Eventually(t, "status names what is lost", func() bool {
					rows := c.Status.Nodes().GetNodes()
					return len(rows) == 1 && strings.Contains(rows[0].GetNote(), "the control node has lost the revisions after 2")
				})
				if n.Applied().GetRevision() != lost.GetRevision() {
					t.Fatalf("the node went back to revision %d by itself", n.Applied().GetRevision())
				}
				before := len(n.Log())
				result := act(t, c)
				if outcome := result.GetOutcome(); outcome != operatorv1.ApplyOutcome_APPLY_OUTCOME_APPLIED &&
					outcome != operatorv1.ApplyOutcome_APPLY_OUTCOME_UNCHANGED {
					t.Errorf("the result is %v", result)
				}
				awaitConverged(t, c)
				if got := len(n.Log()) - before; got != 2 {
					t.Errorf("control sent %v, want one offer and its commit", n.Log()[before:])
				}
				stopAll(t, c, n)
			})
		})
	}
}

func TestEmptyStoreOfAnOldClusterBeginsANewEpoch(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		o := optionsFor(t.TempDir())
		c := run(t, o)
		mustApply(t, c, document(1))
		first, _ := c.store.Next()
		stopAll(t, c)
		loseDisk(t, o.DataDir)
		o.Now = func() time.Time { return time.Now().Add(time.Minute) }
		c = run(t, o)
		if second, _ := c.store.Next(); second <= first {
			t.Errorf("epoch %d is followed by %d", first, second)
		}
		stopAll(t, c)
	})
}
