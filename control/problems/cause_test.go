package problems

import (
	"fmt"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/config/model"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// edit activates a revision in which the route shop has the given options and pool.
func (s *simulation) edit(route *resourcev1.Route, pool *resourcev1.Pool) {
	s.apply("", unchanged)
	route.Path, route.Hosts, route.Pool = "/", []string{"shop.example"}, "shop"
	s.Config.Routes["shop"], s.Config.Pools = route, map[string]*resourcev1.Pool{"shop": pool}
	s.Revisions[0].Digest = route.String() + pool.String()
}

func poolOf(hosts ...string) *resourcev1.Pool {
	pool := &resourcev1.Pool{}
	for _, host := range hosts {
		pool.Backends = append(pool.Backends, &resourcev1.Backend{Host: host, Port: 1, Weight: 1})
	}
	return pool
}

// crash makes the backends of the route shop unhealthy.
func (s *simulation) crash() {
	for _, b := range s.Config.Pools["shop"].GetBackends() {
		s.Backends = append(s.Backends, &operatorv1.BackendSummary{
			Route: "shop", Address: model.BackendAddress(b), Weight: 1, State: "unhealthy",
		})
	}
	s.load["shop"] = load{errors: 20}
}

func TestRevisionIsNamedOnlyIfItCanBeTheCause(t *testing.T) {
	type route = resourcev1.Route
	crash := (*simulation).crash
	fail := func(s *simulation) { s.load["shop"] = load{errors: 20} }
	reject := func(s *simulation) { s.load["shop"] = load{refused: 20} }
	checked := poolOf("a")
	checked.HealthCheck = &resourcev1.HealthCheck{}
	reweighted := poolOf("a")
	reweighted.Backends[0].Weight = 5

	for name, tt := range map[string]struct {
		route  *route
		pool   *resourcev1.Pool
		outage func(*simulation)
		want   string // the change that is named
	}{
		"crash after compression":  {&route{Compression: &resourcev1.Compression{}}, poolOf("a"), crash, ""},
		"crash after a rewrite":    {&route{Rewrite: &resourcev1.Rewrite{}}, poolOf("a"), crash, ""},
		"crash after a new weight": {&route{}, reweighted, crash, ""},
		"wrong address":            {&route{}, poolOf("b"), crash, "backends"},
		"wrong health check":       {&route{}, checked, crash, "health_check"},
		"5xx after compression":    {&route{Compression: &resourcev1.Compression{}}, poolOf("a"), fail, ""},
		"5xx after a new position": {&route{Order: 7}, poolOf("a"), fail, ""},
		"5xx after an access rule": {&route{Ip: &resourcev1.AddressFilter{}}, poolOf("a"), fail, ""},
		"5xx after a rewrite":      {&route{Rewrite: &resourcev1.Rewrite{}}, poolOf("a"), fail, "rewrite"},
		"4xx after an access rule": {&route{Ip: &resourcev1.AddressFilter{}}, poolOf("a"), reject, "ip"},
		"4xx after a timeout":      {&route{Timeouts: &resourcev1.Timeouts{}}, poolOf("a"), reject, ""},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSimulation(t)
			s.edit(&route{}, poolOf("a"))
			s.run(200)
			s.edit(tt.route, tt.pool)
			tt.outage(s)
			s.run(20)

			want := ""
			if tt.want != "" {
				want = "it began after revision 3, which changed " + tt.want + "; to undo that"
			}
			if len(s.findings) == 0 {
				t.Fatal("no findings")
			}
			for _, f := range s.findings {
				if f.GetChange() != want {
					t.Errorf("%s: change = %q, want %q", f.GetKind(), f.GetChange(), want)
				}
			}
		})
	}
}

func TestHarmlessRevisionDoesNotHideTheCause(t *testing.T) {
	s := newSimulation(t)
	s.edit(&resourcev1.Route{}, poolOf("a"))
	s.run(200)
	s.edit(&resourcev1.Route{}, poolOf("b"))
	s.edit(&resourcev1.Route{Compression: &resourcev1.Compression{}}, poolOf("b"))
	s.crash()
	s.run(1)
	s.wantUndo(3, "pyservectl rollback 2")
}

func TestRenamedRouteIsNotBlamedForACrash(t *testing.T) {
	s := newSimulation(t)
	s.edit(&resourcev1.Route{}, poolOf("a"))
	s.Config.Routes["store"] = s.Config.Routes["shop"]
	delete(s.Config.Routes, "shop")
	s.run(200)
	s.edit(&resourcev1.Route{}, poolOf("a"))
	s.crash()
	s.run(1)
	s.wantUndo(0, "")
}

func TestLockoutNamesTheWatchedRevision(t *testing.T) {
	s := newSimulation(t)
	s.edit(&resourcev1.Route{Ip: &resourcev1.AddressFilter{}}, nil)
	s.Watches = []*operatorv1.RolloutStatus{
		{Revision: 2, State: "done", LockedOut: []string{"shop"}, LockedOutSince: timestamppb.New(s.Now)},
	}
	s.run(1)
	s.wantUndo(2, "pyservectl rollback 1")
}

func TestDeployAsCause(t *testing.T) {
	const rollback = "pyservectl deploy shop --rollback"
	for name, tt := range map[string]struct {
		edit func(*simulation, *Deploy)
		want string
	}{
		"recent":       {func(*simulation, *Deploy) {}, rollback},
		"an hour ago":  {func(s *simulation, d *Deploy) { d.Ended = s.Now.Add(-time.Hour) }, ""},
		"the first":    {func(_ *simulation, d *Deploy) { d.Old = nil }, ""},
		"a rollback":   {func(_ *simulation, d *Deploy) { d.IsRollback = true }, ""},
		"withdrawn":    {func(_ *simulation, d *Deploy) { d.WithdrawnFor = "errors" }, ""},
		"running":      {func(_ *simulation, d *Deploy) { d.Phase, d.Ended = DeployCanary, time.Time{} }, ""},
		"unrelated":    {func(_ *simulation, d *Deploy) { d.Service = "blog" }, ""},
		"other member": {func(_ *simulation, d *Deploy) { d.New = []string{"c:1"} }, ""},
		"a later harmless revision": {func(s *simulation, _ *Deploy) {
			s.edit(&resourcev1.Route{Compression: &resourcev1.Compression{}}, nil)
		}, rollback},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSimulation(t)
			d := &Deploy{Service: "shop", Old: []string{"a:1"}, New: []string{"b:1"}, Started: s.Now, Ended: s.Now}
			s.run(1)
			tt.edit(s, d)
			s.Deploys = []*Deploy{d}
			s.Backends = []*operatorv1.BackendSummary{{
				Route: "shop", Address: "service:shop", Weight: 1, State: "unhealthy",
				Endpoints: []*operatorv1.EndpointSummary{{Address: "b:1", State: "unhealthy"}},
			}}
			s.run(1)
			s.wantUndo(0, tt.want)

			s.Deploys = []*Deploy{{Service: "shop", IsRollback: true, Started: s.Now, Ended: s.Now}}
			s.run(1)
			s.wantUndo(0, "") // a second rollback would restore the bad version
		})
	}
}

func TestFailuresOfTheProxyAreNotBlamedOnADeploy(t *testing.T) {
	for backendErrors, want := range map[float32]string{0: "", 20: "pyservectl deploy shop --rollback"} {
		now := time.Unix(1e9, 0)
		findings := new(Monitor).Update(&State{
			Now:      now,
			Deploys:  []*Deploy{{Service: "shop", Old: []string{"a:1"}, New: []string{"b:1"}, Ended: now}},
			Backends: []*operatorv1.BackendSummary{{Route: "shop", Address: "service:shop", Weight: 1, State: "healthy"}},
			Traffic: &operatorv1.GetTrafficResponse{
				Seconds: 10, Routes: map[string]*operatorv1.Rates{"shop": {Requests: 20, Errors: 20}},
				Backends: map[string]*operatorv1.Rates{"service:shop": {Requests: 20, Errors: backendErrors}},
			},
		})
		if got := findings[0].GetUndo(); got != want {
			t.Errorf("with %v backend errors: undo = %q, want %q", backendErrors, got, want)
		}
	}
}

// The cluster is large enough for a scan of all routes or deploys per finding to take many seconds.
func TestDeployAsCauseInALargeCluster(t *testing.T) {
	s := &State{Now: time.Unix(1e9, 0)}
	for i := range 20000 {
		name := fmt.Sprintf("s%05d", i)
		rows := backendFor("service:shop", "unhealthy", name)
		rows[0].Endpoints = []*operatorv1.EndpointSummary{{Address: "b:1", State: "unhealthy"}}
		s.Backends = append(s.Backends, rows...)
		s.Deploys = append(s.Deploys, &Deploy{Service: name, Old: []string{"a:1"}, Ended: s.Now})
	}
	s.Deploys = append(s.Deploys, &Deploy{Service: "shop", Old: []string{"a:1"}, New: []string{"b:1"}, Ended: s.Now})

	wantIncidents(t, new(Monitor).Update(s), "Endpoint b:1 of service:shop is unhealthy | "+
		"Route s00000 has no healthy backend (also s00001, s00002, s00003 and 19996 more) | "+
		"pyservectl deploy shop --rollback")
}
