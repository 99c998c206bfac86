package report

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/cluster/testenv"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// listingServer is an operator client with fixed listings.
type listingServer struct {
	operatorv1.OperatorClient
	controls       []*operatorv1.ControlSummary // nil means a single leader
	certificates   []*operatorv1.CertificateSummary
	certificateErr error
	backends       []*operatorv1.BackendSummary
	routes         []*operatorv1.RouteSummary
	findings       []*operatorv1.Finding // nil means that the server lacks ListProblems
	servedBy       string                // the route that Explain returns
	closed         atomic.Value
}

// oneMessage is a stream that returns message, if it is set, and then the result of end.
type oneMessage[M any] struct {
	grpc.ClientStream
	message *M
	end     func() error
}

func (s *oneMessage[M]) Recv() (*M, error) {
	m := s.message
	if s.message = nil; m == nil {
		return nil, s.end()
	}
	return m, nil
}

func streamOf[M any](m *M, err error) (grpc.ServerStreamingClient[M], error) {
	if err != nil {
		return &oneMessage[M]{end: func() error { return err }}, nil
	}
	return &oneMessage[M]{message: m, end: func() error { return io.EOF }}, nil
}

func (s *listingServer) ListProblems(
	context.Context, *operatorv1.ListProblemsRequest, ...grpc.CallOption,
) (*operatorv1.ListProblemsResponse, error) {
	if s.findings == nil {
		return nil, status.Error(codes.Unimplemented, "")
	}
	return &operatorv1.ListProblemsResponse{Findings: s.findings}, nil
}

func (s *listingServer) GetTraffic(
	context.Context, *operatorv1.GetTrafficRequest, ...grpc.CallOption,
) (*operatorv1.GetTrafficResponse, error) {
	return &operatorv1.GetTrafficResponse{}, nil
}

func (s *listingServer) GetRollout(
	context.Context, *operatorv1.GetRolloutRequest, ...grpc.CallOption,
) (*operatorv1.GetRolloutResponse, error) {
	return &operatorv1.GetRolloutResponse{}, nil
}

func (s *listingServer) ListControls(
	context.Context, *operatorv1.ListControlsRequest, ...grpc.CallOption,
) (*operatorv1.ListControlsResponse, error) {
	if s.controls == nil {
		return &operatorv1.ListControlsResponse{Controls: []*operatorv1.ControlSummary{
			{Role: "follower", Reachable: true}, {Role: "leader", Reachable: true},
		}}, nil
	}
	return &operatorv1.ListControlsResponse{Controls: s.controls}, nil
}

func (s *listingServer) ListCertificates(
	context.Context, *operatorv1.ListCertificatesRequest, ...grpc.CallOption,
) (grpc.ServerStreamingClient[operatorv1.ListCertificatesResponse], error) {
	return streamOf(&operatorv1.ListCertificatesResponse{Certificates: s.certificates}, s.certificateErr)
}

func (s *listingServer) ListBackends(
	context.Context, *operatorv1.ListBackendsRequest, ...grpc.CallOption,
) (grpc.ServerStreamingClient[operatorv1.ListBackendsResponse], error) {
	return streamOf(&operatorv1.ListBackendsResponse{Backends: s.backends}, nil)
}

func (s *listingServer) ListRoutes(
	context.Context, *operatorv1.ListRoutesRequest, ...grpc.CallOption,
) (grpc.ServerStreamingClient[operatorv1.ListRoutesResponse], error) {
	return streamOf(&operatorv1.ListRoutesResponse{Routes: s.routes}, nil)
}

func (s *listingServer) Explain(
	context.Context, *operatorv1.ExplainRequest, ...grpc.CallOption,
) (*operatorv1.ExplainResponse, error) {
	return &operatorv1.ExplainResponse{Route: s.servedBy}, nil
}

func (s *listingServer) ListMaintenance(
	context.Context, *operatorv1.ListMaintenanceRequest, ...grpc.CallOption,
) (*operatorv1.ListMaintenanceResponse, error) {
	m := &operatorv1.ListMaintenanceResponse{}
	if route, ok := s.closed.Load().(string); ok {
		m.Routes = []*fleetv1.Maintenance{{Route: route, Until: timestamppb.New(time.Unix(0, 0))}}
	}
	return m, nil
}

func (s *listingServer) WatchStatus(
	ctx context.Context, _ *operatorv1.GetStatusRequest, _ ...grpc.CallOption,
) (grpc.ServerStreamingClient[operatorv1.GetStatusResponse], error) {
	end := func() error { <-ctx.Done(); return ctx.Err() }
	return &oneMessage[operatorv1.GetStatusResponse]{message: &operatorv1.GetStatusResponse{Converged: true}, end: end}, nil
}

func TestStatusProblems(t *testing.T) {
	backends := func(rows ...*operatorv1.BackendSummary) *listingServer { return &listingServer{backends: rows} }
	backend := func(state string, weight uint32, nodes ...string) *operatorv1.BackendSummary {
		b := &operatorv1.BackendSummary{Route: "shop", Address: "a:1", State: state, Weight: weight, Nodes: map[string]string{}}
		for i, state := range nodes {
			b.Nodes[fmt.Sprint("n", i+1)] = state
		}
		return b
	}
	date := timestamppb.New(time.Unix(0, 0))
	certificate := func(state, reason string, expires *timestamppb.Timestamp) *listingServer {
		return &listingServer{
			certificates: []*operatorv1.CertificateSummary{
				{Names: []string{"a.example"}, State: state, Reason: reason, Expires: expires},
			},
		}
	}
	for name, tt := range map[string]struct {
		server *listingServer
		want   string // the start of the only problem or note; empty for none
	}{
		"healthy":         {backends(backend("healthy", 1), backend("unhealthy", 1)), ""},
		"not checked yet": {backends(backend("unknown", 1)), ""},
		"unhealthy and ejected": {
			backends(backend("unhealthy", 1), backend("ejected", 1)),
			"route_down shop: route shop has no healthy backend: a:1 is unhealthy (and 1 more)",
		},
		"drained":             {backends(backend("draining", 1)), "route_down shop:"},
		"weight 0":            {backends(backend("healthy", 0)), "route_down shop:"},
		"drained and removed": {backends(&operatorv1.BackendSummary{Address: "a:1", State: "draining"}), ""},
		"down on one node": {
			backends(backend("healthy", 1, "healthy", "unhealthy: refused", "healthy")),
			"route_down shop: route shop has no healthy backend on n2",
		},
		"one backend per node": {
			backends(backend("unhealthy", 1, "healthy", "unhealthy"), backend("unhealthy", 1, "unhealthy", "healthy")), "",
		},
		"valid certificate":   {certificate("valid", "", date), ""},
		"first order running": {certificate("pending", "requested", nil), ""},
		"failed order": {
			certificate("failed", "no DNS record", nil),
			"certificate a.example: the certificate for a.example could not be issued: no DNS record",
		},
		"failed renewal": {certificate("valid", "not renewed: refused", date), "certificate a.example:"},
		"expiring":       {certificate("expiring", "", date), "certificate a.example:"},
		"expired":        {certificate("expired", "", date), "certificate a.example:"},
		"not valid yet":  {certificate("pending", "", date), "certificate a.example:"},
		"no leader": {
			&listingServer{controls: []*operatorv1.ControlSummary{{Role: "follower", Reachable: true}}},
			"no_leader : the control nodes have no leader",
		},
		"node without a control": {
			&listingServer{controls: []*operatorv1.ControlSummary{{Address: "c:1"}}}, "no_leader : the node cannot reach",
		},
		"node with a control": {
			&listingServer{controls: []*operatorv1.ControlSummary{{}, {Reachable: true}}}, "note: no_leader was not checked",
		},
		"older version": {
			&listingServer{certificateErr: status.Error(codes.Unimplemented, "")}, "note: certificate was not checked",
		},
		"failed check": {
			&listingServer{certificateErr: status.Error(codes.Internal, "boom")},
			"check_failed certificate: cannot check for certificate: boom",
		},
	} {
		o := StatusOf(&operatorv1.GetStatusResponse{Converged: true})
		o.AddProblems(t.Context(), tt.server)
		var lines []string
		for _, p := range o.Problems {
			lines = append(lines, fmt.Sprintf("%s %s: %s", p.Kind, p.Subject, p.Message))
		}
		for _, note := range o.Notes {
			lines = append(lines, "note: "+note)
		}
		if want := min(len(tt.want), 1); len(lines) != want {
			t.Errorf("%s: got %q, want %d lines", name, lines, want)
		}
		if got := strings.Join(lines, "\n"); !strings.HasPrefix(got, tt.want) {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
		if err := o.ExitError(false); err != nil {
			t.Errorf("%s: without --strict: got %v, want nil", name, err)
		}
		if got, want := o.ExitError(true) != nil, len(o.Problems) > 0; got != want {
			t.Errorf("%s: --strict fails: got %t, want %t", name, got, want)
		}
	}
}

func TestStatusProblemsAreBounded(t *testing.T) {
	server := &listingServer{}
	server.closed.Store("shop\x1b[2J")
	for i := range 10_000 {
		server.backends = append(server.backends, &operatorv1.BackendSummary{Route: fmt.Sprint("/", i),
			State: "draining", Weight: 1})
	}
	o := sampleStatus()
	o.AddProblems(t.Context(), server)
	if got, want := len(o.Problems), maxProblemsPerKind+2; got != want {
		t.Errorf("got %d problems, want %d", got, want)
	}
	var out bytes.Buffer
	if err := PrintStatus("table", &out, o); err != nil {
		t.Fatal(err)
	}
	want := `problem (route_down): more findings of the kind route_down
  and 9980 more: see pyservectl get backends

problem (maintenance): route shop\x1b[2J is in maintenance
  until 1970-01-01T00:00:00Z
  to end it now, run:
    pyservectl maintenance end 'shop\x1b[2J'

revision 3 (abababababab): converged, served by every node; see the problems above
`
	if !strings.HasSuffix(out.String(), want) {
		t.Errorf("got\n%s\nwant the suffix\n%s", out.String(), want)
	}
}

func TestStatusWatchShowsNewProblems(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		server := &listingServer{}
		time.AfterFunc(11*time.Second, func() { server.closed.Store("shop") })
		var got []int
		err := FollowStatus(ctx, server, time.Minute, func(o Status) error {
			got = append(got, len(o.Problems))
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
		if want := []int{0, 1}; !slices.Equal(got, want) {
			t.Errorf("problems in each output: got %v, want %v", got, want)
		}
	})
}

func TestStrictIgnoresNotices(t *testing.T) {
	server := &listingServer{findings: []*operatorv1.Finding{{Kind: "latency", Severity: "warning", Notice: true, Title: "Slow"}}}
	o := sampleStatus()
	o.AddProblems(t.Context(), server)
	if err := o.ExitError(true); err != nil {
		t.Errorf("--strict with a notice: got %v, want nil", err)
	}
	var out bytes.Buffer
	if err := PrintStatus("table", &out, o); err != nil {
		t.Fatal(err)
	}
	if want := "notice (latency): slow\n"; !strings.Contains(out.String(), want) {
		t.Errorf("got\n%s\nwant %q", out.String(), want)
	}
}

func TestWildcardListenAddressIsReplaced(t *testing.T) {
	for _, tt := range [][3]string{
		{"[::]:443", "10.0.0.1", "10.0.0.1:443"}, {"0.0.0.0:80", "fd00::1", "[fd00::1]:80"},
		{"127.0.0.1:80", "10.0.0.1", "127.0.0.1:80"}, {"[::]:443", "", "[::]:443"}, {"", "10.0.0.1", ""},
	} {
		if got := withHost(tt[0], tt[1]); got != tt[2] {
			t.Errorf("withHost(%q, %q) = %q, want %q", tt[0], tt[1], got, tt[2])
		}
	}
}
