package control

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control/counts"
	"github.com/pyserve/pyserve/control/judge"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	"github.com/pyserve/pyserve/control/problems"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

var safely = &operatorv1.ApplyOptions{Strategy: operatorv1.RolloutStrategy_ROLLOUT_STRATEGY_CLUSTER}

// watchedDocument returns a config with the route web, whose watch never ends by itself.
func watchedDocument(options string) Document {
	return Document{Data: fmt.Appendf(nil,
		"server: {rollout: {strategy: safe, watch: 1h}, reverse_proxy: [{name: web, path: /web, %s}]}", options)}
}

// busyNode is a node whose routes serve 50 requests between any two samples.
type busyNode struct {
	*fleettest.Node

	mu          sync.Mutex // guards the fields below
	samples     uint64
	errors      map[string]uint64
	failing     string // the route that fails from revision failingFrom on
	failingFrom uint64
	unreachable map[string]string
	// quiet, if set, replaces the counters of route web.
	quiet *counts.Counts
}

func newBusyNode(name string, routes ...string) *busyNode {
	n := &busyNode{Node: &fleettest.Node{Name: name}, errors: map[string]uint64{}}
	n.HandleCommand = func(m *fleetv1.NodeCommand) *fleetv1.NodeResult {
		n.mu.Lock()
		defer n.mu.Unlock()
		if m.GetTake() == nil {
			return &fleetv1.NodeResult{Replay: &fleetv1.Replay{}, Unreachable: &fleetv1.UnreachablePools{Prepared: n.unreachable}}
		}
		n.samples++
		s := &fleetv1.Sample{At: durationpb.New(time.Duration(n.samples) * time.Second), Revision: n.Applied().GetRevision()}
		if s.Revision >= n.failingFrom {
			n.errors[n.failing] += 50
		}
		for _, route := range routes {
			s.Routes = append(s.Routes, &fleetv1.RouteCounts{
				Route: route, Counts: &fleetv1.Counts{Requests: 50 * n.samples, Errors: n.errors[route]},
			})
		}
		if n.quiet != nil {
			s.Routes = []*fleetv1.RouteCounts{{Route: "web", Counts: n.quiet.Message()}}
		}
		return &fleetv1.NodeResult{Sample: s}
	}
	return n
}

func (n *busyNode) fail(route string, from uint64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.failing, n.failingFrom = route, from
}

func startWatched(t *testing.T, dir string, routes ...string) (*Control, *busyNode) {
	t.Helper()
	c, n := start(t, optionsFor(dir)), newBusyNode("n1", append(routes, "web")...)
	join(t, c, n.Node)
	mustApply(t, c, watchedDocument("port: 1"))
	return c, n
}

func awaitWatch(t *testing.T, c *Control, team string, revision uint64, state operatorv1.RolloutState) {
	t.Helper()
	testenv.Eventually(t, fmt.Sprintf("the watch of revision %d is %s", revision, state), func() bool {
		s := c.Rollouts.Watches.Status(team)
		return s.GetWatch() && s.GetRevision() == revision && s.RolloutState() == state
	})
}

func changeRollout(t *testing.T, c *Control, action operatorv1.RolloutAction) {
	t.Helper()
	if _, err := c.Rollouts.Watches.Change(t.Context(), "admin", "", action); err != nil {
		t.Fatal(err)
	}
}

func TestPredictedHarmIsRefusedUnlessAccepted(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c, n := startWatched(t, t.TempDir())
		n.mu.Lock()
		n.unreachable = map[string]string{"web": "connection refused"}
		n.mu.Unlock()
		// The active config's strategy applies, although the new one names none.
		closed := Document{Data: []byte("server: {reverse_proxy: [{name: web, path: /web, port: 2}]}")}
		for _, o := range []*operatorv1.ApplyOptions{{DryRun: true}, {}} {
			result, _ := applyConfig(t, c, closed, o)
			checkOutcome(t, result, refused, 1, "100% of the recent successful requests: requests to route web would have no reachable")
			if !result.GetPredictedHarm() {
				t.Errorf("with %v, the result %v is not marked as predicted harm", o, result)
			}
			awaitNothingPrepared(t, n.Node)
		}
		result, _ := applyConfig(t, c, closed, &operatorv1.ApplyOptions{DryRun: true, NoBackendContact: true})
		checkOutcome(t, result, operatorv1.ApplyOutcome_APPLY_OUTCOME_DRY_RUN, 1, "")
		result, _ = applyConfig(t, c, closed, &operatorv1.ApplyOptions{AcceptHarm: true})
		checkOutcome(t, result, appliedOutcome, 2, "")
		if all, err := c.store.Watches(); err != nil || len(all) != 1 || !slices.Equal(all[0].GetAccepted(), []string{"web"}) {
			t.Errorf("got the watches %v, %v, want one that accepts the harm to web", all, err)
		}
	})
}

func TestWatchRollsBackOnOneNode(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c, n := startWatched(t, t.TempDir())
		n.fail("web", 2)
		result, _ := applyConfig(t, c, watchedDocument("port: 2"), safely)
		checkOutcome(t, result, refused, 3, "route web: 100% of")
		checkRevision(t, c, 3, n.Node)
		history := c.Revisions.List(0)
		if history[0].GetDigest() != history[2].GetDigest() || !strings.Contains(history[0].GetMessage(), "revision 2 was rolled back") {
			t.Errorf("the history is %v, want a rollback to revision 1", history)
		}
		awaitWatch(t, c, "", 2, operatorv1.RolloutRolledBack) // the rollback is not watched
		_, entries := c.Audit.Entries()
		if last := entries[len(entries)-1]; last.Role != "control" || last.Method != "Rollback" {
			t.Errorf("the audit trail ends with %+v", last)
		}
	})
}

func TestWatchEndsByItself(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		mustApply(t, c, watchedDocument("port: 1"))
		for i, watch := range []string{"0s", "1ms"} {
			d := Document{Data: []byte(strings.Replace(string(watchedDocument(fmt.Sprint("port: ", i+2)).Data), "1h", watch, 1))}
			result, _ := applyConfig(t, c, d, safely)
			checkOutcome(t, result, appliedOutcome, uint64(i+2), "")
			if got := len(c.Rollouts.Watches.List()); got != i {
				t.Errorf("with watch: %s, there are %d watches, want %d", watch, got, i)
			}
		}
		if s := c.Rollouts.Watches.Status(""); s.RolloutState() != operatorv1.RolloutDone || !strings.Contains(s.GetReason(), "too little traffic") {
			t.Errorf("the status is %v", s)
		}
	})
}

func TestWatchKeepsANewRestriction(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c, n := startWatched(t, t.TempDir())
		other := newBusyNode("n2", "web")
		join(t, c, other.Node)
		n.fail("web", 2)
		other.fail("web", 2)
		result, _ := applyConfig(t, c, watchedDocument("port: 2, ip: {allow: [10.0.0.0/8]}"), safely)
		checkOutcome(t, result, operatorv1.ApplyOutcome_APPLY_OUTCOME_INCOMPLETE, 2, "would remove an access restriction")
		checkRevision(t, c, 2, n.Node, other.Node)
		reported := func() bool {
			return slices.ContainsFunc(c.Problems(t.Context(), nil), func(f *problems.Finding) bool {
				return f.GetKind() == problems.Rollout && !f.GetNotice()
			})
		}
		if !reported() {
			t.Error("the regression is not a problem")
		}
		changeRollout(t, c, operatorv1.RolloutAction_ROLLOUT_ACTION_PROMOTE)
		if reported() {
			t.Error("the regression is still a problem after promote")
		}
	})
}

func TestWatchEndsWithTheOwnersNextChange(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		mustApply(t, c, watchedDocument("port: 1"))
		mustApply(t, c, watchedDocument("port: 2"))
		awaitWatch(t, c, "", 2, operatorv1.RolloutWatching)
		rollBackTeam(t, c, "", 0)
		awaitWatch(t, c, "", 2, operatorv1.RolloutDone)

		mustApply(t, c, watchedDocument("port: 4"))
		changeRollout(t, c, operatorv1.RolloutAction_ROLLOUT_ACTION_PROMOTE)
		mustApply(t, c, watchedDocument("port: 5"))
		changeRollout(t, c, operatorv1.RolloutAction_ROLLOUT_ACTION_ABORT)
		awaitWatch(t, c, "", 5, operatorv1.RolloutAborted)
		if history := c.Revisions.List(0); history[0].GetDigest() != history[2].GetDigest() {
			t.Errorf("the history is %v, want a rollback to revision 4", history)
		}
	})
}

func TestWatchRevertsOnlyItsOwner(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c, n := startWatched(t, t.TempDir(), "shop/v1")
		createTeams(t, c, "shop", "blog")
		mustApply(t, c, teamDocument("shop", "v1", "port: 1"))
		mustApply(t, c, teamDocument("blog", "v1", "port: 1"))
		shop, blog := c.store.Active().Number-1, c.store.Active().Number
		n.fail("shop/v1", 0)
		awaitWatch(t, c, "shop", shop, operatorv1.RolloutRolledBack)
		checkRouteNames(t, c, "blog/v1 web")
		awaitWatch(t, c, "blog", blog, operatorv1.RolloutWatching)
	})
}

func TestWatchSurvivesARestart(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		dir := t.TempDir()
		c, n := start(t, optionsFor(dir)), newBusyNode("n1", "web")
		peer := enrol(t, c, "n1")
		connect(t, c, peer, n.Node)
		mustApply(t, c, watchedDocument("port: 1"))
		mustApply(t, c, watchedDocument("port: 2"))
		if err := c.Stop(); err != nil {
			t.Fatal(err)
		}
		_ = n.Wait() // the stream ends with the control node
		n.fail("web", 2)
		c = start(t, optionsFor(dir))
		connect(t, c, peer, n.Node)
		awaitWatch(t, c, "", 2, operatorv1.RolloutRolledBack)
		checkRevision(t, c, 3, n.Node)
	})
}

func TestWatchOfARevisionThatWavesRolledBackIsRemoved(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, judged(optionsFor(t.TempDir()), verdictOf(judge.Worse, "route /p2: 100% failed")))
		join(t, c, newBusyNode("n1").Node, newBusyNode("n2").Node)
		mustApply(t, c, document(1))
		result, _ := applyConfig(t, c, document(1, 2), &operatorv1.ApplyOptions{Strategy: operatorv1.RolloutStrategy_ROLLOUT_STRATEGY_SAFE})
		checkOutcome(t, result, refused, 1, "route /p2: 100% failed")
		testenv.Eventually(t, "the watch is removed", func() bool {
			all, err := c.store.Watches()
			return err == nil && len(all) == 0
		})
	})
}

// serve makes route web quiet, and adds requests to it.
func (n *busyNode) serve(more counts.Counts) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.quiet = cmp.Or(n.quiet, &counts.Counts{})
	n.quiet.Add(more)
}

// startQuiet starts a cluster whose route web has had a few successes.
func startQuiet(t *testing.T, dir string) (*Control, *busyNode) {
	t.Helper()
	c, n := startWatched(t, dir)
	n.serve(counts.Counts{Requests: 5, Successes: 5})
	return c, n
}

func applyBriefly(t *testing.T, c *Control, options string) {
	t.Helper()
	d := Document{Data: []byte(strings.Replace(string(watchedDocument(options).Data), "1h", "5s", 1))}
	if result, _ := applyConfig(t, c, d, safely); result.GetOutcome() != appliedOutcome {
		t.Fatalf("got %v, want it applied", result)
	}
}

func hasFinding(t *testing.T, c *Control, kind string, notice bool) bool {
	return slices.ContainsFunc(c.Problems(t.Context(), nil), func(f *problems.Finding) bool {
		return f.GetKind() == kind && f.GetNotice() == notice
	})
}

func TestUnprovenRevision(t *testing.T) {
	t.Parallel()
	outage := counts.Counts{Requests: 3, Errors: 3, KnownFailed: 3}
	for name, test := range map[string]struct {
		meanwhile func(*testing.T, *Control, *busyNode)
		want      operatorv1.RolloutState
	}{
		"fails": {func(*testing.T, *Control, *busyNode) {}, operatorv1.RolloutRolledBack},
		"fails after a success": {func(_ *testing.T, _ *Control, n *busyNode) {
			n.serve(counts.Counts{Requests: 1, Successes: 1})
		}, operatorv1.RolloutDone},
		"fails too late": {func(*testing.T, *Control, *busyNode) { time.Sleep(16 * time.Minute) }, operatorv1.RolloutDone},
		"fails after promote": {func(t *testing.T, c *Control, _ *busyNode) {
			changeRollout(t, c, operatorv1.RolloutAction_ROLLOUT_ACTION_PROMOTE)
		}, operatorv1.RolloutDone},
		"fails after another apply": {func(t *testing.T, c *Control, _ *busyNode) {
			applyBriefly(t, c, "port: 2}, {name: blog, path: /blog, port: 3")
		}, operatorv1.RolloutRegressed},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				c, n := startQuiet(t, t.TempDir())
				applyBriefly(t, c, "port: 2")
				if s := c.Rollouts.Watches.Status(""); s.GetUnprovenUntil() == nil || !hasFinding(t, c, problems.Rollout, true) {
					t.Fatalf("got %v, want an unproven revision and a notice", s)
				}

				test.meanwhile(t, c, n)
				n.serve(outage)
				time.Sleep(time.Minute)
				if s := c.Rollouts.Watches.Status(""); s.RolloutState() != test.want {
					t.Errorf("got %v, want %s", s, test.want)
				}
			})
		})
	}
}

func TestApplyInheritsTheWatch(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c, n := startWatched(t, t.TempDir())
		mustApply(t, c, watchedDocument("port: 2"))
		n.fail("web", 3)
		result, _ := applyConfig(t, c, watchedDocument("port: 2}, {name: blog, path: /blog, port: 3"), safely)
		checkOutcome(t, result, refused, 4, "revisions 2 and 3 were rolled back")
		if history := c.Revisions.List(0); history[0].GetDigest() != history[3].GetDigest() {
			t.Errorf("the history is %v, want a rollback to revision 1", history)
		}
	})
}

func TestRollbackAfterAnAutomaticRollback(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c, n := startWatched(t, t.TempDir())
		applyBriefly(t, c, "port: 2")
		n.fail("web", 3)
		applyConfig(t, c, watchedDocument("port: 3"), safely)

		rollBack := func() *operatorv1.ApplyResult {
			result, err := c.Rollouts.Rollback(t.Context(), "admin", 0, nil, func(*operatorv1.ApplyEvent) {})
			if err != nil {
				t.Fatal(err)
			}
			return result
		}
		checkOutcome(t, rollBack(), operatorv1.ApplyOutcome_APPLY_OUTCOME_UNCHANGED, 4, "further back: pyservectl rollback 1")
		time.Sleep(16 * time.Minute)
		checkOutcome(t, rollBack(), appliedOutcome, 5, "")
		if history := c.Revisions.List(0); history[0].GetDigest() != history[4].GetDigest() {
			t.Errorf("the history is %v, want a rollback to revision 1", history)
		}
	})
}

func TestNoRollbackToAnUnreachableBackend(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c, n := startWatched(t, t.TempDir())
		mustApply(t, c, watchedDocument("port: 2"))
		n.mu.Lock()
		n.unreachable = map[string]string{"web": "connection refused"}
		n.mu.Unlock()
		n.fail("web", 2)
		awaitWatch(t, c, "", 2, operatorv1.RolloutRegressed)
	})
}

func TestLockoutIsAProblem(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c, n := startQuiet(t, t.TempDir())
		applyBriefly(t, c, "port: 1, ip: {allow: [10.0.0.0/8]}")
		n.serve(counts.Counts{Requests: 9, ClientErrors: 9, Rejected: 9, Denied: 9})
		testenv.Eventually(t, "the problem", func() bool { return hasFinding(t, c, problems.LockedOut, false) })

		createTeams(t, c, "blog")
		mustApply(t, c, teamDocument("blog", "v1", "port: 1"))
		time.Sleep(61 * time.Minute)
		if !hasFinding(t, c, problems.LockedOut, true) {
			t.Error("no notice after an hour")
		}
		changeRollout(t, c, operatorv1.RolloutAction_ROLLOUT_ACTION_PROMOTE)
		if hasFinding(t, c, problems.LockedOut, true) {
			t.Error("the notice remains after promote")
		}
	})
}

func TestUnprovenRevisionOfATeamMustBeNamed(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c, _ := startQuiet(t, t.TempDir())
		applyBriefly(t, c, "port: 1")
		createTeams(t, c, "blog")
		mustApply(t, c, teamDocument("blog", "v1", "port: 1"))
		awaitWatch(t, c, "blog", c.store.Active().Number, operatorv1.RolloutDone)

		const abort = operatorv1.RolloutAction_ROLLOUT_ACTION_ABORT
		_, err := c.Rollouts.Watches.Change(t.Context(), "admin", "", abort)
		if err == nil || !strings.Contains(err.Error(), "add --team blog") {
			t.Errorf("without a team: got %v, want an error that names --team", err)
		}
		checkRouteNames(t, c, "blog/v1 web")

		if _, err := c.Rollouts.Watches.Change(t.Context(), "admin", "blog", abort); err != nil {
			t.Fatal(err)
		}
		checkRouteNames(t, c, "web")
	})
}

func TestTrafficIsRememberedAcrossARestart(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		dir := t.TempDir()
		c, _ := startQuiet(t, dir)
		applyConfig(t, c, watchedDocument("port: 2"), &operatorv1.ApplyOptions{DryRun: true})
		if err := c.Stop(); err != nil {
			t.Fatal(err)
		}

		c, n := start(t, optionsFor(dir)), newBusyNode("n2")
		n.unreachable = map[string]string{"web": "connection refused"}
		join(t, c, n.Node)
		result, _ := applyConfig(t, c, watchedDocument("port: 2"), safely)
		checkOutcome(t, result, refused, 1, "route web would have no reachable backend")
	})
}

func TestNodeThatMissedARollbackIsAProblem(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c, n := start(t, optionsFor(t.TempDir())), &fleettest.Node{Name: "n1"}
		join(t, c, n)
		mustApply(t, c, document(1))
		mustApply(t, c, document(2))
		_ = n.Close() // the stream ends with an error
		time.Sleep(time.Minute)
		if hasFinding(t, c, problems.NodeOutdated, false) {
			t.Error("the node has missed nothing yet")
		}

		rollBackTeam(t, c, "", 0)
		testenv.Eventually(t, "the problem", func() bool { return hasFinding(t, c, problems.NodeOutdated, false) })
	})
}
