package api

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control"
	"github.com/pyserve/pyserve/control/access"
	"github.com/pyserve/pyserve/control/apply"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/nodes"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/store"
	"github.com/pyserve/pyserve/control/teams"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// method is a method of a registered service.
type method struct {
	name   string
	stream *grpc.StreamDesc // nil for unary methods
}

// methods returns the methods of all services that NewServer registers.
func methods() []method {
	var out []method
	for service, info := range NewServer(&control.Control{CARotation: &access.CARotation{}}, &tls.Config{}, nil, nil).GetServiceInfo() {
		for _, m := range info.Methods {
			found := method{name: "/" + service + "/" + m.Name}
			if m.IsClientStream || m.IsServerStream {
				found.stream = &grpc.StreamDesc{StreamName: m.Name, ClientStreams: m.IsClientStream, ServerStreams: m.IsServerStream}
			}
			out = append(out, found)
		}
	}
	slices.SortFunc(out, func(a, b method) int { return strings.Compare(a.name, b.name) })
	return out
}

func TestEveryMethodHasARow(t *testing.T) {
	var want []string
	for _, m := range methods() {
		want = append(want, m.name)
		if got := rpcs[m.name].server; got == 0 {
			t.Errorf("server of %s: got %d, want local, leaderIfAny or leaderOnly", m.name, got)
		}
	}
	if got := slices.Sorted(maps.Keys(rpcs)); !slices.Equal(got, want) {
		t.Errorf("rows of rpcs: got %q, want %q", got, want)
	}
}

// call calls a method with an empty message, which is valid for every type, and returns the error.
func call(t *testing.T, conn *grpc.ClientConn, m method) error {
	t.Helper()
	ctx, cancel := context.WithCancel(deadline(t))
	defer cancel()
	if m.stream == nil {
		return conn.Invoke(ctx, m.name, &emptypb.Empty{}, &emptypb.Empty{})
	}
	stream, err := conn.NewStream(ctx, m.stream, m.name)
	if err != nil {
		return err
	}
	if err := stream.SendMsg(&emptypb.Empty{}); err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	if err := stream.CloseSend(); err != nil {
		return err
	}
	if err := stream.RecvMsg(&emptypb.Empty{}); err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	return nil // a response: the caller was authorized
}

func TestPermissionsOfEachRole(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	own, err := s.tls.GetCertificate(nil)
	if err != nil {
		t.Fatal(err)
	}
	callers := []struct {
		conn *grpc.ClientConn
		role identity.Role
	}{
		{nil, anonymous},
		{s.node(t, "n1"), identity.RoleNode},
		{s.as(t, *own), identity.RoleControl},
		{s.user(t, identity.RoleViewer), identity.RoleViewer},
		{s.user(t, identity.RoleEditor), identity.RoleEditor},
		{s.user(t, identity.RoleOperator), identity.RoleOperator},
		{s.operator(t), identity.RoleAdmin},
	}
	for _, m := range methods() {
		for _, who := range callers {
			t.Run(who.role.String()+m.name, func(t *testing.T) {
				if who.role == anonymous { // a shared connection could outlast anonymousLifetime
					who.conn = s.as(t)
				}
				need := rpcs[m.name].role
				err := call(t, who.conn, m)
				switch code := status.Code(err); {
				case need == anonymous || who.role.Includes(need):
					if code == codes.PermissionDenied || code == codes.Unimplemented || code == codes.Unauthenticated && need != anonymous {
						t.Errorf("the call was refused: %v", err)
					}
				case who.role == anonymous:
					checkCode(t, err, codes.Unauthenticated, "a client certificate from this cluster is required")
				case who.role.IsUser() && need.IsUser():
					checkCode(t, err, codes.PermissionDenied,
						fmt.Sprintf("has the role %s, but this command needs the role %s", who.role, need))
				default:
					checkCode(t, err, codes.PermissionDenied, "is not authorized to call "+m.name)
				}
			})
		}
	}
}

func TestCertificateOfAnotherClusterIsRefused(t *testing.T) {
	s, other := newSite(t), newSite(t)
	foreign := other.admin(t)
	t.Run("a foreign certificate", func(t *testing.T) {
		config := s.admin(t)
		config.Certificates = foreign.Certificates
		_, err := operatorv1.NewOperatorClient(s.dial(t, credentials.NewTLS(config))).GetStatus(deadline(t),
			&operatorv1.GetStatusRequest{})
		// the client sends a certificate only if one of the server's CAs issued it
		checkCode(t, err, codes.Unauthenticated, "a client certificate from this cluster is required")
	})
	t.Run("a foreign certificate, insisted on", func(t *testing.T) {
		config := s.admin(t)
		config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &foreign.Certificates[0], nil }
		_, err := operatorv1.NewOperatorClient(s.dial(t, credentials.NewTLS(config))).GetStatus(deadline(t),
			&operatorv1.GetStatusRequest{})
		checkCode(t, err, codes.Unavailable, "")
	})
	t.Run("a client that believes another authority", func(t *testing.T) {
		_, err := operatorv1.NewOperatorClient(s.dial(t, credentials.NewTLS(foreign))).GetStatus(deadline(t),
			&operatorv1.GetStatusRequest{})
		checkCode(t, err, codes.Unavailable, "signed by unknown authority")
	})
	t.Run("plaintext", func(t *testing.T) {
		_, err := operatorv1.NewOperatorClient(s.dial(t, insecure.NewCredentials())).GetStatus(deadline(t),
			&operatorv1.GetStatusRequest{})
		checkCode(t, err, codes.Unavailable, "")
	})
	t.Run("TLS 1.2", func(t *testing.T) {
		config := s.admin(t)
		config.MinVersion, config.MaxVersion = tls.VersionTLS12, tls.VersionTLS12
		_, err := operatorv1.NewOperatorClient(s.dial(t, credentials.NewTLS(config))).GetStatus(deadline(t),
			&operatorv1.GetStatusRequest{})
		checkCode(t, err, codes.Unavailable, "")
	})
}

func TestUnknownMethodIsUnimplemented(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		s := newSite(t)
		err := s.operator(t).Invoke(deadline(t), "/pyserve.operator.v1.Operator/Imagine", &emptypb.Empty{}, &emptypb.Empty{})
		checkCode(t, err, codes.Unimplemented, "")
		_, err = interceptor{}.authorize(t.Context(), "/pyserve.operator.v1.Operator/Imagine")
		checkCode(t, err, codes.Unimplemented, "is pyservectl newer than the control node?")
	})
}

func TestCallerWithoutAConnectionIsUnauthenticated(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		_, err := interceptor{control: newSite(t).control}.authorize(t.Context(), operatorv1.Operator_GetStatus_FullMethodName)
		checkCode(t, err, codes.Unauthenticated, "no client certificate")
		if caller(t.Context()) != (identity.Peer{}) {
			t.Error("there is a caller")
		}
	})
}

func TestHandlerPanicIsInternalError(t *testing.T) {
	var log strings.Builder
	g := interceptor{logger: slog.New(slog.NewTextHandler(&log, nil))}
	_, err := g.unary(t.Context(), nil, &grpc.UnaryServerInfo{FullMethod: fleetv1.Enrollment_Enroll_FullMethodName},
		func(context.Context, any) (any, error) { panic("oops") })
	checkCode(t, err, codes.Internal, "internal error in "+fleetv1.Enrollment_Enroll_FullMethodName)
	err = g.stream(nil, stream{ctx: t.Context()}, &grpc.StreamServerInfo{FullMethod: fleetv1.Enrollment_Enroll_FullMethodName},
		func(any, grpc.ServerStream) error { panic("oops") })
	checkCode(t, err, codes.Internal, "internal error")
	if strings.Contains(err.Error(), "oops") || strings.Count(log.String(), "oops") != 2 ||
		!strings.Contains(log.String(), "server_test.go") {
		t.Errorf("the caller receives %v, the log is %q", err, log.String())
	}
}

type stream struct {
	grpc.ServerStream
	ctx context.Context
}

func (s stream) Context() context.Context { return s.ctx }

func TestErrorStatusCodes(t *testing.T) {
	for _, tt := range []struct {
		err  error
		want codes.Code
	}{
		{nil, codes.OK},
		{context.Canceled, codes.Canceled},
		{context.DeadlineExceeded, codes.DeadlineExceeded},
		{nodes.ErrNameTaken, codes.AlreadyExists},
		{nodes.ErrNameReserved, codes.AlreadyExists},
		{nodes.ErrSimilarName, codes.AlreadyExists},
		{nodes.ErrNotRegistered, codes.PermissionDenied},
		{nodes.ErrRevoked, codes.PermissionDenied},
		{nodes.ErrNodeNotFound, codes.NotFound},
		{access.ErrRotation, codes.FailedPrecondition},
		{access.ErrGossipKey, codes.FailedPrecondition},
		{store.ErrTokenNotFound, codes.NotFound},
		{store.ErrTokenExpired, codes.PermissionDenied},
		{store.ErrTokenExhausted, codes.PermissionDenied},
		{store.ErrTokenName, codes.PermissionDenied},
		{store.ErrTokenKind, codes.PermissionDenied},
		{store.ErrInvalid, codes.InvalidArgument},
		{fleet.ErrClosed, codes.Unavailable},
		{fleet.ErrStalled, codes.Unavailable},
		{fleet.ErrReplaced, codes.Aborted},
		{fleet.ErrDuplicateIdentity, codes.AlreadyExists},
		{fleet.ErrHello, codes.InvalidArgument},
		{store.ErrClosed, codes.Unavailable},
		{identity.ErrTokenMalformed, codes.InvalidArgument},
		{identity.ErrTokenKind, codes.PermissionDenied},
		{identity.ErrTokenUnknown, codes.Unauthenticated},
		{errTooLarge, codes.ResourceExhausted},
		{errMalformed, codes.InvalidArgument},
		{status.Error(codes.DataLoss, "as it is"), codes.DataLoss},
		{errors.New("anything else"), codes.Internal},
	} {
		err := tt.err
		if err != nil {
			err = fmt.Errorf("try: %w", err)
		}
		if got := statusError(err); status.Code(got) != tt.want {
			t.Errorf("%v is %v, want %v", err, status.Code(got), tt.want)
		} else if err != nil && !strings.Contains(status.Convert(got).Message(), "try: ") {
			t.Errorf("%v lost its text: %v", err, got)
		}
	}
}

func part(name, data string) *operatorv1.FilePart {
	return &operatorv1.FilePart{Name: name, Data: []byte(data)}
}

func received(parts ...*operatorv1.FilePart) (control.Document, error) {
	return receiveDocument(func() (*operatorv1.FilePart, error) {
		if len(parts) == 0 {
			return nil, io.EOF
		}
		next := parts[0]
		parts = parts[1:]
		return next, nil
	})
}

func TestReceiveDocumentJoinsItsParts(t *testing.T) {
	d, err := received(part("a.pem", "1"), part("", "x"), part("a.pem", "2"), part("b.pem", ""), part("", "y"))
	if err != nil || string(d.Data) != "xy" || len(d.Files) != 2 || string(d.Files["a.pem"]) != "12" {
		t.Errorf("got %q, %v", d, err)
	}
	if d, err := received(); err != nil || d.Data != nil {
		t.Errorf("of nothing: %q, %v", d, err)
	}
}

func TestReceiveDocumentLimits(t *testing.T) {
	piece := strings.Repeat("x", 1<<20)
	var large, many []*operatorv1.FilePart
	for range maxUpload>>20 + 1 {
		large = append(large, part("", piece))
	}
	for i := range maxFiles {
		many = append(many, part(fmt.Sprint(i), ""))
	}
	if _, err := received(large...); !errors.Is(err, errTooLarge) {
		t.Errorf("too large: %v", err)
	}
	if d, err := received(append(many, part("0", "x"), part("", "y"))...); err != nil || len(d.Files) != maxFiles {
		t.Errorf("as many files as may be: %v", err)
	}
	if _, err := received(append(many, part("one more", ""))...); !errors.Is(err, errTooLarge) {
		t.Errorf("too many files: %v", err)
	}
}

func TestReceiveDocumentRefusesAnEmptyMessage(t *testing.T) {
	if _, err := received(part("", "half"), nil, part("", "a document")); !errors.Is(err, errMalformed) {
		t.Errorf("the error is %v", err)
	}
	broken := errors.New("broken")
	if _, err := receiveDocument(func() (*operatorv1.FilePart, error) { return nil, broken }); !errors.Is(err, broken) {
		t.Errorf("the error is %v", err)
	}
}

func TestSendRowsFillsMessages(t *testing.T) {
	row := func(n int) *operatorv1.RouteSummary {
		return &operatorv1.RouteSummary{Name: strings.Repeat("r", n)}
	}
	for name, tt := range map[string]struct {
		rows []*operatorv1.RouteSummary
		want []int
	}{
		"none":                     {nil, nil},
		"one":                      {[]*operatorv1.RouteSummary{row(1)}, []int{1}},
		"two that fit":             {[]*operatorv1.RouteSummary{row(1), row(partBytes / 2)}, []int{2}},
		"two that do not":          {[]*operatorv1.RouteSummary{row(partBytes / 2), row(partBytes / 2)}, []int{1, 1}},
		"one larger than any part": {[]*operatorv1.RouteSummary{row(1), row(2 * partBytes), row(1), row(1)}, []int{1, 1, 2}},
	} {
		t.Run(name, func(t *testing.T) {
			var got []int
			if err := sendRows(tt.rows, func(part []*operatorv1.RouteSummary) error {
				got = append(got, len(part))
				return nil
			}); err != nil || fmt.Sprint(got) != fmt.Sprint(tt.want) {
				t.Errorf("got %v, %v, want %v", got, err, tt.want)
			}
		})
	}
	broken := errors.New("broken")
	for n := range 2 {
		rows := []*operatorv1.RouteSummary{row(partBytes), row(partBytes)}
		if err := sendRows(rows[n:], func([]*operatorv1.RouteSummary) error { return broken }); !errors.Is(err, broken) {
			t.Errorf("the error is %v", err)
		}
	}
}

func TestStopEndsBlockedCalls(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		s := newSite(t)
		stream, err := fleetv1.NewFleetClient(s.node(t, "n1")).Connect(deadline(t))
		if err != nil {
			t.Fatal(err)
		}
		if err := stream.Send(&fleetv1.FromNode{Message: &fleetv1.FromNode_Hello{Hello: &fleetv1.Hello{Name: "n1"}}}); err != nil {
			t.Fatal(err)
		}
		if _, err := stream.Recv(); err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		Stop(ctx, s.server)
		<-s.done
		if err := readToEnd(stream); errors.Is(err, io.EOF) {
			t.Error("the stream ended as if by itself")
		}
	})
}

func TestViewerReadsButCannotChange(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		s := newSite(t)
		document := control.Document{
			Data:  []byte("server: {reverse_proxy: [{path: /a, port: 1, request_headers: {set: {X-Key: {file: key}}}}]}\n"),
			Files: map[string][]byte{"key": []byte("s3cret-value")},
		}
		if _, err := s.control.Rollouts.Apply(t.Context(), "admin", document, nil, func(*operatorv1.ApplyEvent) {}); err != nil {
			t.Fatal(err)
		}
		conn, stop, err := NewViewer(s.control, nil, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		defer stop()
		viewer := operatorv1.NewOperatorClient(conn)

		m, err := viewer.GetRoutePolicies(deadline(t), &operatorv1.GetRoutePoliciesRequest{Route: "/a"})
		if got := strings.Join(m.GetPolicies(), "\n"); !strings.Contains(got, "X-Key") || strings.Contains(got, "s3cret") {
			t.Errorf("policies: got %q, %v, want X-Key without its value", got, err)
		}
		_, err = viewer.GetRoutePolicies(deadline(t), &operatorv1.GetRoutePoliciesRequest{Route: "/b"})
		if status.Code(err) != codes.NotFound {
			t.Errorf("policies of an unknown route: got %v, want NotFound", err)
		}
		_, err = viewer.EndMaintenance(deadline(t), &operatorv1.EndMaintenanceRequest{Route: "/a"})
		if status.Code(err) != codes.PermissionDenied {
			t.Errorf("EndMaintenance: got %v, want PermissionDenied", err)
		}
	})
}

func TestTeamSeesOnlyItsOwnTraffic(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		s := newSite(t)
		for i := range uint64(2) {
			counts := &fleetv1.Counts{Requests: 10 * i}
			s.control.Traffic.Record(time.Now().Add(time.Duration(i)*time.Second), map[string]*fleetv1.Sample{"n1": {
				At: durationpb.New(time.Duration(i) * time.Second), All: counts,
				Routes:   []*fleetv1.RouteCounts{{Route: "shop/cart", Counts: counts}, {Route: "/admin", Counts: counts}},
				Backends: []*fleetv1.BackendCounts{{Address: "a:1", Counts: counts}},
			}})
		}
		m := s.control.Traffic.Watch()
		if ownTraffic(teams.Team{Name: "shop"}, m); len(m.Routes) != 1 || m.Routes["shop/cart"] == nil || len(m.Backends) > 0 {
			t.Errorf("got %v, want only the route shop/cart", m)
		}
		o, ctx := &operator{control: s.control}, context.WithValue(t.Context(), callerKey{}, identity.Peer{ActsFor: "shop"})
		for request, want := range map[*operatorv1.GetTrafficHistoryRequest]int{
			{Subject: &operatorv1.GetTrafficHistoryRequest_Route{Route: "shop/cart"}}: 1,
			{Subject: &operatorv1.GetTrafficHistoryRequest_Route{Route: "/admin"}}:    0,
			{Subject: &operatorv1.GetTrafficHistoryRequest_Backend{Backend: "a:1"}}:   0,
		} {
			if got, err := o.GetTrafficHistory(ctx, request); err != nil || len(got.GetPoints()) != want {
				t.Errorf("history of %v: got %v, %v, want %d points", request, got, err, want)
			}
		}
		_, err := o.GetRoutePolicies(ctx, &operatorv1.GetRoutePoliciesRequest{Route: "/admin"})
		if !errors.Is(err, apply.ErrUnknownRoute) {
			t.Errorf("policies of another owner's route: got %v, want %v", err, apply.ErrUnknownRoute)
		}
	})
}
