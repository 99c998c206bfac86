package control

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/diff"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

func TestStatusConvergesWhenEveryNodeServesTheActiveRevision(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		clock := newClock()
		o := optionsFor(t.TempDir())
		o.Now = clock.Now
		o.Members = func() []Member {
			return []Member{{Name: "n1", Address: "127.0.0.1:1", State: "alive"}}
		}
		c := start(t, o)
		check := func(converged bool, want ...string) {
			t.Helper()
			var got []string
			status := c.Status.Nodes()
			for _, n := range status.GetNodes() {
				got = append(got, fmt.Sprintf("%s %s %d %s", n.GetName(), n.GetState(), n.GetRevision(), n.GetGossip()))
			}
			if status.GetConverged() != converged || !slices.Equal(got, want) {
				t.Errorf("converged is %t with %q, want %t with %q", status.GetConverged(), got, converged, want)
			}
		}
		check(false)
		n1, n2 := &fleettest.Node{Name: "n1"}, &fleettest.Node{Name: "n2"}
		join(t, c, n1)
		check(false, "n1 joining 0 alive")
		mustApply(t, c, document(1))
		check(true, "n1 ready 1 alive")
		join(t, c, n2)
		testenv.Eventually(t, "n2 serves", func() bool { return n2.Applied() != nil })
		testenv.Eventually(t, "converged", func() bool { return c.Status.Nodes().GetConverged() })
		check(true, "n1 ready 1 alive", "n2 ready 1 suspect")
		if digest := c.Status.Nodes().GetNodes()[0].GetDigest(); digest != c.Status.Nodes().GetDigest() || len(digest) != 64 {
			t.Errorf("n1's digest is %q", digest)
		}
		n1.Close()
		check(false, "n1 disconnected 1 alive", "n2 ready 1 suspect")
		if err := n2.Leave(); err != nil {
			t.Fatal(err)
		}
		check(false, "n1 disconnected 1 alive", "n2 left 1 left")
		clock.advance(2 * time.Hour)
		check(false)
	})
}

func TestLeftNodesDoNotPreventConvergence(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		n1, n2 := &fleettest.Node{Name: "n1"}, &fleettest.Node{Name: "n2"}
		join(t, c, n1, n2)
		mustApply(t, c, document(1))
		if err := n2.Leave(); err != nil {
			t.Fatal(err)
		}
		if !c.Status.Nodes().GetConverged() {
			t.Errorf("not converged: %v", c.Status.Nodes())
		}
	})
}

func TestWatchSignalsAnApply(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		changed, stop := c.Status.Watch()
		defer stop()
		mustApply(t, c, document(1))
		select {
		case <-changed:
		case <-time.After(patience):
			t.Error("no signal")
		}
	})
}

func TestRoutesAndBackendsMatchActiveBundle(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		if routes, err := c.Revisions.Routes(); err != nil || len(routes) != 0 {
			t.Errorf("before the first apply: %v, %v", routes, err)
		}
		if backends, err := c.Backends.List(); err != nil || len(backends) != 0 {
			t.Errorf("before the first apply: %v, %v", backends, err)
		}
		n := &fleettest.Node{Name: "n1"}
		join(t, c, n)
		mustApply(t, c, Document{Data: []byte(`
server:
  reverse_proxy:
    - path: /b
      hosts: [b.example.com]
      strip_path: false
      backends: [{host: 127.0.0.1, port: 1, weight: 3}, {host: "::1", port: 2}]
    - {path: /a, match: exact, host: 127.0.0.1, port: 3}
`)})
		routes, err := c.Revisions.Routes()
		if err != nil || len(routes) != 2 {
			t.Fatalf("got %v, %v", routes, err)
		}
		if a := routes[0]; a.GetPath() != "/a" || a.GetMatch() != "exact" || len(a.GetHosts()) != 0 ||
			!slices.Equal(a.GetBackends(), []string{"127.0.0.1:3"}) {
			t.Errorf("got %v", a)
		}
		if b := routes[1]; b.GetMatch() != "prefix" || !slices.Equal(b.GetHosts(), []string{"b.example.com"}) ||
			b.GetStripPath() || !slices.Equal(b.GetBackends(), []string{"127.0.0.1:1", "[::1]:2"}) {
			t.Errorf("got %v", b)
		}
		since := timestamppb.Now()
		n.Send(fleettest.Status(&fleetv1.Status{BackendsFull: true, Backends: []*fleetv1.BackendStatus{
			{Route: routes[1].GetName(), Address: "[::1]:2", State: fleetv1.BackendState_BACKEND_STATE_UNHEALTHY,
				Reason: "refused", Since: since},
			{Route: "/gone", Address: "127.0.0.1:9"},
		}}))
		testenv.Eventually(t, "the reports have arrived", func() bool { return len(c.fleet.Verdicts()) == 2 })
		backends, err := c.Backends.List()
		if err != nil || len(backends) != 3 {
			t.Fatalf("got %v, %v", backends, err)
		}
		var got []string
		for _, b := range backends {
			got = append(got, fmt.Sprintf("%s %s %d %s %s", b.GetRoute(), b.GetAddress(), b.GetWeight(), b.GetState(), b.GetReason()))
		}
		b := routes[1].GetName()
		want := []string{"/a", b + " 127.0.0.1:1 3 unknown ", b + " [::1]:2 1 unhealthy refused"}
		if !strings.HasSuffix(got[0], " 127.0.0.1:3 1 unknown ") || got[1] != want[1] || got[2] != want[2] {
			t.Errorf("got %q", got)
		}
	})
}

func TestSharedBackendHasAStateInEachPart(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c, n := start(t, optionsFor(t.TempDir())), &fleettest.Node{Name: "n1"}
		join(t, c, n)
		mustApply(t, c, Document{Data: []byte(
			"server: {reverse_proxy: [{split: [{backends: [a:1]}, {backends: [{host: a, port: 1, weight: 2}], failover: false}]}]}")})
		n.Send(fleettest.Status(&fleetv1.Status{BackendsFull: true, Backends: []*fleetv1.BackendStatus{
			{Route: "/", Address: "a:1", State: fleetv1.BackendState_BACKEND_STATE_HEALTHY},
			{Route: "/", Address: "a:1 [part 2]", State: fleetv1.BackendState_BACKEND_STATE_UNHEALTHY},
		}}))
		testenv.Eventually(t, "the reports have arrived", func() bool { return len(c.fleet.Verdicts()) == 2 })
		rows, err := c.Backends.List()
		if err != nil || len(rows) != 2 || rows[0].GetState() != "healthy" || rows[1].GetState() != "unhealthy" {
			t.Errorf("got %v, %v, want a healthy and an unhealthy row", rows, err)
		}
		r, err := c.Revisions.Resources(c.store.Active())
		if err != nil {
			t.Fatal(err)
		}
		for address, want := range map[string]uint32{"a:1": 1, "a:1 [part 2]": 2} {
			if weight, part := r.BackendOf(r.Routes["/"], address); weight != want || part != want {
				t.Errorf("%s: got weight %d and part %d, want %d for both", address, weight, part, want)
			}
		}
	})
}

// The cached resources must be exact, because the next apply is diffed against them and status shows them.
func TestCachedResourcesEqualTheDecodedBundle(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		mustApply(t, c, document(1, 2))
		active := c.store.Active()
		kept, err := c.Revisions.Resources(active)
		if err != nil {
			t.Fatal(err)
		}
		want, err := active.Bundle.Decode()
		if err != nil {
			t.Fatal(err)
		}
		again, err := bundle.Encode(kept)
		if err != nil {
			t.Fatal(err)
		}
		if changes := diff.Resources(want, kept); len(changes) > 0 || again.Digest() != active.Bundle.Digest() {
			t.Errorf("it means something else: %v", changes)
		}
		result, s := applyConfig(t, c, document(1, 3), nil)
		checkOutcome(t, result, appliedOutcome, 2, "")
		if created, removed := s.of("created"), s.of("removed"); len(created) != 1 || len(removed) != 1 {
			t.Errorf("the next apply creates %v and removes %v, want one route each", created, removed)
		}
	})
}

func TestControlsListsASingleControl(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		if got := c.Status.Controls(); len(got) != 1 || got[0].GetName() != "c1" || got[0].GetRole() != "leader" ||
			got[0].GetAddress() != "127.0.0.1:7400" || got[0].GetVersion() != "test" {
			t.Errorf("got %v", got)
		}
	})
}

func TestCollectorReportsEveryState(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		if got := metricsOf(t, c); got["revision"] != 0 || got["converged"] != 0 || got["leads"] != 1 ||
			got["controls"] != 1 || got["disk_writable"] != 1 || len(got) != 39 {
			t.Errorf("before the first apply: %v", got)
		}
		join(t, c, &fleettest.Node{Name: "n1"})
		mustApply(t, c, document(1))
		if got := metricsOf(t, c); got["revision"] != 1 || got["converged"] != 1 || got["nodes ready"] != 1 || got["nodes joining"] != 0 {
			t.Errorf("after it: %v", got)
		}
	})
}

// metricsOf returns a control node's metric values, keyed by name and labels.
func metricsOf(t *testing.T, c *Control) map[string]float64 {
	t.Helper()
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(c.Collector())
	families, err := registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	out := map[string]float64{}
	for _, f := range families {
		for _, m := range f.GetMetric() {
			name := strings.TrimPrefix(f.GetName(), "pyserve_control_")
			for _, l := range m.GetLabel() {
				name += " " + l.GetValue()
			}
			out[name] = m.GetGauge().GetValue()
		}
	}
	return out
}
