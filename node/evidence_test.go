package node

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/node/nodetest"
	"github.com/pyserve/pyserve/node/nodetest/proxytest"
	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/upstream/health"
	"github.com/pyserve/pyserve/node/upstream/vote"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

func TestEvidenceHasAnEntryForEachHealthCheckOfAnAddress(t *testing.T) {
	n := newNode(t, Options{Name: "n1"})
	if got := n.Evidence("127.0.0.1:3001"); len(got.GetEvidence()) != 0 {
		t.Errorf("without a generation: %v", got)
	}
	b := nodetest.NewBuild().Route("/a", 3001).Route("/b", 3001).Route("/c", 3001, 3002)
	b.Pools["/b"].HealthCheck = &resourcev1.HealthCheck{
		Type: resourcev1.HealthCheckType_HEALTH_CHECK_TYPE_HTTP, Path: "/healthz", Interval: durationpb.New(time.Hour),
		HealthyThreshold: 2, UnhealthyThreshold: 3,
	}
	apply(t, n, 1, b)
	testenv.Eventually(t, "the backend with a health check is probed", func() bool {
		e := n.Evidence("127.0.0.1:3001").GetEvidence()
		return len(e) == 2 && e[1].GetRole() == "probes for itself"
	})
	a := n.Execute(&fleetv1.NodeCommand{Id: 9, Backend: "127.0.0.1:3001"})
	evidence := a.GetVerdicts().GetEvidence()
	if a.GetId() != 9 || a.GetRevision() != 1 || len(evidence) != 2 {
		t.Fatalf("the result is %v", a)
	}
	if e := evidence[0]; strings.Join(e.GetRoutes(), " ") != "/a /c" || e.GetStatus().GetAddress() != "127.0.0.1:3001" ||
		e.GetCheck() != "not probed" || e.GetDecidedBy() != "no check" {
		t.Errorf("%v", e)
	}
	if e := evidence[1]; strings.Join(e.GetRoutes(), " ") != "/b" ||
		e.GetCheck() != "http /healthz every 1h0m0s; thresholds: 3 consecutive failures, 2 consecutive successes" ||
		e.GetMembers() != 1 {
		t.Errorf("%v", e)
	}
	if got := n.Evidence("127.0.0.1:3003"); got == nil || len(got.GetEvidence()) != 0 {
		t.Errorf("for an unknown backend: %v", got)
	}
}

// The votes of other nodes decide the verdict, and are shown with it.
func TestEvidenceHasTheVotesOfOtherNodes(t *testing.T) {
	n := newNode(t, Options{Name: "n9", dialContext: dialLoopback})
	b := onAnotherMachine(nodetest.NewBuild().Route("/a", 3001))
	b.Pools["/a"].HealthCheck = &resourcev1.HealthCheck{
		Type: resourcev1.HealthCheckType_HEALTH_CHECK_TYPE_TCP, Interval: durationpb.New(time.Hour), UnhealthyThreshold: 100,
	}
	n.SetMembers([]string{"n1", "n2", "n3", "n9"})
	apply(t, n, 1, b)
	backend := poolOf(n.live.Load().routes[0]).Members()[0].Backend
	now := time.Now()
	for _, name := range []string{"n1", "n2", "n3"} {
		message, _ := vote.Encode([]vote.Vote{{
			Key: backend.Identity(), Origin: name, Sequence: uint64(now.UnixMicro()), State: vote.Unhealthy, Reason: "gone fishing",
			Since: now, Repeat: time.Hour, CastAt: now,
		}}, 1<<10)
		if err := n.ReceiveVotes(health.Received{From: name, Payload: message, Signed: name}); err != nil {
			t.Fatal(err)
		}
	}
	testenv.Eventually(t, "the verdict of the majority", func() bool {
		e := n.Evidence("192.0.2.1:3001").GetEvidence()
		return len(e) == 1 && e[0].GetDecidedBy() == "majority" && len(e[0].GetVotes()) >= 3 && e[0].GetVotes()[0].GetCounted() &&
			e[0].GetVotes()[0].GetReason() == "gone fishing" &&
			e[0].GetStatus().GetState() == fleetv1.BackendState_BACKEND_STATE_UNHEALTHY &&
			len(e[0].GetProbers()) == 3 && e[0].GetMembers() == 4
	})
	if err := n.ReceiveVotes(health.Received{From: "n1", Payload: []byte("malformed")}); err == nil {
		t.Error("a malformed message is accepted")
	}
	passed := make(map[string]bool)
	for signed := range n.Votes() {
		passed[signed] = true
	}
	if len(passed) != 3 || !passed["n2"] {
		t.Errorf("the messages for other nodes are %v", passed)
	}
}

// One failed connect is enough; the health check would need much longer.
func TestBackendIsAvoidedAfterAFailedConnect(t *testing.T) {
	n := newNode(t, Options{Name: "n1"})
	alive := textBackend(t, "alive")
	dying := proxytest.StoppableBackend(t, func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "dying") })
	address := dying.Listener.Addr().String()
	b := nodetest.NewBuild().Route("/", uint32(dying.Listener.Addr().(*net.TCPAddr).Port), alive)
	b.Pools["/"].HealthCheck = &resourcev1.HealthCheck{
		Type: resourcev1.HealthCheckType_HEALTH_CHECK_TYPE_TCP, Interval: durationpb.New(time.Hour), UnhealthyThreshold: 3,
	}
	apply(t, n, 1, b)
	testenv.Eventually(t, "both are healthy", func() bool {
		for _, s := range n.Routes().Backends() {
			if s.GetState() != fleetv1.BackendState_BACKEND_STATE_HEALTHY {
				return false
			}
		}
		return len(n.Routes().Backends()) == 2
	})
	dying.Close()
	c, url := client(t, nil), "http://"+n.ListenAddress()+"/x"
	evidence := func() *fleetv1.Evidence { return n.Evidence(address).GetEvidence()[0] }
	testenv.Eventually(t, "a request was refused by the backend", func() bool {
		if _, err := fetch(c, url); err != nil {
			t.Fatal(err) // a retry must reach the other backend
		}
		return evidence().GetRefused() == "connection refused"
	})
	var gone *upstream.Backend
	for _, m := range poolOf(n.live.Load().routes[0]).Members() {
		if m.Backend.Address() == address {
			gone = m.Backend
		}
	}
	before := gone.Counters().ConnectFailures
	for range 20 {
		if body, err := fetch(c, url); err != nil || !strings.HasPrefix(body, "alive") {
			t.Errorf("got %q, %v", body, err)
		}
	}
	if after := gone.Counters().ConnectFailures; after != before {
		t.Errorf("%d more connect attempts to the avoided backend", after-before)
	}
	if s := evidence().GetStatus().GetState(); s != fleetv1.BackendState_BACKEND_STATE_HEALTHY {
		t.Errorf("the verdict is %v, but only probes may change it", s)
	}
}

func TestEachBackendPausesForRequests(t *testing.T) {
	const routes = 100
	b, port := nodetest.NewBuild(), textBackend(t, "x")
	for i := range routes {
		b.Route(fmt.Sprintf("/%02d", i), port)
	}
	n := newNode(t, Options{Listen: "127.0.0.1:0"})
	apply(t, n, 1, b)
	testenv.Bubble(t, func(t *testing.T) {
		began, seen := time.Now(), 0
		for range n.Routes().EachBackend() {
			time.Sleep(time.Millisecond) // simulates work
			seen++
		}
		if took := time.Since(began); seen != routes || took <= routes*time.Millisecond {
			t.Errorf("%d backends took %v, which is without a pause", seen, took)
		}
	})
}
