package control

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control/journal"
	"github.com/pyserve/pyserve/control/judge"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// withServer returns a cluster config with one public route and the given server keys.
func withServer(keys string) Document {
	return Document{Data: []byte("server: {reverse_proxy: [{path: /healthz, respond: {body: ok}, auth: off, ip: off}], " + keys + "}")}
}

func checkPolicies(t *testing.T, c *Control, route, want string) {
	t.Helper()
	active, err := c.Revisions.Resources(c.store.Active())
	if got := active.Routes[route].String(); err != nil || !strings.Contains(got, want) {
		t.Errorf("route %s: got %s, %v, want %s", route, got, err, want)
	}
}

func TestTeamInheritsDefaultsWhoseFileNoRouteUses(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		cluster := withServer("defaults: {auth: {api_key: {keys_file: keys}}}")
		cluster.Files = map[string][]byte{"keys": []byte("ann:0123456789abcdef0123456789abcdef\n")}
		for _, teamFirst := range []bool{true, false} {
			c := start(t, optionsFor(t.TempDir()))
			if !teamFirst {
				mustApply(t, c, cluster)
			}
			if createTeams(t, c, "shop"); !teamFirst {
				result, _ := applyConfig(t, c, teamDocument("shop", "web", ""), nil)
				checkOutcome(t, result, refused, 1, "errors") // asks an admin to apply the config with its files
			}
			revision := mustApply(t, c, cluster).GetRevision()
			result, _ := applyConfig(t, c, cluster, nil)
			checkOutcome(t, result, unchanged, revision, "")
			mustApply(t, c, teamDocument("shop", "web", ""))
			checkPolicies(t, c, "shop/web", "api_key")
		}
	})
}

func TestLaterTeamInheritsDefaultsThatChangedNoRoute(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		mustApply(t, c, withServer(""))
		mustApply(t, c, withServer("defaults: {ip: {allow: [10.0.0.0/8]}}"))
		createTeams(t, c, "shop")
		mustApply(t, c, teamDocument("shop", "web", ""))
		checkPolicies(t, c, "shop/web", "10.0.0.0/8")
	})
}

func TestListenerAndTeamBackendConflictInEitherOrder(t *testing.T) {
	t.Parallel()
	backend := func(options string) Document {
		return Document{Team: "shop", Data: []byte("server: {reverse_proxy: [{hosts: [shop.test], " + options + "}]}")}
	}
	listeners := []string{
		"listeners: [{name: inner, host: 127.0.0.1, port: 9001}]", "port: 9001", "tcp: [{name: db, listen: 9001, backends: ['a:1']}]",
	}
	for i, options := range []string{
		"backends: ['127.0.0.1:9001']",
		"backends: ['localhost:9001']",
		"host: a, mirror: {host: 127.0.0.1, port: 9001}",
		"host: a, auth: {forward: {url: 'http://[::1]:9001/'}}",
		"backends: ['127.0.0.1:1'], health_check: {type: tcp, port: 9001}",
		"backends: [{service: api}], health_check: {type: tcp, port: 9001}",
	} {
		t.Run(options, func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				c, listener := start(t, optionsFor(t.TempDir())), withServer(listeners[i%len(listeners)])
				mustApply(t, c, listener)
				createTeams(t, c, "shop")
				result, _ := applyConfig(t, c, backend(options), nil)
				checkOutcome(t, result, refused, 1, "errors")
				mustApply(t, c, withServer(""))
				mustApply(t, c, backend(options))
				result, _ = applyConfig(t, c, listener, nil)
				checkOutcome(t, result, refused, 3, "errors")
				checkOutcome(t, rollBackTeam(t, c, "", 1), refused, 3, "errors")
			})
		})
	}
}

func TestStoredViolationOnlyWarnsTheAdmin(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		createTeams(t, c, "shop")
		addMember(t, c, "shop/api", "127.0.0.1:7401", 0)
		if result, events := applyConfig(t, c, document(1), nil); result.GetOutcome() != teamApplied || len(events.of("problem")) != 1 {
			t.Errorf("got %v after %q, want a new revision and one warning", result, events)
		}
		restoreInto(t, c, c)
		if got := membersOf(t, c); got != "shop/api=127.0.0.1:7401" {
			t.Errorf("after a restore without changes: got members %q, want the admin's member", got)
		}
	})
}

func TestRollbackAfterTheLastTeamIsDeleted(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		mustApply(t, c, document(1))
		mustApply(t, c, document(2))
		createTeams(t, c, "shop")
		mustApply(t, c, teamDocument("shop", "web", ""))
		if _, err := c.Teams.Delete(t.Context(), "admin", "shop"); err != nil {
			t.Fatal(err)
		}
		checkOutcome(t, rollBackTeam(t, c, "", 0), teamApplied, 5, "")
		checkRouteNames(t, c, "/p1")
	})
}

func TestMaintenanceCoversLaterPartsOfATeamsRoute(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		for _, removed := range []bool{false, true} {
			c := start(t, optionsFor(t.TempDir()))
			createTeams(t, c, "shop")
			mustApply(t, c, teamDocument("shop", "web", ""))
			request := &operatorv1.BeginMaintenanceRequest{Route: "shop/web", Lasts: durationpb.New(time.Hour)}
			if _, err := c.OutOfService.BeginMaintenance(t.Context(), request, "admin"); err != nil {
				t.Fatal(err)
			}
			if removed {
				mustApply(t, c, teamDocument("shop", "other", "path: /other"))
			}
			mustApply(t, c, Document{Data: []byte("server: {reverse_proxy: [{path: /admin, host: a, ip: {allow: [10.0.0.0/8]}}]}")})
			if removed {
				mustApply(t, c, teamDocument("shop", "web", ""))
			}
			if got := c.OutOfService.InMaintenance(); len(got) != 2 {
				t.Errorf("route removed meanwhile: %v: got %v, want the route and its part", removed, got)
			}
		}
	})
}

func TestNodeThatRejectsTheActiveRevisionDoesNotBlockTeams(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c, nodes := fourNodes(t, t.TempDir(), verdictOf(judge.NotWorse, ""))
		createTeams(t, c, "shop")
		refuse := func(reason string) func(*fleetv1.Release) []*fleetv1.Refusal {
			return func(*fleetv1.Release) []*fleetv1.Refusal { return []*fleetv1.Refusal{fleettest.Refusal("", reason)} }
		}
		join(t, c, &fleettest.Node{Name: "n0", Refuse: refuse("route lab/secret: no such directory")})
		testenv.Eventually(t, "n0 rejects the active revision", func() bool { return c.fleet.Nodes()[0].Rejected })

		for i, o := range []*operatorv1.ApplyOptions{nil, inWaves} {
			result, events := applyConfig(t, c, teamDocument("shop", fmt.Sprint("v", i), ""), o)
			checkOutcome(t, result, teamApplied, uint64(2+i), "")
			if text := fmt.Sprint(result, events, c.Waves.Status()); strings.Contains(text, "secret") {
				t.Errorf("the output names another team's route: %s", text)
			}
		}
		result, _ := applyConfig(t, c, document(2), nil)
		checkOutcome(t, result, refused, 3, "lab/secret")
		nodes[0].SetRefuse(refuse("route shop/v2: invalid"))
		result, _ = applyConfig(t, c, teamDocument("shop", "v2", ""), nil)
		checkOutcome(t, result, refused, 3, "shop/v2: invalid")
	})
}

func TestOneTeamsEventsDoNotDisplaceAnothers(t *testing.T) {
	t.Parallel()
	j := journal.New(journalSize, time.Now)
	j.AddFor("shop", journal.Purged, "all", "")
	for range 2 * journalSize {
		j.AddFor("lab", journal.Purged, "all", "")
	}
	if events, missed := j.After(0); events[0].Team != "shop" || len(events) != journalSize || missed != journalSize+1 {
		t.Errorf("got %d events from %v on, and %d missed, want shop's event first", len(events), events[0], missed)
	}
}
