package health

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/node/upstream"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"
)

const (
	// The connection is replaced at this age. A new one shows whether the backend still accepts connections, and uses the current
	// addresses of its name.
	maxConnAge = time.Minute
	// A response of the health service has two bytes.
	maxHealthResponse = 4 << 10
	// The size of the read and the write buffer. Each backend's connection has both, and probes are small.
	grpcBuffer = 4 << 10
)

// grpcProbe calls the health service of a backend (grpc.health.v1), over a connection that it keeps from probe to probe. One
// goroutine uses it.
type grpcProbe struct {
	backend *upstream.Backend
	service string // empty: the whole server

	client    *grpc.ClientConn // nil: not connected
	recording *recordingConn
	opened    time.Time
}

func newGRPCProbe(b *upstream.Backend, c *resourcev1.HealthCheck) *grpcProbe {
	return &grpcProbe{backend: b, service: strings.TrimPrefix(c.GetPath(), "/")}
}

// probe calls the health service once. If a kept connection has ended, probe repeats the call over a new one: servers may close
// idle connections, so this is no failure.
func (g *grpcProbe) probe(ctx context.Context) error {
	if time.Since(g.opened) >= maxConnAge {
		g.close()
	}
	kept := g.client != nil
	if !kept {
		if err := g.open(ctx); err != nil {
			return err
		}
	}
	err := g.check(ctx)
	if kept && status.Code(err) == codes.Unavailable {
		g.close()
		if err := g.open(ctx); err != nil {
			return err
		}
		err = g.check(ctx)
	}
	if err != nil {
		return g.describe(err)
	}
	return nil
}

// open connects like a request does, and gives the connection to a new gRPC client. The client cannot reconnect by itself,
// because its backoff of up to two minutes would delay the detection of a backend that returns.
func (g *grpcProbe) open(ctx context.Context) error {
	conn, err := g.backend.DialHTTP2(ctx)
	if err != nil {
		return err
	}
	recording := &recordingConn{Conn: conn}
	var taken atomic.Bool
	take := func(context.Context, string) (net.Conn, error) {
		if taken.Swap(true) {
			return nil, errors.New("the connection has ended")
		}
		return recording, nil
	}
	secured := insecure.NewCredentials()
	if g.backend.Spec().TLS != nil {
		secured = overTLS{secured}
	}
	client, err := grpc.NewClient("passthrough:///backend",
		grpc.WithContextDialer(take), grpc.WithTransportCredentials(secured), grpc.WithAuthority(g.backend.Authority()),
		grpc.WithUserAgent(userAgent), grpc.WithNoProxy(), grpc.WithDisableServiceConfig(),
		grpc.WithReadBufferSize(grpcBuffer), grpc.WithWriteBufferSize(grpcBuffer), grpc.WithMaxHeaderListSize(maxHead),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxHealthResponse)),
	)
	if err != nil {
		conn.Close()
		return fmt.Errorf("making a gRPC client: %w", err)
	}
	g.client, g.recording, g.opened = client, recording, time.Now()
	return nil
}

// close closes the connection, if there is one.
func (g *grpcProbe) close() {
	if g.client == nil {
		return
	}
	g.client.Close()
	g.recording.Close() // the client may not have used it yet
	g.client, g.recording = nil, nil
}

// check returns an error of gRPC, or a failure if the status is not SERVING.
func (g *grpcProbe) check(ctx context.Context) error {
	response, err := healthv1.NewHealthClient(g.client).Check(ctx, &healthv1.HealthCheckRequest{Service: g.service})
	if err != nil {
		return err
	}
	if s := response.GetStatus(); s != healthv1.HealthCheckResponse_SERVING {
		return failure("gRPC health" + g.serviceSuffix() + " is " + s.String())
	}
	return nil
}

// serviceSuffix names the checked service for a reason.
func (g *grpcProbe) serviceSuffix() string {
	if g.service == "" {
		return ""
	}
	return " of " + g.service
}

// describe turns an error of check into a reason. It keeps the connection only if the server has responded.
func (g *grpcProbe) describe(err error) error {
	var reason failure
	if errors.As(err, &reason) {
		return err
	}
	s := status.Convert(err)
	switch s.Code() {
	case codes.NotFound:
		return failure("gRPC health" + g.serviceSuffix() + " is not known to the server")
	case codes.Unimplemented:
		return failure("no gRPC health service: " + s.Message())
	}
	conn := g.recording
	g.close()
	switch s.Code() {
	case codes.Canceled:
		return context.Canceled
	case codes.DeadlineExceeded:
		return context.DeadlineExceeded // the server knows the deadline and may respond first
	case codes.Unavailable:
		if cause := conn.failure(); cause != nil {
			return cause
		}
	}
	return failure(fmt.Sprintf("gRPC status %s: %s", s.Code(), s.Message()))
}

// overTLS makes the client send the scheme https over a connection whose TLS handshake is already done.
type overTLS struct {
	credentials.TransportCredentials
}

func (o overTLS) Info() credentials.ProtocolInfo {
	info := o.TransportCredentials.Info()
	info.SecurityProtocol = "tls"
	return info
}

func (o overTLS) Clone() credentials.TransportCredentials {
	return overTLS{o.TransportCredentials.Clone()}
}

// recordingConn records why a connection failed, because gRPC reports it only as text.
type recordingConn struct {
	net.Conn

	mu      sync.Mutex // guards the fields below; gRPC reads in its own goroutine
	head    []byte     // the first bytes from the backend
	readErr error      // the first error of Read
}

// frameType is the offset of a frame's type. The first frame must be of type settings (RFC 9113 section 3.4).
const (
	frameType = 3
	settings  = 4
)

func (o *recordingConn) Read(p []byte) (int, error) {
	n, err := o.Conn.Read(p)
	o.mu.Lock()
	defer o.mu.Unlock()
	o.head = append(o.head, p[:min(n, frameType+1-len(o.head))]...)
	if o.readErr == nil {
		o.readErr = err
	}
	return n, err
}

// failure returns why the connection failed, or nil if it did not.
func (o *recordingConn) failure() error {
	o.mu.Lock()
	defer o.mu.Unlock()
	switch {
	case len(o.head) > frameType && o.head[frameType] != settings:
		return failure("the backend does not speak HTTP/2")
	case errors.Is(o.readErr, net.ErrClosed):
		return nil // closed here, for a reason that gRPC reports
	}
	return o.readErr
}
