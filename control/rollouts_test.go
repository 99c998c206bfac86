package control

import (
	"errors"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	"github.com/pyserve/pyserve/control/store"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

const (
	appliedOutcome = operatorv1.ApplyOutcome_APPLY_OUTCOME_APPLIED
	unchanged      = operatorv1.ApplyOutcome_APPLY_OUTCOME_UNCHANGED
	refused        = operatorv1.ApplyOutcome_APPLY_OUTCOME_REFUSED
	incomplete     = operatorv1.ApplyOutcome_APPLY_OUTCOME_INCOMPLETE
	dryRun         = operatorv1.ApplyOutcome_APPLY_OUTCOME_DRY_RUN
	detached       = operatorv1.ApplyOutcome_APPLY_OUTCOME_DETACHED
)

// shortTimeout returns options for a test that waits for a phase to time out.
func shortTimeout() *operatorv1.ApplyOptions {
	return &operatorv1.ApplyOptions{Timeout: durationpb.New(500 * time.Millisecond)}
}

func refusing(reason string) func(*fleetv1.Release) []*fleetv1.Refusal {
	return func(*fleetv1.Release) []*fleetv1.Refusal {
		return []*fleetv1.Refusal{fleettest.Refusal("server.port", reason)}
	}
}

func TestApplyReachesEveryNode(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		nodes := []*fleettest.Node{{Name: "n1"}, {Name: "n2"}, {Name: "n3"}}
		join(t, c, nodes...)
		result, s := applyConfig(t, c, document(1, 2), &operatorv1.ApplyOptions{Message: "first"})
		checkOutcome(t, result, appliedOutcome, 1, "")
		checkRevision(t, c, 1, nodes...)
		if got := s.of("created"); !slices.Equal(got, []string{"listener default", "route /p1", "route /p2"}) {
			t.Errorf("created %v", got)
		}
		for _, n := range nodes {
			// A node may prepare and commit between two polls, but Committed is always reported.
			if got := s.of(n.Name); got[0] != "offered" || got[len(got)-1] != "committed" {
				t.Errorf("the events of %s are %v", n.Name, got)
			}
		}
		revision := c.store.Revisions()[0]
		if revision.Author != "admin" || revision.Message != "first" || revision.Digest.String() != result.GetDigest() {
			t.Errorf("history has %+v", revision)
		}
		if !c.Status.Nodes().GetConverged() {
			t.Errorf("not converged after the apply returned: %v", c.Status.Nodes())
		}
		if err := bundle.Verify(c.ca.PublicReleaseKeys(), nodes[0].Applied(), c.store.Active().Bundle); err != nil {
			t.Errorf("what the node was given is not signed: %v", err)
		}
	})
}

func TestApplyInvalidConfig(t *testing.T) {
	c := start(t, optionsFor(t.TempDir()))
	n := &fleettest.Node{Name: "n1"}
	join(t, c, n)
	mustApply(t, c, document(1))
	for name, d := range map[string]Document{
		"not YAML":   {Data: []byte("server: [")},
		"empty":      {},
		"binary":     {Data: []byte{0, 0xff, 0xfe, '\n'}},
		"two errors": {Data: []byte("server:\n  port: high\n  reverse_proxy:\n    - {path: /, port: 0}\n")},
		"file not sent": {Data: []byte("server: {port: 8080, reverse_proxy: [{path: /}]}\n" +
			"ssl: {enabled: true, cert_file: c.pem, key_file: k.pem}\n")},
		"file is not a key": {Data: []byte("server: {port: 8080, reverse_proxy: [{path: /}]}\n" +
			"ssl: {enabled: true, cert_file: c.pem, key_file: k.pem}\n"),
			Files: map[string][]byte{"c.pem": []byte("x"), "k.pem": []byte("y")}},
	} {
		t.Run(name, func(t *testing.T) {
			result, s := applyConfig(t, c, d, nil)
			checkOutcome(t, result, refused, 1, "the config has errors")
			if len(s.of("problem")) == 0 || len(s.of("created")) > 0 || len(s.of("n1")) > 0 {
				t.Errorf("the events are %v", s)
			}
			checkRevision(t, c, 1, n)
		})
	}
}

func TestReapplyCreatesNoRevision(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		n := &fleettest.Node{Name: "n1"}
		join(t, c, n)
		mustApply(t, c, document(1))
		result, s := applyConfig(t, c, document(1), nil)
		checkOutcome(t, result, unchanged, 1, "")
		if !slices.Equal(s, story{"n1 committed"}) {
			t.Errorf("the events are %v", s)
		}
		same := document(1)
		same.Data = append([]byte("# a comment\n"), same.Data...)
		result, _ = applyConfig(t, c, same, nil)
		checkOutcome(t, result, unchanged, 1, "")
		for _, o := range []*operatorv1.ApplyOptions{{DryRun: true}, {Detach: true}} {
			result, _ = applyConfig(t, c, document(1), o)
			checkOutcome(t, result, unchanged, 1, "")
		}
		checkRevision(t, c, 1, n)
	})
}

// "Unchanged" must not hide a node that does not serve the revision.
func TestReapplyReportsOutdatedNodes(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		mustApply(t, c, document(1))
		n := &fleettest.Node{Name: "n1", Refuse: refusing("in use")}
		join(t, c, n)
		testenv.Eventually(t, "refused", func() bool { return c.Status.Nodes().GetNodes()[0].GetState() == "rejected" })
		result, _ := applyConfig(t, c, document(1), nil)
		checkOutcome(t, result, incomplete, 1, "node n1 refuses it: server.port: in use")
	})
}

func TestApplyExpectsARevision(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		n := &fleettest.Node{Name: "n1"}
		join(t, c, n)
		result, _ := applyConfig(t, c, document(1), &operatorv1.ApplyOptions{ExpectRevision: 1})
		checkOutcome(t, result, refused, 0, "revision 0 is active, not 1 as expected")
		checkRevision(t, c, 0, n)
		mustApply(t, c, document(1))
		result, s := applyConfig(t, c, document(2), &operatorv1.ApplyOptions{ExpectRevision: 7})
		checkOutcome(t, result, refused, 1, "revision 1 is active, not 7 as expected")
		if len(s) > 0 {
			t.Errorf("the events are %v", s)
		}
		result, _ = applyConfig(t, c, document(1), &operatorv1.ApplyOptions{ExpectRevision: 7}) // even if the config is already active
		checkOutcome(t, result, refused, 1, "")
		result, _ = applyConfig(t, c, document(2), &operatorv1.ApplyOptions{ExpectRevision: 1})
		checkOutcome(t, result, appliedOutcome, 2, "")
	})
}

func TestDryRunPreparesEverywhereAndChangesNothing(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		good, bad := &fleettest.Node{Name: "good"}, &fleettest.Node{Name: "bad"}
		join(t, c, good)
		mustApply(t, c, document(1))
		result, s := applyConfig(t, c, document(2), &operatorv1.ApplyOptions{DryRun: true})
		checkOutcome(t, result, dryRun, 1, "")
		if got := s.of("good"); !slices.Equal(got, []string{"offered", "prepared"}) {
			t.Errorf("the events are %v", got)
		}
		if len(s.of("created")) != 1 || len(s.of("removed")) != 1 {
			t.Errorf("the events are %v", s)
		}
		checkRevision(t, c, 1, good)
		awaitNothingPrepared(t, good)
		join(t, c, bad)
		testenv.Eventually(t, "serving", func() bool { return bad.Applied() != nil })
		bad.SetRefuse(refusing("in use"))
		result, _ = applyConfig(t, c, document(2), &operatorv1.ApplyOptions{DryRun: true})
		checkOutcome(t, result, refused, 1, "node bad refuses it: server.port: in use")
		checkRevision(t, c, 1, good, bad)
	})
}

func TestRefusalByOneNodeChangesNothing(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		good, bad := &fleettest.Node{Name: "good"}, &fleettest.Node{Name: "bad"}
		join(t, c, good, bad)
		mustApply(t, c, document(1))
		bad.SetRefuse(refusing("in use"))
		result, s := applyConfig(t, c, document(2), nil)
		checkOutcome(t, result, refused, 1, "node bad refuses it: server.port: in use")
		if got := s.of("bad"); !slices.Equal(got, []string{"offered", "refused: server.port: in use"}) {
			t.Errorf("the events of bad are %v", got)
		}
		checkRevision(t, c, 1, good, bad)
		awaitNothingPrepared(t, good)
		// All nodes serve the active revision, and status shows the rejection.
		status := c.Status.Nodes()
		if !status.GetConverged() || !strings.HasPrefix(status.GetNodes()[0].GetNote(), "refused revision 2, which no node serves") {
			t.Errorf("the status is %v", status)
		}
		bad.SetRefuse(nil)
		result, _ = applyConfig(t, c, document(3), nil)
		checkOutcome(t, result, appliedOutcome, 2, "")
		checkRevision(t, c, 2, good, bad)
	})
}

func TestDetachedApplyDoesNotWaitForCommits(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		slow := &fleettest.Node{Name: "slow", IgnoreCommits: true}
		join(t, c, slow)
		result, s := applyConfig(t, c, document(1), &operatorv1.ApplyOptions{Detach: true})
		checkOutcome(t, result, detached, 1, "")
		if got := s.of("slow"); got[len(got)-1] != "prepared" {
			t.Errorf("the events are %v", got)
		}
		if c.Status.Nodes().GetConverged() {
			t.Error("converged though the node serves nothing")
		}
	})
}

func TestApplyWithoutANode(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		result, _ := applyConfig(t, c, document(1), nil)
		checkOutcome(t, result, appliedOutcome, 1, "")
		n := &fleettest.Node{Name: "late"}
		join(t, c, n)
		testenv.Eventually(t, "converged", func() bool { return c.Status.Nodes().GetConverged() })
	})
}

func TestDiffIsSemanticAndChangesNothing(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		m, err := c.Revisions.Diff(document(1), 0)
		if err != nil || m.GetRevision() != 0 || len(m.GetChanges()) != 2 {
			t.Errorf("against nothing: %v, %v", m, err)
		}
		mustApply(t, c, document(1))
		if m, err = c.Revisions.Diff(document(1), 0); err != nil || m.GetRevision() != 1 || len(m.GetChanges()) != 0 {
			t.Errorf("against itself: %v, %v", m, err)
		}
		m, err = c.Revisions.Diff(document(2), 0)
		if err != nil || len(m.GetChanges()) != 2 || m.GetChanges()[0].GetKind() != "route" {
			t.Errorf("against another: %v, %v", m, err)
		}
		m, err = c.Revisions.Diff(Document{Data: []byte("server: {prot: 1}")}, 0)
		if err != nil || len(m.GetProblems()) == 0 || len(m.GetChanges()) != 0 || m.GetRevision() != 1 {
			t.Errorf("of a bad document: %v, %v", m, err)
		}
		checkRevision(t, c, 1)
	})
}

func TestProblemsAreValidUTF8(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		var problems []*operatorv1.Problem
		_, err := c.Rollouts.Apply(t.Context(), "admin", Document{Data: []byte("server: {\"\xff\": 1}")}, nil, func(e *operatorv1.ApplyEvent) {
			problems = append(problems, e.GetProblem())
		})
		if err != nil || len(problems) == 0 {
			t.Fatalf("got %v, %v", problems, err)
		}
		for _, p := range problems {
			if strings.ToValidUTF8(p.GetMessage()+p.GetPath(), "") != p.GetMessage()+p.GetPath() {
				t.Errorf("%q is not UTF-8", p.GetMessage())
			}
		}
	})
}

// Version 0.1.0 stored configs with unsupported restrictions and only warned about them.
func TestRollbackDoesNotLiftRestrictions(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		join(t, c, &fleettest.Node{Name: "n1"})
		mustApply(t, c, document(1))
		first := c.store.Active()
		epoch, revision := c.store.Next()
		_, err := c.store.Commit(t.Context(), store.Proposal{
			Release: bundle.Sign(c.ca.ReleaseKey(), epoch, revision, first.Digest), Parent: 1, Bundle: first.Bundle,
			Document: append(first.Document, "\nextensions: [{type: security, config: {ip_filtering: {whitelist: [10.0.0.0/8]}}}]\n"...),
		})
		if err != nil {
			t.Fatal(err)
		}
		c.Revisions.CheckRestrictions(slog.New(slog.DiscardHandler))
		if !strings.Contains(strings.Join(c.Status.Nodes().GetNotes(), "\n"), "revision 2 does not enforce") {
			t.Errorf("the notes are %q", c.Status.Nodes().GetNotes())
		}
		mustApply(t, c, document(1)) // the same routes, without the restriction
		if notes := c.Status.Nodes().GetNotes(); notes != nil {
			t.Errorf("after an apply of the corrected document, the notes are %q", notes)
		}
		result, _ := rollback(t, c, 2, nil)
		if result.GetOutcome() != operatorv1.ApplyOutcome_APPLY_OUTCOME_REFUSED ||
			!strings.Contains(result.GetReason(), "revision 2 was applied without the access restrictions") {
			t.Errorf("got %v", result)
		}
		if active := c.store.Active().Number; active != 3 {
			t.Errorf("revision %d is active", active)
		}
	})
}

// TestRevisionOfANewerControlCanBeReplaced covers a downgraded control node.
func TestRevisionOfANewerControlCanBeReplaced(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		n := &fleettest.Node{Name: "n1", Options: []string{"from-the-future"}}
		join(t, c, n)
		mustApply(t, c, document(1))
		commitNewer := func() {
			t.Helper()
			active := c.store.Active()
			newer, err := bundle.New(append(slices.Collect(active.Bundle.All()), bundle.Resource{
				Key: bundle.Key{Kind: model.KindOption, Name: "from-the-future"},
			}))
			if err != nil {
				t.Fatal(err)
			}
			epoch, revision := c.store.Next()
			_, err = c.store.Commit(t.Context(), store.Proposal{
				Release: bundle.Sign(c.ca.ReleaseKey(), epoch, revision, newer.Digest()), Parent: active.Number,
				Bundle: newer, Document: active.Document,
			})
			if err != nil {
				t.Fatal(err)
			}
			c.activator.FollowStore()
		}
		commitNewer()
		if result, s := rollback(t, c, 1, nil); result.GetOutcome() != operatorv1.ApplyOutcome_APPLY_OUTCOME_APPLIED ||
			len(s.of("problem")) != 1 {
			t.Errorf("the rollback returns %v\n%s", result, strings.Join(s, "\n"))
		}
		commitNewer()
		mustApply(t, c, document(2))
		checkRevision(t, c, 5, n)
	})
}

func TestSameRequestCreatesOneRevision(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		n := &fleettest.Node{Name: "n1"}
		join(t, c, n)
		request := store.NewRequestID()
		once := &operatorv1.ApplyOptions{RequestId: request[:]}
		result, _ := applyConfig(t, c, document(1), once)
		checkOutcome(t, result, operatorv1.ApplyOutcome_APPLY_OUTCOME_APPLIED, 1, "")
		result, s := applyConfig(t, c, document(1), once)
		checkOutcome(t, result, operatorv1.ApplyOutcome_APPLY_OUTCOME_APPLIED, 1, "")
		if got := s.of("n1"); !slices.Equal(got, []string{"committed"}) {
			t.Errorf("the events of the retry are %v", got)
		}
		// The retry does not replace a later revision.
		mustApply(t, c, document(2))
		result, _ = applyConfig(t, c, document(1), once)
		checkOutcome(t, result, operatorv1.ApplyOutcome_APPLY_OUTCOME_APPLIED, 2,
			"stored as revision 1, but since superseded by revision 2")
		checkRevision(t, c, 2, n)
		if _, err := c.Rollouts.Apply(t.Context(), "admin", document(3), &operatorv1.ApplyOptions{RequestId: []byte("short")},
			s.emit); !errors.Is(err, store.ErrInvalid) {
			t.Errorf("a request id of 5 bytes: %v", err)
		}
	})
}
