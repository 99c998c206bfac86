package node

import (
	"context"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/interop/grpc_testing"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/pyserve/pyserve/node/nodetest"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// failingCalls fails the first calls with a status.
type failingCalls struct {
	grpc_testing.UnimplementedTestServiceServer
	code     codes.Code
	failures int64
	header   bool // the server sends its header before it fails
	received atomic.Int64
}

func (f *failingCalls) UnaryCall(ctx context.Context, r *grpc_testing.SimpleRequest) (*grpc_testing.SimpleResponse, error) {
	if f.received.Add(1) > f.failures {
		return &grpc_testing.SimpleResponse{Payload: r.GetPayload()}, nil
	}
	if f.header {
		grpc.SendHeader(ctx, metadata.Pairs("x-a", "1"))
	}
	return nil, status.Error(f.code, "not now")
}

func serveAnywhere(t *testing.T, c grpc_testing.TestServiceServer) (port uint32) {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	port, _ = serveCalls(t, listener, c)
	return port
}

func TestRetriesAfterGRPCStatus(t *testing.T) {
	for name, test := range map[string]struct {
		on   []uint32
		code codes.Code
		want codes.Code
	}{
		"listed":     {[]uint32{8, 14}, codes.Unavailable, codes.OK},
		"not listed": {[]uint32{14, 503}, codes.Internal, codes.Internal},
		"no list":    {nil, codes.Unavailable, codes.Unavailable},
	} {
		f := failingCalls{code: test.code, failures: 1}
		n := newNode(t, Options{Listen: "127.0.0.1:0"})
		b := nodetest.NewBuild().Route("/", serveAnywhere(t, &f))
		if test.on != nil {
			b.Routes["/"].Retries = &resourcev1.Retries{Attempts: 1, Statuses: test.on, BudgetPercent: 100}
		}
		apply(t, n, 1, b)
		_, err := callService(t, n.ListenAddress()).UnaryCall(t.Context(), &grpc_testing.SimpleRequest{Payload: payload(1000)})
		if status.Code(err) != test.want {
			t.Errorf("%s: %v after %d calls", name, err, f.received.Load())
		}
	}
}

// TestDetailedError uses a status whose details fill a header section.
func TestDetailedError(t *testing.T) {
	var c calls
	port, _ := grpcBackend(t, &c, 0)
	n := newNode(t, Options{Listen: "127.0.0.1:0"})
	apply(t, n, 1, nodetest.NewBuild().Route("/", port))
	service := callService(t, n.ListenAddress())
	for _, size := range []int{20_000, 60_000} {
		want := strings.Repeat("x", size)
		_, err := service.UnaryCall(t.Context(),
			&grpc_testing.SimpleRequest{ResponseStatus: &grpc_testing.EchoStatus{Code: 9, Message: want}})
		if status.Code(err) != codes.FailedPrecondition || status.Convert(err).Message() != want {
			t.Errorf("%d bytes: %.200v", size, err)
		}
		stream, err := service.FullDuplexCall(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		stream.Send(&grpc_testing.StreamingOutputCallRequest{
			ResponseStatus: &grpc_testing.EchoStatus{Code: 9, Message: want}, Payload: payload(1),
		})
		_, first := stream.Recv()
		if _, err := stream.Recv(); first != nil || status.Code(err) != codes.FailedPrecondition || status.Convert(err).Message() != want {
			t.Errorf("%d bytes in the trailers: %v, %.200v", size, first, err)
		}
	}
}

// TestGRPCDeadline uses a backend that never responds.
func TestGRPCDeadline(t *testing.T) {
	begun, ended := make(chan struct{}, 10), make(chan struct{}, 10)
	n := newNode(t, Options{Listen: "127.0.0.1:0"})
	apply(t, n, 1, nodetest.NewBuild().Route("/", serveAnywhere(t, silentCalls{begun: begun, ended: ended})))
	service := callService(t, n.ListenAddress())
	// on a busy machine, the first call may end before it reaches the backend
	for timeout := 50 * time.Millisecond; len(begun) == 0; timeout *= 4 {
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		if _, err := service.UnaryCall(ctx, &grpc_testing.SimpleRequest{}); status.Code(err) != codes.DeadlineExceeded {
			t.Fatalf("after the deadline: %v", err)
		}
		cancel()
	}
	<-ended
	ctx, cancel := context.WithCancel(t.Context())
	stream, err := service.FullDuplexCall(ctx)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := stream.Header(); err != nil {
		t.Fatal(err)
	}
	cancel()
	<-ended // the backend learns that the client has cancelled the call
}

// TestGRPCInterrupted kills the backend during a call.
func TestGRPCInterrupted(t *testing.T) {
	on, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer()
	grpc_testing.RegisterTestServiceServer(server, new(calls))
	go server.Serve(on)
	t.Cleanup(server.Stop)
	n := newNode(t, Options{Listen: "127.0.0.1:0"})
	apply(t, n, 1, nodetest.NewBuild().Route("/", uint32(on.Addr().(*net.TCPAddr).Port)))
	stream, err := callService(t, n.ListenAddress()).FullDuplexCall(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	stream.Send(&grpc_testing.StreamingOutputCallRequest{Payload: payload(1)})
	if _, err := stream.Recv(); err != nil {
		t.Fatal(err)
	}
	server.Stop()
	if _, err := stream.Recv(); status.Code(err) != codes.Unavailable || !strings.Contains(err.Error(), "(request ") {
		t.Errorf("after the end of the backend: %v, want %v with the request's ID", err, codes.Unavailable)
	}
}

// silentCalls reports when a call starts and ends.
type silentCalls struct {
	grpc_testing.UnimplementedTestServiceServer
	begun, ended chan<- struct{}
}

func (s silentCalls) UnaryCall(ctx context.Context, _ *grpc_testing.SimpleRequest) (*grpc_testing.SimpleResponse, error) {
	s.begun <- struct{}{}
	<-ctx.Done()
	s.ended <- struct{}{}
	return nil, ctx.Err()
}

func (s silentCalls) FullDuplexCall(
	stream grpc.BidiStreamingServer[grpc_testing.StreamingOutputCallRequest, grpc_testing.StreamingOutputCallResponse],
) error {
	stream.SendHeader(nil)
	<-stream.Context().Done()
	s.ended <- struct{}{}
	return stream.Context().Err()
}
