package control

import (
	"fmt"
	"slices"
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control/judge"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func TestHistoryKeepsRolledBackRevisions(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		verdict := verdictOf(judge.Worse, "it fails")
		c, nodes := fourNodes(t, t.TempDir(), verdict)
		applyConfig(t, c, document(1, 2), &operatorv1.ApplyOptions{Strategy: inWaves.GetStrategy(), Message: "first"})
		awaitReturn(t, c, nodes...)
		result, err := c.Rollouts.Rollback(t.Context(), "admin", 2, nil, new(story).emit)
		if err != nil {
			t.Fatal(err)
		}
		checkOutcome(t, result, refused, 1, "revision 2 was rolled back")

		verdict.Store(&judge.Result{Verdict: judge.Inconclusive})
		applyConfig(t, c, document(1, 3), &operatorv1.ApplyOptions{Strategy: inWaves.GetStrategy(), Message: "second", Detach: true})
		if _, err := c.Waves.Change(t.Context(), operatorv1.RolloutAction_ROLLOUT_ACTION_ABORT); err != nil {
			t.Fatal(err)
		}
		verdict.Store(&judge.Result{Verdict: judge.NotWorse})
		result, _ = applyConfig(t, c, document(1, 4), inWaves)
		checkOutcome(t, result, appliedOutcome, 4, "")

		rows, err := c.Waves.RolledBack(0)
		if err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, r := range rows {
			got = append(got, fmt.Sprintf("%s %s: %s", r.GetRevision().GetMessage(), r.GetState(), r.GetReason()))
		}
		if want := []string{"second aborted: a user aborted the rollout", "first rolled_back: it fails"}; !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
		if result, err = c.Rollouts.Rollback(t.Context(), "admin", 0, nil, new(story).emit); err != nil {
			t.Fatal(err)
		}
		revisions := c.Revisions.List(0)
		if got, want := result.GetDigest(), revisions[len(revisions)-1].GetDigest(); got != want {
			t.Errorf("digest after a plain rollback: got %s, want %s of revision 1", got, want)
		}
	})
}
