package api

import (
	"context"
	"crypto/tls"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/pyserve/pyserve/cluster/backoff"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// applyPath applies a config with one route.
func applyPath(t *testing.T, c operatorv1.OperatorClient, path string) (*operatorv1.ApplyResult, error) {
	t.Helper()
	stream, err := c.Apply(deadline(t))
	if err != nil {
		return nil, err
	}
	for _, r := range document(part("", strings.Replace(sample, "/api", path, 1))) {
		_ = stream.Send(r) // Recv returns the error
	}
	_ = stream.CloseSend()

	for {
		if event, err := stream.Recv(); err != nil || event.GetResult() != nil {
			return event.GetResult(), err
		}
	}
}

// roam enrolls a node and keeps it connected until the test ends. next returns the address for each attempt.
func (s *site) roam(t *testing.T, n *fleettest.Node, next func() string) {
	t.Helper()
	config := s.admin(t)
	config.Certificates = []tls.Certificate{s.enroll(t, n.Name)}
	n.WithoutIssued = true

	var loop sync.WaitGroup
	t.Cleanup(loop.Wait)
	loop.Go(func() {
		for ctx := t.Context(); backoff.Sleep(ctx, 100*time.Millisecond) == nil; {
			conn, err := grpc.NewClient("passthrough:///"+next(),
				grpc.WithTransportCredentials(credentials.NewTLS(config)), grpc.WithContextDialer(s.network.dial))
			if err != nil {
				t.Error(err)
				return
			}
			n.Connect(func(down fleettest.Stream) error { return relay(ctx, down, conn, n) })
			_ = n.Wait() // any reason is followed by another attempt
			conn.Close()
		}
	})
}

// relay connects a fake node to a control node, and adds the report that a node sends every second.
func relay(ctx context.Context, down fleettest.Stream, conn *grpc.ClientConn, n *fleettest.Node) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	up, err := fleetv1.NewFleetClient(conn).Connect(ctx)
	if err != nil {
		return err
	}

	var sending sync.WaitGroup
	defer sending.Wait()
	defer stop()
	messages := make(chan *fleetv1.FromNode)
	go func() { // Recv returns once relay has
		for m, err := down.Recv(); err == nil; m, err = down.Recv() {
			select {
			case messages <- m:
			case <-ctx.Done():
			}
		}
	}()
	sending.Go(func() {
		for {
			var m *fleetv1.FromNode
			select {
			case m = <-messages:
			case <-time.After(time.Second):
				m = fleettest.Status(&fleetv1.Status{Applied: n.Applied()})
			case <-ctx.Done():
				return
			}
			_ = up.Send(m) // Recv returns the error
		}
	})

	for {
		m, err := up.Recv()
		if err == nil {
			err = down.Send(m)
		}
		if err != nil {
			return err
		}
	}
}
