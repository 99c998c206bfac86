package problems

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/config/model"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
	sitev1 "github.com/pyserve/pyserve/proto/pyserve/site/v1"
)

// load is one second of a route's traffic.
type load struct{ ok, errors, refused, p95 float32 }

// simulation advances a cluster in steps of one second.
type simulation struct {
	t *testing.T
	State
	monitor  Monitor
	load     map[string]load
	window   []map[string]load
	inFlight uint32
	findings []*Finding

	configs       map[uint64]*model.Resources
	unmatchedHost string // of the requests without a route
}

// newSimulation returns a cluster whose routes shop and blog have had steady traffic for a while.
func newSimulation(t *testing.T) *simulation {
	s := &simulation{t: t, load: map[string]load{"shop": {ok: 20, p95: 43}, "blog": {ok: 3, p95: 10}, "none": {refused: 2}}}
	s.Now, s.Config = time.Unix(1e9, 0), &model.Resources{}
	s.Status = &operatorv1.GetStatusResponse{Nodes: []*operatorv1.NodeStatus{
		{Name: "n1", State: "ready", Gossip: "alive"}, {Name: "n2", State: "ready", Gossip: "alive"},
	}}
	s.configs = map[uint64]*model.Resources{}
	s.ConfigOf = func(revision uint64) *model.Resources { return s.configs[revision] }
	s.unmatchedHost = "192.0.2.1:80"
	s.Ask = func(string, *fleetv1.NodeCommand) *fleetv1.NodeResult {
		refused := []*fleetv1.FailedRequest{{Route: "none", Host: s.unmatchedHost, Path: "/x"}}
		return &fleetv1.NodeResult{Failure: &fleetv1.FailureRecord{Refused: refused}}
	}
	s.apply("", map[string]string{"shop": "shop.example", "blog": "blog.example"})
	s.run(200)
	s.want()
	return s
}

// apply activates a revision with the given hosts by route.
func (s *simulation) apply(team string, hosts map[string]string) {
	s.Config = &model.Resources{Routes: map[string]*resourcev1.Route{}}
	for name, list := range hosts {
		s.Config.Routes[name] = &resourcev1.Route{Path: "/", Hosts: slices.Sorted(strings.FieldsSeq(list))}
	}
	s.Status = proto.CloneOf(s.Status)
	s.Status.Revision++
	s.configs[s.Status.Revision] = s.Config
	s.Revisions = slices.Insert(s.Revisions, 0, &operatorv1.RevisionSummary{
		Revision: s.Status.Revision, Team: team, Created: timestamppb.New(s.Now), Digest: fmt.Sprint(hosts),
		Parent: s.Status.Revision - 1,
	})
}

func (s *simulation) run(seconds int) {
	for range seconds {
		s.Now = s.Now.Add(time.Second)
		second := map[string]load{}
		for name, l := range s.load {
			second[name] = l
		}
		s.window = append(s.window[max(len(s.window)-9, 0):], second)
		n, total := float32(len(s.window)), &operatorv1.Rates{}
		s.Traffic = &operatorv1.GetTrafficResponse{
			Seconds: n, Total: total, AllRoutes: true, Routes: map[string]*operatorv1.Rates{},
			Nodes: map[string]*operatorv1.Rates{"n1": total}, Load: map[string]*operatorv1.NodeLoad{"n1": {InFlight: s.inFlight}},
		}
		for _, second := range s.window {
			for name, l := range second {
				if s.Traffic.Routes[name] == nil {
					s.Traffic.Routes[name] = &operatorv1.Rates{}
				}
				for _, r := range []*operatorv1.Rates{s.Traffic.Routes[name], total} {
					r.Requests, r.Errors, r.Refused = r.Requests+(l.ok+l.errors+l.refused)/n, r.Errors+l.errors/n, r.Refused+l.refused/n
					r.P95Ms = proto.Float32(max(r.GetP95Ms(), l.p95))
					r.P99Ms = r.P95Ms
				}
			}
		}
		state := s.State
		s.findings = s.monitor.Update(&state)
	}
}

// want checks the findings, each written as "KIND SUBJECT", with the prefix "notice " for a notice.
func (s *simulation) want(want ...string) {
	s.t.Helper()
	var got []string
	for _, f := range s.findings {
		line := strings.TrimSpace(f.GetKind() + " " + f.GetSubject())
		if f.GetNotice() {
			line = "notice " + line
		}
		got = append(got, line)
	}
	if !slices.Equal(got, want) {
		s.t.Fatalf("at %d s: got %q, want %q\n%v", s.Now.Unix()-1e9, got, want, s.findings)
	}
}

func (s *simulation) wantUndo(revision uint64, undo string) {
	s.t.Helper()
	if f := s.findings[0]; f.GetRevision() != revision || f.GetUndo() != undo || !strings.HasSuffix(f.GetMessage(), undo) {
		s.t.Fatalf("got revision %d and %q in %q, want %d and %q", f.GetRevision(), f.GetUndo(), f.GetMessage(), revision, undo)
	}
}

var unchanged = map[string]string{"shop": "shop.example", "blog": "blog.example"}

func TestDeadPartWithoutFailoverIsAnOutage(t *testing.T) {
	s := newSimulation(t)
	second := &resourcev1.Part{Weight: 1}
	s.Config.Routes["shop"].Split = []*resourcev1.Part{{Weight: 1}, second}
	s.Backends = []*operatorv1.BackendSummary{
		{Route: "shop", Part: 1, Address: "a:1", Weight: 1, State: "healthy"},
		{Route: "shop", Part: 2, Address: "b:1", Weight: 1, State: "unhealthy"},
	}
	s.run(30)
	s.want("notice endpoint b:1")
	second.NoFailover = true
	s.run(30)
	s.want("route_down shop", "notice endpoint b:1")
	if got := s.findings[0].GetMessage(); !strings.Contains(got, "in split part 2: b:1 is unhealthy") {
		t.Errorf("got %q, want the part and its backend", got)
	}
}

func TestFailingRoutes(t *testing.T) {
	s := newSimulation(t)
	s.load["shop"] = load{ok: 19.6, errors: 0.4}
	s.run(30)
	s.want("notice route_failing shop")
	s.load["shop"], s.load["blog"] = load{ok: 15, errors: 5}, load{errors: 3}
	s.run(10)
	s.want("route_failing shop", "route_failing blog") // by affected requests, not by share
	s.wantUndo(0, "")
	s.load["shop"], s.load["blog"] = load{ok: 20}, load{errors: 0.15}
	s.run(60)
	s.want("route_failing blog") // too sparse for one period
}

func TestFailuresDuringMaintenanceAreExplained(t *testing.T) {
	s := newSimulation(t)
	s.Maintenance, s.load["shop"] = []*fleetv1.Maintenance{{Route: "shop"}}, load{errors: 20}
	s.run(30)
	s.want("maintenance shop")
	s.Maintenance, s.load["shop"] = nil, load{ok: 0.5}
	for range 60 {
		s.run(1)
		s.want()
	}
}

func TestMistypedHost(t *testing.T) {
	for name, refused := range map[string]float32{"constant rate": 22, "clients that wait for responses": 4000} {
		t.Run(name, func(t *testing.T) {
			s := newSimulation(t)
			s.apply("", map[string]string{"shop": "shop.exmaple.org", "blog": "blog.example"})
			s.load["shop"], s.load["none"], s.unmatchedHost = load{}, load{refused: refused}, "Shop.example.:8080"
			s.run(10)
			s.want("unmatched_requests")
			s.wantUndo(2, "pyservectl rollback 1")
			s.apply("", map[string]string{"shop": "shop.exmaple.org", "blog": "blog.example www.blog.example"})
			s.run(600)
			s.want("unmatched_requests")
			s.wantUndo(2, "pyservectl rollback 1")
			s.run(3600)
			s.want("notice unmatched_requests")
			s.apply("", unchanged)
			s.load["shop"], s.load["none"] = load{ok: 20}, load{refused: 2}
			s.run(10)
			for range 60 {
				s.run(1)
				s.want()
			}
		})
	}
}

func TestMistypedHostOfANewRoute(t *testing.T) {
	s := newSimulation(t)
	s.unmatchedHost = "admin.example"
	s.apply("", map[string]string{"shop": "shop.example", "blog": "blog.example", "wiki": "wkii.example"})
	s.run(20)
	s.want()
	s.unmatchedHost = "Wiki.example:8080"
	s.run(1)
	s.want("unmatched_requests")
}

func TestTrends(t *testing.T) {
	for name, tt := range map[string]struct {
		apply    bool
		load     map[string]load
		inFlight uint32
		want     []string
	}{
		"all traffic stops":       {true, map[string]load{"shop": {}, "blog": {}}, 0, []string{"notice traffic_drop"}},
		"a route's traffic stops": {true, map[string]load{"shop": {}}, 0, []string{"notice traffic_drop shop"}},
		"without an apply":        {false, map[string]load{"shop": {}}, 0, nil},
		"slow":                    {false, map[string]load{"shop": {ok: 20, p95: 3500}}, 0, []string{"notice latency shop"}},
		"slow, with one client":   {false, map[string]load{"shop": {ok: 0.3, p95: 3500}}, 1, []string{"notice latency shop"}},
		"a little slower":         {false, map[string]load{"shop": {ok: 20, p95: 200}}, 0, nil},
		"hanging":                 {false, map[string]load{"shop": {}}, 200, []string{"notice latency shop"}},
		"4xx instead of 2xx":      {true, map[string]load{"shop": {refused: 20}}, 0, []string{"notice client_errors shop"}},
		"a scan of a route":       {true, map[string]load{"shop": {ok: 20, refused: 500}}, 0, nil},
		"a scan without a route":  {true, map[string]load{"none": {refused: 500}}, 0, nil},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSimulation(t)
			if tt.apply {
				s.apply("", unchanged)
			}
			for name, l := range tt.load {
				s.load[name] = l
			}
			s.inFlight = tt.inFlight
			s.run(25)
			s.want(tt.want...)
			s.run(600) // the outage does not become the baseline
			s.want(tt.want...)
		})
	}
}

// TestNoiseRaisesNothing simulates a day that declines to night, with bursts, scans, stalls and harmless applies.
func TestNoiseRaisesNothing(t *testing.T) {
	for seed := range uint64(5) {
		s, random, name := newSimulation(t), rand.New(rand.NewPCG(seed, 0)), "blog"
		for second := range 1800 {
			rate := 20 * float32(math.Exp(-float64(second)/400))
			if second%5 == 0 {
				s.load["shop"] = load{ok: rate * (0.5 + random.Float32()), refused: random.Float32(), p95: 20 + 100*random.Float32()}
				s.load[name] = load{ok: 6 * random.Float32(), p95: 10}
				s.load["none"] = load{refused: 2 + 100*float32(random.IntN(10)/9)}
			}
			if second%60 == 30 {
				delete(s.load, name)
				name = fmt.Sprint("blog", second)
				s.load[name] = load{ok: 3, p95: 10}
				s.apply("", map[string]string{name: "blog.example", "shop": "shop.example " + strings.Repeat("x.example ", second/900)})
			}
			s.run(1)
			s.want()
		}
	}
}

func TestCause(t *testing.T) {
	s := newSimulation(t)
	routes := map[string]string{"shop": "shop.example", "blog": "blog.example", "a/web": "a.example"}
	s.apply("a", routes)
	s.Config.Routes["shop"].StripPath = true
	s.load["shop"] = load{errors: 20}
	s.run(10)
	s.wantUndo(0, "") // a team cannot break another owner's route
	s.load["shop"], s.load["a/web"] = load{ok: 20}, load{ok: 20}
	s.run(200)
	s.apply("", routes)
	s.apply("a", routes)
	s.Config.Routes["a/web"].StripPath = true
	s.load["a/web"] = load{errors: 20}
	s.run(10)
	s.wantUndo(4, "pyservectl rollback 2 --team a")

	s = newSimulation(t)
	s.configs[2] = &model.Resources{Routes: map[string]*resourcev1.Route{"shop": {StripPath: true}}}
	s.Rollout, s.load["shop"] = &operatorv1.RolloutStatus{Revision: 2, State: "running", Wave: 1}, load{errors: 20}
	s.run(10)
	s.want("route_failing shop", "notice rollout revision 2")
	s.wantUndo(2, "pyservectl rollout abort")
}

func TestGossip(t *testing.T) {
	s := newSimulation(t)
	s.Status.Nodes[1].Gossip = "suspect"
	s.run(20)
	s.want()
	s.run(1)
	s.want("gossip n2")
	if got := Count(s.findings)[Class{Gossip, Warning}]; got != 1 {
		t.Errorf("counted %d gossip problems, want 1", got)
	}
	s.Status.Nodes = s.Status.Nodes[1:]
	s.run(1)
	s.want("notice gossip n2")
}

func TestDeadEndpointBeforeItsHealthCheckFails(t *testing.T) {
	var m Monitor
	findings := m.Update(&State{
		Backends: []*operatorv1.BackendSummary{
			{Route: "a", Address: "x:1", State: "healthy", Weight: 1}, {Route: "b", Address: "x:1", State: "healthy", Weight: 1},
		},
		Traffic: &operatorv1.GetTrafficResponse{
			Seconds: 10, Nodes: map[string]*operatorv1.Rates{"n1": {Requests: 50}},
			Backends: map[string]*operatorv1.Rates{"x:1": {Requests: 50, Errors: 0.1}},
		},
		Ask: func(string, *fleetv1.NodeCommand) *fleetv1.NodeResult {
			return &fleetv1.NodeResult{Verdicts: &fleetv1.Verdicts{Evidence: []*fleetv1.Evidence{{Refused: "refused"}}}}
		},
	})
	if len(findings) != 1 {
		t.Fatalf("got %v, want one finding", findings)
	}
	got := fmt.Sprint(findings[0].GetMessage(), findings[0].GetRoutes())
	if want := "endpoint x:1 is unreachable: node n1: refused[a b]"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestPendingEndpointIsNotAProblem(t *testing.T) {
	findings := new(Monitor).Update(&State{Backends: []*operatorv1.BackendSummary{{
		Route: "a", Address: "service:x", State: "healthy", Weight: 1,
		Endpoints: []*operatorv1.EndpointSummary{
			{Address: "pending:1", State: "unhealthy", Pending: true}, {Address: "ready:1", State: "unhealthy"},
		},
	}}})
	if len(findings) != 1 || findings[0].GetSubject() != "ready:1" {
		t.Errorf("got %v, want only a finding for ready:1", findings)
	}
}

func TestEarlierIncidentDoesNotHideTheNext(t *testing.T) {
	for want, broken := range map[string]load{
		"notice client_errors shop": {refused: 20, p95: 1}, "notice latency shop": {ok: 20, p95: 3500},
	} {
		s := newSimulation(t)
		for range 2 {
			s.load["shop"] = broken
			s.run(20)
			s.want(want)
			s.load["shop"] = load{ok: 20, p95: 43}
			s.run(25)
			s.want()
		}
	}
}

func TestScanDuringALullAfterAnUnusedHostIsRemoved(t *testing.T) {
	s := newSimulation(t)
	s.apply("", map[string]string{"shop": "shop.example unused.example", "blog": "blog.example"})
	s.run(60)
	s.apply("", unchanged)
	s.load["shop"], s.load["none"] = load{ok: 5, p95: 43}, load{refused: 20}
	for range 30 {
		s.run(1)
		s.want()
	}
}

func TestFlappingGossip(t *testing.T) {
	s := newSimulation(t)
	for round := range 5 {
		s.Status.Nodes[1].Gossip = "dead"
		s.run(12)
		s.Status.Nodes[1].Gossip = "alive"
		if s.run(3); round == 0 {
			s.want()
		} else {
			s.want("gossip n2")
		}
	}
	s.run(10)
	s.want()
}

func TestSharedFindingsNameNoTeam(t *testing.T) {
	s := newSimulation(t)
	s.apply("a", unchanged)
	s.apply("a", unchanged)
	s.Config.ACME = &resourcev1.Acme{}
	s.Config.Pools = map[string]*resourcev1.Pool{"x": poolOf("x")}
	s.Config.Routes["a/web"], s.Config.Routes["b/web"] = &resourcev1.Route{Pool: "x"}, &resourcev1.Route{Pool: "x"}
	s.Certificates = []*operatorv1.CertificateSummary{{Names: []string{"b.example"}, State: "expired"}}
	for _, route := range []string{"a/web", "b/web"} {
		s.Backends = append(s.Backends, &operatorv1.BackendSummary{Route: route, Address: "x:1", State: "unhealthy", Weight: 1},
			&operatorv1.BackendSummary{Route: route, Address: "y:1", State: "healthy", Weight: 1})
	}
	s.run(1)
	s.want("certificate b.example", "notice endpoint x:1")
	for _, f := range s.findings {
		if f.GetRevision() != 0 {
			t.Errorf("%q names a team's revision", f.GetMessage())
		}
	}
}

func TestCoveredCertificateIsANotice(t *testing.T) {
	s := newSimulation(t)
	row := &operatorv1.CertificateSummary{Names: []string{"a.example"}, State: "failed", Covered: true}
	s.Certificates = []*operatorv1.CertificateSummary{row}
	s.run(1)
	s.want("notice certificate a.example")

	row.Covered = false
	s.run(1)
	s.want("certificate a.example")
}

func TestMissingSiteFiles(t *testing.T) {
	s := newSimulation(t)
	missing := []*sitev1.MissingSite{{Site: "a", Error: "disk full"}}
	s.ControlSites = map[string][]*sitev1.MissingSite{"c1": nil, "c2": missing}
	s.run(20)
	s.want("notice site_not_replicated c2")
	s.NodeSites = map[string][]*sitev1.MissingSite{"n1": missing}
	s.run(1)
	s.want("site_files_missing n1", "site_not_replicated c2")
	s.NodeSites, s.ControlSites = nil, nil
	s.run(1)
	s.want()
}

func TestConfigFile(t *testing.T) {
	var m Monitor
	got := m.Update(&State{ConfigFiles: map[string]string{"n1": "config.yaml:3: unknown key"}})
	want := "the config file on n1 is not applied: config.yaml:3: unknown key"
	if len(got) != 1 || got[0].GetMessage() != want || Count(got)[Class{ConfigFile, Warning}] != 1 {
		t.Errorf("got %v, want one warning: %s", got, want)
	}
	if got := m.Update(&State{}); len(got) != 0 {
		t.Errorf("got %v after the file was applied, want nothing", got)
	}
}

func TestAnAutomaticRollbackIsNotACause(t *testing.T) {
	s := newSimulation(t)
	s.apply("", map[string]string{"shop": "shop.example", "blog": "blog.example www.blog.example"})
	s.Config.Routes["shop"].StripPath = true
	s.apply("", unchanged)
	s.Watches = []*operatorv1.RolloutStatus{{Revision: 2, Watch: true, State: string(operatorv1.RolloutRolledBack)}}
	s.load["shop"] = load{errors: 20} // the rates lag behind the rollback
	s.run(10)
	s.want("route_failing shop", "notice rollout revision 2")
	s.wantUndo(0, "")
}

func TestQuorumAtRisk(t *testing.T) {
	for voters, want := range map[int][]string{
		3: {"quorum_at_risk c0", "notice control c0"},
		5: {"notice control c0"},
	} {
		s := newSimulation(t)
		s.IsLeader = true
		for i := range voters {
			s.Controls = append(s.Controls,
				&operatorv1.ControlSummary{Name: fmt.Sprint("c", i), Role: "follower", Voter: true, Reachable: i > 0})
		}
		s.Controls[1].Role = "leader"

		s.run(20)
		s.want("notice control c0")
		s.run(1)
		s.want(want...)
		if voters == 3 && !strings.Contains(s.findings[0].GetDetail(), "pyservectl control remove c0") {
			t.Errorf("detail = %q, want the command that removes c0", s.findings[0].GetDetail())
		}
	}
}

func TestHostsURLFailing(t *testing.T) {
	s := newSimulation(t)
	s.HostsURLFailure = "status 401"
	s.run(10)
	s.want()
	s.run(20)
	s.want("hosts_url_failing")

	s.HostsURLFailure = ""
	s.run(1)
	s.want()
}
