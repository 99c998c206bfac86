package control

import (
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control/judge"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	"github.com/pyserve/pyserve/control/store"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// routesDocument returns a config with one route for each list of keys.
func routesDocument(routes ...string) Document {
	return Document{Data: []byte("server: {reverse_proxy: [{port: 1, " + strings.Join(routes, "}, {port: 1, ") + "}]}")}
}

func closeRoute(t *testing.T, c *Control, route string) {
	t.Helper()
	request := &operatorv1.BeginMaintenanceRequest{Route: route, Lasts: durationpb.New(time.Hour)}
	if _, err := c.OutOfService.BeginMaintenance(t.Context(), request, "alice"); err != nil {
		t.Fatal(err)
	}
}

func checkClosed(t *testing.T, c *Control, when string, want ...string) {
	t.Helper()
	var got []string
	for _, m := range c.OutOfService.InMaintenance() {
		got = append(got, m.GetRoute())
	}
	if !slices.Equal(got, want) {
		t.Errorf("%s: closed routes: got %q, want %q", when, got, want)
	}
}

func TestMaintenanceFollowsTheRoute(t *testing.T) {
	const shop, blog = "name: a, path: /shop", "name: b, path: /blog"
	for name, tt := range map[string]struct {
		before Document
		closed string
		after  Document
		want   []string
	}{
		"renamed":      {routesDocument(shop, blog), "a", routesDocument("name: c, path: /shop", blog), []string{"c"}},
		"named":        {routesDocument("path: /shop"), "/shop", routesDocument(shop), []string{"a"}},
		"name removed": {routesDocument(shop), "a", routesDocument("path: /shop"), []string{"/shop"}},
		"path changed": {routesDocument(shop), "a", routesDocument("name: a, path: /store"), []string{"a"}},
		"names swapped": {routesDocument(shop, blog), "a",
			routesDocument("name: b, path: /shop", "name: a, path: /blog"), []string{"b"}},
		"host added": {routesDocument("path: /shop"), "/shop",
			routesDocument("name: c, path: /shop, hosts: [x.example]", blog), []string{"c"}},
		"removed":           {routesDocument(shop, blog), "a", routesDocument(blog), nil},
		"catch-all instead": {routesDocument("path: /, hosts: [x.example], name: a"), "a", routesDocument("path: /"), nil},
		"other host": {routesDocument(shop + ", hosts: [x.example]"), "a",
			routesDocument("name: c, path: /shop, hosts: [y.example]"), nil},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			testenv.Bubble(t, func(t *testing.T) {
				c := start(t, optionsFor(t.TempDir()))
				join(t, c, &fleettest.Node{Name: "n1"})
				mustApply(t, c, tt.before)
				closeRoute(t, c, tt.closed)
				warned := false
				_, err := c.Rollouts.Apply(t.Context(), "admin", tt.after, nil, func(e *operatorv1.ApplyEvent) {
					warned = warned || strings.Contains(e.GetProblem().GetMessage(), "is in maintenance")
				})
				if err != nil {
					t.Fatal(err)
				}
				checkClosed(t, c, "after the apply", tt.want...)
				if want := tt.want == nil; warned != want {
					t.Errorf("warning: got %t, want %t", warned, want)
				}
				if _, err := c.Rollouts.Rollback(t.Context(), "admin", 0, nil, new(story).emit); err != nil {
					t.Fatal(err)
				}
				checkClosed(t, c, "after the rollback", tt.closed)
				if _, err := c.OutOfService.EndMaintenance(t.Context(), tt.closed, "alice"); err != nil {
					t.Fatal(err)
				}
				mustApply(t, c, tt.after)
				checkClosed(t, c, "after its end")
			})
		})
	}
}

func TestMaintenanceCoversBothNamesDuringWaves(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c, nodes := fourNodes(t, t.TempDir(), verdictOf(judge.Inconclusive, ""))
		mustApply(t, c, routesDocument("name: a, path: /a", "name: b, path: /b"))
		closeRoute(t, c, "a")
		o := &operatorv1.ApplyOptions{Strategy: inWaves.GetStrategy(), Detach: true}
		applyConfig(t, c, routesDocument("name: a2, path: /a", "name: b2, path: /b"), o)
		if got := nodes[0].Issued(); len(got) != 2 {
			t.Errorf("at the start of the rollout the node has %v, want entries for a and a2", got)
		}
		closeRoute(t, c, "b")
		if got := nodes[0].Issued(); len(got) != 4 {
			t.Errorf("the node has %v, want entries for a, a2, b and b2", got)
		}
		checkClosed(t, c, "during the rollout", "a", "b")
		if _, err := c.Waves.Change(t.Context(), operatorv1.RolloutAction_ROLLOUT_ACTION_PROMOTE); err != nil {
			t.Fatal(err)
		}
		checkClosed(t, c, "after the rollout", "a2", "b2")
	})
}

func TestFormerNameOfAClosedRouteCanBeReused(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		mustApply(t, c, routesDocument("name: shop, path: /shop", "name: blog, path: /blog"))
		closeRoute(t, c, "shop")
		mustApply(t, c, routesDocument("name: store, path: /shop", "name: blog, path: /blog"))
		mustApply(t, c, routesDocument("name: store, path: /shop", "name: shop, path: /blog"))
		checkClosed(t, c, "after another route got the former name", "store")
	})
}

func TestMaintenanceFollowsARestore(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		mustApply(t, c, routesDocument("name: shop, path: /shop"))
		backup := backupOf(t, c)
		mustApply(t, c, routesDocument("name: store, path: /shop"))
		closeRoute(t, c, "store")
		restoreFrom(t, c, backup)
		checkClosed(t, c, "after the restore", "shop")
	})
}

func TestWavesDoNotMoveTheNameOfAClosedRoute(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c, _ := fourNodes(t, t.TempDir(), verdictOf(judge.Inconclusive, ""))
		mustApply(t, c, routesDocument("name: shop, path: /shop", "name: blog, path: /blog"))
		closeRoute(t, c, "shop")
		o := &operatorv1.ApplyOptions{Strategy: inWaves.GetStrategy(), Detach: true}
		for _, next := range []Document{
			routesDocument("name: blog, path: /shop", "name: news, path: /blog"),
			routesDocument("name: store, path: /shop", "name: shop, path: /blog"),
		} {
			_, err := c.Rollouts.Apply(t.Context(), "admin", next, o, new(story).emit)
			errorIs(t, err, store.ErrInvalid)
			checkClosed(t, c, "after the refusal", "shop")
		}
	})
}
