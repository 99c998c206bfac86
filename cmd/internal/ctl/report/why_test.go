package report

import (
	"bytes"
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/cmd/internal/ctl/outputtest"
	"github.com/pyserve/pyserve/control/problems"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func sampleWhy() whyOutput {
	at := timestamppb.New(time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC))
	return whyOf(&operatorv1.ExplainBackendResponse{Node: "n4", Revision: 3, Backends: []*fleetv1.Evidence{{
		Status: &fleetv1.BackendStatus{
			Address: "10.0.0.1:80", State: fleetv1.BackendState_BACKEND_STATE_UNHEALTHY,
			Reason: "connection\x1b refused", Since: at,
		},
		Routes: []string{"/a", "/b"}, Check: "tcp every 5s", DecidedBy: "majority", Members: 5,
		Probers: []string{"n1", "n2", "n3"}, Role: "listens",
		Votes: []*fleetv1.Vote{
			{Node: "n1", State: "unhealthy", Reason: "connection refused", Since: at,
				Age: durationpb.New(1234 * time.Millisecond), Counted: true},
			{Node: "n2", State: "unhealthy", Reason: "connection refused", Since: at, Age: durationpb.New(time.Second),
				Counted: true},
			{Node: "n3", State: "unsure", Since: at, Age: durationpb.New(2 * time.Second)},
		},
	}}})
}

func TestWhyTable(t *testing.T) {
	var out bytes.Buffer
	if err := printWhy("table", &out, sampleWhy()); err != nil {
		t.Fatal(err)
	}
	want := `backend   10.0.0.1:80
routes    /a, /b
check     tcp every 5s
state     unhealthy: connection\x1b refused
since     2026-01-02T03:04:05Z
decided   by the majority, 2 of 2
probers   n1, n2, n3
node      n4, revision 3, knows 5 nodes, listens

PROBER  SAYS       SINCE                 AGE   COUNTED  REASON
n1      unhealthy  2026-01-02T03:04:05Z  1.2s  yes      connection refused
n2      unhealthy  2026-01-02T03:04:05Z  1s    yes      connection refused
n3      unsure     2026-01-02T03:04:05Z  2s    no
`
	if out.String() != want {
		t.Errorf("printed\n%s\nwant\n%s", out.String(), want)
	}
}

func TestWhyJSON(t *testing.T) {
	var out bytes.Buffer
	f := output.Format("json")
	if err := printWhy(f, &out, sampleWhy()); err != nil {
		t.Fatal(err)
	}
	keys := outputtest.KeysOf(t, out.Bytes())
	for _, key := range []string{"node", "revision", "backends", "address", "routes", "check", "state",
		"reason", "since", "decided_by", "probers", "votes", "counted", "own", "refused"} {
		if !slices.Contains(keys, key) {
			t.Errorf("the keys are %v, without %s", keys, key)
		}
	}
	out.Reset()
	if err := printWhy(f, &out, whyOf(&operatorv1.ExplainBackendResponse{})); err != nil ||
		!strings.Contains(out.String(), `"backends": []`) {
		t.Errorf("for an empty input: %s, %v", out.String(), err)
	}
}

// knowsRequest is a cluster without backends that knows one failed request.
type knowsRequest struct {
	operatorv1.OperatorClient
	id string
}

func (k knowsRequest) ExplainBackend(
	context.Context, *operatorv1.ExplainBackendRequest, ...grpc.CallOption,
) (*operatorv1.ExplainBackendResponse, error) {
	return &operatorv1.ExplainBackendResponse{Node: "n1"}, nil
}

func (k knowsRequest) ListRoutes(
	context.Context, *operatorv1.ListRoutesRequest, ...grpc.CallOption,
) (grpc.ServerStreamingClient[operatorv1.ListRoutesResponse], error) {
	return streamOf(&operatorv1.ListRoutesResponse{}, nil)
}

func (k knowsRequest) ExplainFailure(
	_ context.Context, m *operatorv1.ExplainFailureRequest, _ ...grpc.CallOption,
) (*operatorv1.ExplainFailureResponse, error) {
	if m.GetRequestId() != k.id {
		return nil, status.Error(codes.NotFound, "no node has a record of request")
	}
	return &operatorv1.ExplainFailureResponse{Node: "n1", Request: &fleetv1.FailedRequest{RequestId: k.id, Status: 502}}, nil
}

// Trusted proxies supply their own request IDs.
func TestWhyFindsRequestsWithIDsLikeBackends(t *testing.T) {
	c := &client.Conn{OperatorClient: knowsRequest{id: "abc:42"}}
	var out, notes bytes.Buffer
	if err := PrintBackendExplanation(t.Context(), "", c, &operatorv1.ExplainBackendRequest{Address: "abc:42"}, &out,
		&notes); err != nil || !strings.Contains(out.String(), "502") {
		t.Errorf("%v: %s%s", err, out.String(), notes.String())
	}
	if err := PrintBackendExplanation(t.Context(), "", c, &operatorv1.ExplainBackendRequest{Address: "abc:43"}, &out,
		&notes); err != ErrNegative || !strings.Contains(notes.String(), "no route with the backend abc:43") {
		t.Errorf("an unknown one: %v: %s", err, notes.String())
	}
}

// failingRoute is a cluster without a record of failed requests.
type failingRoute struct{ *listingServer }

func (failingRoute) ListFailures(
	context.Context, *operatorv1.ListFailuresRequest, ...grpc.CallOption,
) (*operatorv1.ListFailuresResponse, error) {
	return &operatorv1.ListFailuresResponse{}, nil
}

func TestWhyDoesNotReferToItself(t *testing.T) {
	server := &listingServer{routes: []*operatorv1.RouteSummary{{Name: "shop"}}}
	server.findings = new(problems.Monitor).Update(&problems.State{
		Now: time.Unix(1e9, 0),
		Traffic: &operatorv1.GetTrafficResponse{
			Seconds: 10, Routes: map[string]*operatorv1.Rates{"shop": {Requests: 2, Errors: 2}},
		},
	})

	var out bytes.Buffer
	c := &client.Conn{OperatorClient: failingRoute{server}}
	if err := printRouteExplanation(t.Context(), "", c, "shop", &out); err != nil {
		t.Fatal(err)
	}
	if want := "are failing: 20 of 20 requests failed in the last 10 s\n"; !strings.Contains(out.String(), want) {
		t.Errorf("got\n%s\nwant a line that ends with %q", &out, want)
	}
}
