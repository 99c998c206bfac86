package report

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/cmd/internal/terminal"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func TestTwoCausesFitOnOneScreen(t *testing.T) {
	m := &operatorv1.GetStatusResponse{Revision: 3, Digest: "abc"}
	for i := range 30 {
		m.Nodes = append(m.Nodes, &operatorv1.NodeStatus{Name: fmt.Sprint("n", i), State: "ready", Revision: 3})
	}
	m.Nodes[29].State = "disconnected"
	server := &listingServer{}
	for _, route := range []string{"admin", "api", "shop"} {
		server.backends = append(server.backends, &operatorv1.BackendSummary{
			Route: route, Address: "a:1", Weight: 1, State: "unhealthy", Reason: "connection refused",
		})
	}
	status := StatusOf(m)
	status.AddProblems(t.Context(), server)

	var screen, pipe bytes.Buffer
	if err := PrintStatus("table", terminal.Fixed(&screen, 80), status); err != nil {
		t.Fatal(err)
	}
	const want = `NAME  STATE         REVISION  LISTEN  GOSSIP  AGE  NOTE
n29   disconnected  3         -       -       -
n0    ready         3         -       -       -
n1    ready         3         -       -       -
n2    ready         3         -       -       -
n3    ready         3         -       -       -
n4    ready         3         -       -       -
n5    ready         3         -       -       -
n6    ready         3         -       -       -
and 22 more; see pyservectl get nodes

problem (route_down): endpoint a:1 is unhealthy
  connection refused
  route admin has no healthy backend (also api, shop)
  for details:
    pyservectl why admin

notice (node): node n29 is disconnected
  start the node on its machine, or check its log there; only if the machine is
    permanently gone, run pyservectl node revoke n29

revision 3 (abc): not converged, not served by every node; see the problems
  above
`
	if screen.String() != want {
		t.Errorf("got\n%s\nwant\n%s", &screen, want)
	}
	if err := PrintStatus("table", &pipe, status); err != nil {
		t.Fatal(err)
	}
	if got := strings.Count(pipe.String(), " ready "); got != 29 {
		t.Errorf("piped output has %d ready nodes, want 29", got)
	}
}

func TestChangeInProgressShowsBothVersions(t *testing.T) {
	var out bytes.Buffer
	IncidentOf(&operatorv1.Finding{
		Kind: "deploy", Notice: true, Title: "Deploying b:1 to shop",
		Versions: []*operatorv1.VersionTraffic{
			{Name: "a:1", Rates: &operatorv1.Rates{Requests: 20, Errors: 1, P95Ms: proto.Float32(12)}}, {Name: "b:1"},
		},
	}).print(&out, false)
	const want = `notice (deploy): deploying b:1 to shop
  old: a:1: 20.0 requests/s, 5.0% errors, p95 12 ms
  new: b:1: no recent requests
`
	if out.String() != want {
		t.Errorf("got\n%s\nwant\n%s", &out, want)
	}
}

func TestOlderControlNodeBlamesOneRevisionForTwoCauses(t *testing.T) {
	server := &listingServer{}
	for _, route := range []string{"a", "b"} {
		server.findings = append(server.findings, &operatorv1.Finding{
			Kind: "route_down", Subject: route, Routes: []string{route}, Detail: "detail " + route, Revision: 2,
		})
	}
	status := sampleStatus()
	status.AddProblems(t.Context(), server)
	if len(status.Incidents) != 2 {
		t.Fatalf("incidents = %+v, want two", status.Incidents)
	}
	if got := status.Incidents[1].Evidence; got != "detail b" {
		t.Errorf("evidence = %q, want the detail", got)
	}
	if got := status.Problems[1].Revision; got != 2 {
		t.Errorf("the problem's revision = %d, want 2", got)
	}
}
