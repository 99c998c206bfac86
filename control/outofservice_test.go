package control

import (
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control/apply"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	"github.com/pyserve/pyserve/control/store"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func TestOutOfServiceStateReachesNodes(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		var later atomic.Int64
		o := optionsFor(t.TempDir())
		o.Now = func() time.Time { return time.Now().Add(time.Duration(later.Load())) }
		c := start(t, o)
		n, old := &fleettest.Node{Name: "n1"}, &fleettest.Node{Name: "old", WithoutIssued: true}
		join(t, c, n, old)
		applyConfig(t, c, document(1, 2), nil)
		rows, err := c.Backends.List()
		if err != nil {
			t.Fatal(err)
		}
		address, route := rows[0].GetAddress(), rows[0].GetRoute()
		out := c.OutOfService

		d, err := out.DrainBackend(t.Context(), &operatorv1.DrainBackendRequest{Address: address, Force: true}, "alice")
		if err != nil || d.GetNodes() != 1 || !slices.Equal(d.GetUnsupported(), []string{"old"}) || len(n.Issued()) != 1 {
			t.Fatalf("after the drain, the delivery is %v, %v, and the node has %v", d, err, n.Issued())
		}
		if _, err := out.UndrainBackend(t.Context(), address, "alice"); err != nil || len(n.Issued()) != 0 {
			t.Errorf("undrain: %v; the node has %v", err, n.Issued())
		}
		if _, err := out.UndrainBackend(t.Context(), address, "alice"); !errors.Is(err, apply.ErrInService) {
			t.Errorf("a second undrain: %v", err)
		}

		for _, wrong := range []*operatorv1.BeginMaintenanceRequest{
			{Route: route}, {Route: route, Lasts: durationpb.New(time.Hour), Allow: []string{"office"}},
			{Route: route, Lasts: durationpb.New(maxMaintenance + 1)},
		} {
			if _, err := out.BeginMaintenance(t.Context(), wrong, "alice"); !errors.Is(err, store.ErrInvalid) {
				t.Errorf("%v: %v", wrong, err)
			}
		}
		if _, err := out.BeginMaintenance(t.Context(), &operatorv1.BeginMaintenanceRequest{Route: "/missing",
			Lasts: durationpb.New(time.Hour)}, "a"); !errors.Is(err, apply.ErrNotInConfiguration) {
			t.Errorf("a route that does not exist: %v", err)
		}
		m := &operatorv1.BeginMaintenanceRequest{
			Route: route, Lasts: durationpb.New(time.Hour),
			Allow: []string{"::ffff:10.1.2.3", "::ffff:10.1.0.0/104", "2001:db8::1/32"},
		}
		if _, err := out.BeginMaintenance(t.Context(), m, "alice"); err != nil || len(n.Issued()) != 1 {
			t.Fatalf("maintenance: %v; the node has %v", err, n.Issued())
		}
		if all := out.InMaintenance(); len(all) != 1 ||
			!slices.Equal(all[0].GetAllow(), []string{"10.1.2.3/32", "10.0.0.0/8", "2001:db8::/32"}) {
			t.Errorf("in maintenance are %v", all)
		}
		later.Store(int64(2 * time.Hour))
		if all := out.InMaintenance(); len(all) != 0 {
			t.Errorf("after its end, %v is listed", all)
		}
		out.RemoveExpired(t.Context())
		if _, err := out.EndMaintenance(t.Context(), route, "alice"); !errors.Is(err, apply.ErrInService) {
			t.Errorf("the end of a maintenance that is over: %v", err)
		}
	})
}

// The backend is still drained when a later config adds it back.
func TestDrainedBackendsAreListedWithoutTheirRoutes(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		applyConfig(t, c, Document{Data: []byte("server: {reverse_proxy: [{path: /a, host: a, port: 1}]}")}, nil)
		if _, err := c.OutOfService.DrainBackend(t.Context(),
			&operatorv1.DrainBackendRequest{Address: "a:1", Force: true, Message: "new disk"}, "alice"); err != nil {
			t.Fatal(err)
		}
		applyConfig(t, c, Document{Data: []byte("server: {reverse_proxy: [{path: /a, host: b, port: 1}]}")}, nil)
		rows, err := c.Backends.List()
		if err != nil || len(rows) != 2 {
			t.Fatalf("the backends are %v, %v", rows, err)
		}
		if got := rows[1]; got.GetAddress() != "a:1" || got.GetRoute() != "" || got.GetState() != "draining" ||
			got.GetReason() != "not in the config; drained by alice: new disk" {
			t.Errorf("the drained one is %v", got)
		}
		if _, err := c.OutOfService.DrainBackend(t.Context(), &operatorv1.DrainBackendRequest{Address: "a:1"},
			"alice"); !errors.Is(err, apply.ErrNotInConfiguration) {
			t.Errorf("drained again: %v", err)
		}
		if _, err := c.OutOfService.UndrainBackend(t.Context(), "a:1", "alice"); err != nil {
			t.Error(err)
		}
		if rows, err = c.Backends.List(); err != nil || len(rows) != 1 {
			t.Errorf("after its return, the backends are %v, %v", rows, err)
		}
	})
}
