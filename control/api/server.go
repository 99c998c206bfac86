// Package api implements the control node's gRPC services. It authenticates and authorizes callers, forwards
// calls to the leader and maps errors to status codes. Package control implements the operations.
//
// Call [NewServer], then Serve on a listener, then [Stop].
package api

import (
	"context"
	"crypto/tls"
	"log/slog"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"

	"github.com/pyserve/pyserve/control"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	replicav1 "github.com/pyserve/pyserve/proto/pyserve/replica/v1"
	sitev1 "github.com/pyserve/pyserve/proto/pyserve/site/v1"
)

// Per-stream and per-connection receive windows, in bytes. With these sizes, transferring a 10 MiB config takes
// one second at a 100 ms round-trip time.
const (
	streamWindow = 1 << 20
	connWindow   = 4 << 20
)

// closeGracePeriod is the grace period for connections after their CA is removed. It lets the call that removed
// the CA receive its response.
const closeGracePeriod = time.Second

// NewServer returns the gRPC server for a started control node. tlsConfig comes from
// [control.Control.ServerTLS]. peers is nil if there are no other control nodes.
func NewServer(c *control.Control, tlsConfig *tls.Config, peers *Peers, logger *slog.Logger) *grpc.Server {
	i := interceptor{control: c, peers: peers, logger: logger}
	accepted := newConnections(tlsConfig, i.keepsConnection)
	c.CARotation.OnRemoved(func() {
		peers.replaceConnections()
		time.AfterFunc(closeGracePeriod, func() {
			accepted.closeInvalid()
			peers.closeReplaced()
		})
	})
	s := grpc.NewServer(
		grpc.Creds(accepted),
		grpc.ChainUnaryInterceptor(i.unary),
		grpc.ChainStreamInterceptor(i.stream),
		// Detect a broken connection or unresponsive node within 8 s, because such a node delays rollouts.
		// Healthy nodes send a status report every second and are never pinged.
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: 3 * time.Second, Timeout: 5 * time.Second}),
		// Nodes ping every 10 s. The default policy would close their connections.
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 5 * time.Second, PermitWithoutStream: true}),
		grpc.ConnectionTimeout(10*time.Second),
		grpc.MaxConcurrentStreams(64),
		// With dynamic flow control windows, gRPC sends a ping for nearly every message on a low-traffic stream;
		// see control/nodes/DESIGN.md.
		grpc.StaticStreamWindowSize(streamWindow),
		grpc.StaticConnWindowSize(connWindow),
	)
	fleetv1.RegisterEnrollmentServer(s, &enrollment{control: c})
	fleetv1.RegisterFleetServer(s, &fleetService{control: c})
	operatorv1.RegisterOperatorServer(s, &operator{control: c})
	operatorv1.RegisterAccessServer(s, &accessServer{control: c})
	replicav1.RegisterReplicaServer(s, &replica{control: c})
	sitev1.RegisterSitesServer(s, &siteService{control: c})
	return s
}

// Stop stops the server, letting in-flight calls finish until ctx is done. Call [control.Control.EndStreams]
// first, because node streams never end on their own.
func Stop(ctx context.Context, s *grpc.Server) {
	graceful := make(chan struct{})
	go func() {
		defer close(graceful)
		s.GracefulStop()
	}()
	select {
	case <-graceful:
	case <-ctx.Done():
		s.Stop()
		<-graceful
	}
}
