package control

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control/judge"
	"github.com/pyserve/pyserve/control/teams"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

const teamApplied = operatorv1.ApplyOutcome_APPLY_OUTCOME_APPLIED

func createTeams(t testing.TB, c *Control, names ...string) {
	t.Helper()
	for _, name := range names {
		if err := c.Teams.Create(t.Context(), "admin", name, teams.Grant{Hosts: []string{name + ".test"}}); err != nil {
			t.Fatal(err)
		}
	}
}

// teamDocument returns a team's config with one route, named after version.
func teamDocument(team, version, options string) Document {
	text := fmt.Sprintf("server: {reverse_proxy: [{name: %s, hosts: [%s.test], host: 10.0.0.1, %s}]}", version, team, options)
	return Document{Team: team, Data: []byte(text)}
}

func checkRouteNames(t *testing.T, c *Control, want string) {
	t.Helper()
	rows, err := c.Revisions.Routes()
	var names []string
	for _, row := range rows {
		names = append(names, row.GetName())
	}
	if got := strings.Join(names, " "); err != nil || got != want {
		t.Errorf("got routes %q, %v, want %q", got, err, want)
	}
}

func rollBackTeam(t *testing.T, c *Control, team string, number uint64) *operatorv1.ApplyResult {
	t.Helper()
	result, err := c.Rollouts.RollbackFor(t.Context(), "admin", team, number, nil, new(story).emit)
	if err != nil {
		t.Fatal(err)
	}
	return result
}

func TestOwnersApplyAndRollBackIndependently(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		o := optionsFor(t.TempDir())
		c := start(t, o)
		createTeams(t, c, "shop", "blog")
		mustApply(t, c, teamDocument("shop", "v1", ""))
		mustApply(t, c, document(1))
		mustApply(t, c, teamDocument("blog", "v1", ""))
		mustApply(t, c, teamDocument("shop", "v2", ""))
		mustApply(t, c, document(2))
		mustApply(t, c, teamDocument("blog", "v2", ""))
		checkRouteNames(t, c, "/p2 blog/v2 shop/v2")
		if err := c.Stop(); err != nil {
			t.Fatal(err)
		}

		c = start(t, o)
		result, _ := applyConfig(t, c, teamDocument("shop", "v2", ""), &operatorv1.ApplyOptions{ExpectRevision: 4})
		checkOutcome(t, result, unchanged, 6, "")
		result, _ = applyConfig(t, c, teamDocument("shop", "v3", ""), &operatorv1.ApplyOptions{ExpectRevision: 3})
		checkOutcome(t, result, refused, 6, "as expected")
		checkOutcome(t, rollBackTeam(t, c, "shop", 0), teamApplied, 7, "")
		checkRouteNames(t, c, "/p2 blog/v2 shop/v1")
		checkOutcome(t, rollBackTeam(t, c, "", 0), teamApplied, 8, "")
		checkRouteNames(t, c, "/p1 blog/v2 shop/v1")
		checkOutcome(t, rollBackTeam(t, c, "blog", 2), refused, 8, "has no config in revision 2")

		restored := start(t, replacementFor(t, c))
		restoreInto(t, c, restored)
		mustApply(t, restored, teamDocument("blog", "v3", ""))
		checkRouteNames(t, restored, "/p1 blog/v3 shop/v1")
		if got, _, _, err := restored.Revisions.Document(0); string(got) != string(document(1).Data) {
			t.Errorf("got the cluster's config %q, %v, want it as applied", got, err)
		}
	})
}

func TestRestoreReturnsToTheTeamsOfTheBackup(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		from := start(t, optionsFor(t.TempDir()))
		to := start(t, replacementFor(t, from))
		createTeams(t, from, "shop")
		mustApply(t, from, teamDocument("shop", "v1", ""))
		if err := to.Teams.Create(t.Context(), "admin", "successor", teams.Grant{Hosts: []string{"shop.test"}}); err != nil {
			t.Fatal(err)
		}
		restoreInto(t, from, to)
		if got, err := to.Teams.Summaries(); len(got) != 1 || got[0].GetName() != "shop" || got[0].GetRoutes() != 1 {
			t.Errorf("got %v, %v, want only team shop, with its route", got, err)
		}
	})
}

func TestGrantAlwaysCoversTheActiveRoutes(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		createTeams(t, c, "shop")
		mustApply(t, c, teamDocument("shop", "root", ""))
		narrow := func(g *teams.Grant) { g.Paths = []string{"/shop"} }
		errorIs(t, c.Teams.Update(t.Context(), "admin", "shop", narrow), teams.ErrRefused)
		mustApply(t, c, teamDocument("shop", "below", "path: /shop"))
		if err := c.Teams.Update(t.Context(), "admin", "shop", narrow); err != nil {
			t.Fatal(err)
		}
		checkOutcome(t, rollBackTeam(t, c, "shop", 0), refused, 2, "")
		errorIs(t, c.Teams.Create(t.Context(), "admin", "all", teams.Grant{Hosts: []string{"*.test"}}), teams.ErrRefused)

		if _, err := c.Teams.Delete(t.Context(), "admin", "shop"); err != nil {
			t.Fatal(err)
		}
		checkOutcome(t, rollBackTeam(t, c, "", 2), teamApplied, 4, "")
		checkRouteNames(t, c, "")
		createTeams(t, c, "shop")
		if got, _, _, err := c.Revisions.Of("shop").Document(2); got != nil || err != nil {
			t.Errorf("a new team reads the deleted team's config: got %q, %v", got, err)
		}
	})
}

func TestTeamUsesOnlyItsOwnStoredFiles(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		createTeams(t, c, "shop", "blog")
		const secret = "request_headers: {set: {X-Key: {file: key}}}"
		first := teamDocument("shop", "v1", secret)
		first.Files = map[string][]byte{"key": []byte("s3cret")}
		mustApply(t, c, first)
		mustApply(t, c, teamDocument("shop", "v2", secret))
		for route, want := range map[string]string{"shop/v2": "/?a=(secret)", "blog/v1": "/?a=s3cret"} { // a guess is not confirmed
			m := &operatorv1.ExplainResponse{Revision: 2, Route: route, Forward: &operatorv1.ExplainedForward{Path: "/?a=s3cret"}}
			if c.Revisions.RedactSecrets(m); m.GetForward().GetPath() != want {
				t.Errorf("explain for %s: got %q, want %q", route, m.GetForward().GetPath(), want)
			}
		}
		for _, team := range []string{"blog", ""} {
			d := teamDocument("blog", "v1", secret)
			d.Team = team
			result, _ := applyConfig(t, c, d, nil)
			checkOutcome(t, result, refused, 2, "errors")
		}
	})
}

func TestClusterChangeBehindATeamsRouteIsStored(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		createTeams(t, c, "shop")
		mustApply(t, c, teamDocument("shop", "web", ""))
		for _, name := range []string{"first", "second"} {
			mustApply(t, c, Document{Data: teamDocument("shop", name, "").Data})
		}
		checkRouteNames(t, c, "shop/web")
		if _, err := c.Teams.Delete(t.Context(), "admin", "shop"); err != nil {
			t.Fatal(err)
		}
		checkRouteNames(t, c, "second")
	})
}

func TestRollbackDoesNotRestoreAReservedName(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		mustApply(t, c, Document{Data: teamDocument("other", "shop/x", "").Data})
		mustApply(t, c, document(1))
		createTeams(t, c, "shop")
		checkOutcome(t, rollBackTeam(t, c, "", 0), refused, 2, "errors")
	})
}

func TestMaintenanceCoversThePartsOfATeamsRoute(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		createTeams(t, c, "shop")
		mustApply(t, c, Document{Data: []byte("server: {reverse_proxy: [{path: /admin, host: a, ip: {allow: [10.0.0.0/8]}}]}")})
		mustApply(t, c, teamDocument("shop", "web", ""))
		request := &operatorv1.BeginMaintenanceRequest{Route: "shop/web", Lasts: durationpb.New(time.Hour)}
		if _, err := c.OutOfService.BeginMaintenance(t.Context(), request, "admin"); err != nil {
			t.Fatal(err)
		}
		if got := c.OutOfService.InMaintenance(); len(got) != 2 {
			t.Errorf("got %v, want the route and its part", got)
		}
		_, err := c.OutOfService.EndMaintenance(t.Context(), "shop/web", "admin")
		if got := c.OutOfService.InMaintenance(); err != nil || len(got) != 0 {
			t.Errorf("got %v, %v, want no route", got, err)
		}
	})
}

func TestTeamWaitsForAnotherTeamsWaves(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		verdict := verdictOf(judge.NotWorse, "")
		good := verdict.Swap(&judge.Result{})
		c, _ := fourNodes(t, t.TempDir(), verdict)
		createTeams(t, c, "shop", "blog")
		detach := &operatorv1.ApplyOptions{Strategy: inWaves.GetStrategy(), Detach: true}
		result, _ := applyConfig(t, c, teamDocument("shop", "v1", ""), detach)
		checkOutcome(t, result, detached, 1, "")
		_, err := c.Waves.ChangeFor(t.Context(), "blog", operatorv1.RolloutAction_ROLLOUT_ACTION_ABORT, nil)
		errorIs(t, err, teams.ErrOutsideGrant)
		checkOutcome(t, rollBackTeam(t, c, "", 0), refused, 1, "rollout abort")

		result, err = c.Rollouts.Apply(t.Context(), "bob", teamDocument("blog", "v1", ""), inWaves, func(e *operatorv1.ApplyEvent) {
			if e.GetWaitingFor() == 2 {
				verdict.Store(good)
			}
		})
		if err != nil {
			t.Fatal(err)
		}
		checkOutcome(t, result, teamApplied, 3, "")
		checkRouteNames(t, c, "/p1 blog/v1 shop/v1")
		if rows, err := c.Revisions.Of("shop").List(0); len(rows) != 1 || rows[0].GetRevision() != 2 {
			t.Errorf("got the history %v, %v, want revision 2", rows, err)
		}
	})
}

// BenchmarkTeamApply changes one of 10,000 routes, as one of 200 teams and as a whole config.
func BenchmarkTeamApply(b *testing.B) {
	const teamCount, routeCount = 200, 50
	config := func(first, count, version int) []byte {
		text := []byte("server:\n  reverse_proxy:\n")
		for i := first * routeCount; i < (first+count)*routeCount; i++ {
			port := 8000
			if i == 0 {
				port += version
			}
			text = fmt.Appendf(text, "    - {hosts: [t%d.test], path: /r%d, host: 10.1.%d.%d, port: %d}\n",
				i/routeCount, i, i/250, i%250+1, port)
		}
		return text
	}
	for _, mode := range []string{"whole", "team"} {
		b.Run(mode, func(b *testing.B) {
			c, err := New(optionsFor(b.TempDir()))
			if err == nil {
				err = c.Start(b.Context())
			}
			if err != nil {
				b.Fatal(err)
			}
			defer c.Stop()
			apply := func(d Document) {
				result, err := c.Rollouts.Apply(b.Context(), "admin", d, nil, func(*operatorv1.ApplyEvent) {})
				if result.GetOutcome() != teamApplied {
					b.Fatalf("got %v, %v, want a new revision", result, err)
				}
			}
			versions := []Document{{Data: config(0, teamCount, 0)}, {Data: config(0, teamCount, 1)}}
			if mode == "team" {
				versions = []Document{{Team: "t0", Data: config(0, 1, 0)}, {Team: "t0", Data: config(0, 1, 1)}}
				createTeams(b, c, "t0")
				for i := 1; i < teamCount; i++ {
					createTeams(b, c, fmt.Sprint("t", i))
					apply(Document{Team: fmt.Sprint("t", i), Data: config(i, 1, 0)})
				}
			}
			apply(versions[0])
			b.ReportAllocs()
			for i := 1; b.Loop(); i++ {
				apply(versions[i%2])
			}
		})
	}
}
