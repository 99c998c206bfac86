package control

import (
	"fmt"
	"slices"
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control/apply"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	"github.com/pyserve/pyserve/control/store"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func rollback(t *testing.T, c *Control, number uint64, o *operatorv1.ApplyOptions) (*operatorv1.ApplyResult, story) {
	t.Helper()
	var s story
	result, err := c.Rollouts.Rollback(t.Context(), "admin", number, o, s.emit)
	if err != nil {
		t.Fatal(err)
	}
	return result, s
}

func TestRollbackCreatesRevisionWithOldContent(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		n1 := &fleettest.Node{Name: "n1"}
		join(t, c, n1)
		first := mustApply(t, c, document(1))
		mustApply(t, c, document(1, 2))

		result, events := rollback(t, c, 0, nil)
		checkOutcome(t, result, operatorv1.ApplyOutcome_APPLY_OUTCOME_APPLIED, 3, "")
		if result.GetDigest() != first.GetDigest() {
			t.Errorf("the digest is %s, that of revision 1 was %s", result.GetDigest(), first.GetDigest())
		}
		if removed := events.of("removed"); !slices.Equal(removed, []string{"route /p2"}) {
			t.Errorf("the events are %v", events)
		}
		checkRevision(t, c, 3, n1)
		newest := c.Revisions.List(1)[0]
		if newest.GetMessage() != "rollback to revision 1" || newest.GetParent() != 2 ||
			newest.GetAuthor() != "admin" || !newest.GetActive() || !newest.GetWhole() {
			t.Errorf("the history has %v", newest)
		}
		if document, revision, _, err := c.Revisions.Document(0); err != nil || revision != 3 ||
			string(document) != string(documentOf(t, c, 1)) {
			t.Errorf("the document of revision %d is %q, %v", revision, document, err)
		}
		result, _ = rollback(t, c, 0, &operatorv1.ApplyOptions{Message: "on again"})
		checkOutcome(t, result, operatorv1.ApplyOutcome_APPLY_OUTCOME_APPLIED, 4, "")
		if got := c.Revisions.List(0); got[0].GetDigest() != got[2].GetDigest() || got[0].GetMessage() != "on again" || len(got) != 4 {
			t.Errorf("a rollback of the rollback: %v", got)
		}
	})
}

func documentOf(t *testing.T, c *Control, revision uint64) []byte {
	t.Helper()
	document, _, _, err := c.Revisions.Document(revision)
	if err != nil {
		t.Fatal(err)
	}
	return document
}

// The history shows every rollback, even one to the active revision's content.
func TestRollbackToSameContentCreatesRevision(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		n1 := &fleettest.Node{Name: "n1"}
		join(t, c, n1)
		mustApply(t, c, document(1))
		mustApply(t, c, document(2))
		rollback(t, c, 1, nil)
		result, events := rollback(t, c, 1, nil)
		checkOutcome(t, result, operatorv1.ApplyOutcome_APPLY_OUTCOME_APPLIED, 4, "")
		if len(events.of("changed"))+len(events.of("created"))+len(events.of("removed")) > 0 {
			t.Errorf("the events have changes: %v", events)
		}
		checkRevision(t, c, 4, n1)
	})
}

func TestRollbackToTheActiveRevisionChangesNothing(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		mustApply(t, c, document(1))
		mustApply(t, c, document(2))
		result, _ := rollback(t, c, 2, nil)
		checkOutcome(t, result, operatorv1.ApplyOutcome_APPLY_OUTCOME_UNCHANGED, 2, "revision 2 is already active")
		checkRevision(t, c, 2)
	})
}

func TestRollbackIsRefused(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		refused := func(number uint64, o *operatorv1.ApplyOptions, active uint64, reason string) {
			t.Helper()
			result, _ := rollback(t, c, number, o)
			checkOutcome(t, result, operatorv1.ApplyOutcome_APPLY_OUTCOME_REFUSED, active, reason)
		}
		refused(0, nil, 0, "no config applied yet")
		refused(1, nil, 0, "no config applied yet")
		mustApply(t, c, document(1))
		refused(0, nil, 1, "no revision before revision 1")
		refused(7, nil, 1, "revision 7 not found")
		mustApply(t, c, document(2))
		refused(1, &operatorv1.ApplyOptions{ExpectRevision: 1}, 2, "revision 2 is active, not 1 as expected")
		n1 := &fleettest.Node{Name: "n1"}
		join(t, c, n1)
		testenv.Eventually(t, "n1 serves revision 2", func() bool { return n1.Applied().GetRevision() == 2 })
		n1.SetRefuse(func(*fleetv1.Release) []*fleetv1.Refusal {
			return []*fleetv1.Refusal{fleettest.Refusal("server.port", "in use")}
		})
		refused(1, nil, 2, "node n1 refuses it: server.port: in use")
		checkRevision(t, c, 2, n1)
	})
}

func TestRollbackDryRunChangesNothing(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		mustApply(t, c, document(1))
		mustApply(t, c, document(2))
		result, events := rollback(t, c, 1, &operatorv1.ApplyOptions{DryRun: true})
		checkOutcome(t, result, operatorv1.ApplyOutcome_APPLY_OUTCOME_DRY_RUN, 2, "")
		if !slices.Equal(events, story{"created route /p1", "removed route /p2"}) {
			t.Errorf("the events are %v", events)
		}
		checkRevision(t, c, 2)
	})
}

func TestOldRevisionsKeepOnlyTheirHistoryEntry(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		for i := range store.MaxFullRevisions + 1 {
			mustApply(t, c, document(1+i%2))
		}
		all := c.Revisions.List(0)
		if len(all) != store.MaxFullRevisions+1 || all[0].GetRevision() != store.MaxFullRevisions+1 {
			t.Fatalf("the history has %d revisions, the first is %v", len(all), all[0])
		}
		if oldest := all[len(all)-1]; oldest.GetRevision() != 1 || oldest.GetWhole() || oldest.GetAuthor() != "admin" ||
			oldest.GetCreated() == nil {
			t.Errorf("the oldest is %v", oldest)
		}
		result, _ := rollback(t, c, 1, nil)
		checkOutcome(t, result, operatorv1.ApplyOutcome_APPLY_OUTCOME_REFUSED, store.MaxFullRevisions+1, "only its history entry is kept")
		if _, _, _, err := c.Revisions.Document(1); err == nil {
			t.Error("a line has a document")
		} else {
			errorIs(t, err, apply.ErrNoRevision)
		}
		result, _ = rollback(t, c, 2, nil)
		checkOutcome(t, result, operatorv1.ApplyOutcome_APPLY_OUTCOME_APPLIED, store.MaxFullRevisions+2, "")
	})
}

func TestHistoryHasALimit(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		if got := c.Revisions.List(5); len(got) != 0 {
			t.Errorf("before the first apply: %v", got)
		}
		for i := range 3 {
			mustApply(t, c, document(1+i))
		}
		for limit, want := range map[int]string{0: "3 2 1 ", 2: "3 2 ", 9: "3 2 1 "} {
			got := ""
			for _, r := range c.Revisions.List(limit) {
				got += fmt.Sprintf("%d ", r.GetRevision())
			}
			if got != want {
				t.Errorf("the history of %d is %q, want %q", limit, got, want)
			}
		}
	})
}

func TestDiffWithAnEarlierRevision(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		mustApply(t, c, document(1))
		mustApply(t, c, document(2))
		if m, err := c.Revisions.Diff(document(1), 1); err != nil || m.GetRevision() != 1 || len(m.GetChanges()) != 0 {
			t.Errorf("got %v, %v", m, err)
		}
		if m, err := c.Revisions.Diff(document(1), 0); err != nil || m.GetRevision() != 2 || len(m.GetChanges()) != 2 {
			t.Errorf("got %v, %v", m, err)
		}
		_, err := c.Revisions.Diff(document(1), 3)
		errorIs(t, err, apply.ErrNoRevision)
	})
}

// Such a message used to break `history -o yaml` for everyone.
func TestRevisionMessageHasNoControlCharacters(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		applyConfig(t, c, document(1), &operatorv1.ApplyOptions{Message: "shop\n\u009b31m v2\u202e"})
		if got := c.Revisions.List(0)[0].GetMessage(); got != "shop\n"+`\x9b31m v2\u202e` {
			t.Errorf("the message is %q", got)
		}
	})
}
