// Package api serves control's gRPC services. It identifies callers, checks their permissions, forwards calls to the
// leader and converts errors to status codes. What a call does is in package control.
//
// The order of calls: [NewServer], Serve on a listener, [Stop].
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
)

// Receive windows of one stream and of one connection, in bytes. A document of 10 MiB takes a second at a round-trip
// time of 100 ms.
const (
	streamWindow = 1 << 20
	connWindow   = 4 << 20
)

// responseTime is how long connections stay open after their authority was removed: the call that removed it may have come
// over one of them, and still needs its response.
const responseTime = time.Second

// NewServer returns the gRPC server of a started control. tlsConfig is from [control.Control.ServerTLS]. peers connects
// to the other controls; nil: there are none.
func NewServer(c *control.Control, tlsConfig *tls.Config, peers *Peers, logger *slog.Logger) *grpc.Server {
	i := interceptor{control: c, peers: peers, logger: logger}
	accepted := newConnections(tlsConfig, i.keepsConnection)
	c.CARotation.OnRemoved(func() {
		peers.replaceConnections()
		time.AfterFunc(responseTime, func() {
			accepted.closeInvalid()
			peers.closeReplaced()
		})
	})
	s := grpc.NewServer(
		grpc.Creds(accepted),
		grpc.ChainUnaryInterceptor(i.unary),
		grpc.ChainStreamInterceptor(i.stream),
		// Detects a broken connection or a frozen node within 8 s: applies wait for such a node. Nodes send a status every second, so that
		// their connections need no pings.
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: 3 * time.Second, Timeout: 5 * time.Second}),
		// Nodes ping every 10 s. The default policy would close their connections.
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 5 * time.Second, PermitWithoutStream: true}),
		grpc.ConnectionTimeout(10*time.Second),
		grpc.MaxConcurrentStreams(64),
		// With dynamic windows, gRPC sends a ping for nearly every message of a quiet stream: see
		// control/nodes/fleet/DESIGN.md.
		grpc.StaticStreamWindowSize(streamWindow),
		grpc.StaticConnWindowSize(connWindow),
	)
	fleetv1.RegisterEnrollmentServer(s, &enrollment{control: c})
	fleetv1.RegisterFleetServer(s, &fleetService{control: c})
	operatorv1.RegisterOperatorServer(s, &operator{control: c})
	operatorv1.RegisterAccessServer(s, &accessServer{control: c})
	replicav1.RegisterReplicaServer(s, &replica{control: c})
	return s
}

// Stop stops the server. Calls in progress may finish until ctx ends. Call [control.Control.EndStreams] before: the
// streams of nodes do not end by themselves.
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
