package peer

import (
	"context"
	"crypto/sha256"
	"errors"
	"log/slog"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"
	grpcpeer "google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/pyserve/pyserve/cluster/sitestore"
	"github.com/pyserve/pyserve/config/bundle"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	peerv1 "github.com/pyserve/pyserve/proto/pyserve/peer/v1"
	sitev1 "github.com/pyserve/pyserve/proto/pyserve/site/v1"
)

const (
	// maxConnections limits open connections, including those in the TLS handshake. With cluster-wide rate
	// limits, every other node keeps a connection open.
	maxConnections   = 256
	handshakeTimeout = 5 * time.Second
	// maxTransfers limits concurrent manifest and resource transfers. Each holds a few parts in memory.
	maxTransfers = 4
	// connectionAge and connectionAgeGrace limit a connection's lifetime, so that a slow reader cannot keep
	// its slot.
	connectionAge      = 2 * time.Minute
	connectionAgeGrace = 3 * time.Minute
	// maxResources limits the number of resources per call, and maxRequestBytes the request size.
	maxResources    = 4096
	maxRequestBytes = 256 << 10
	// partBytes limits the data per message. partEntries limits the manifest entries per message, since names
	// can be long.
	partBytes   = 256 << 10
	partEntries = 1000
	// stopTimeout is the grace period for transfers in Stop.
	stopTimeout = time.Second
)

// ServerOptions configure a Server.
type ServerOptions struct {
	// Identity returns this node's current credentials. It is required, and is called for each handshake.
	Identity func() Identity
	// Bundle returns the bundle that peers may fetch, or nil. Required.
	Bundle func() (*fleetv1.Release, *bundle.Bundle)
	// MayFetch, if non-nil, returns an error unless the member with this name and SHA-256 of its public key may
	// fetch the bundle and its sites. A revoked node's certificate is still valid.
	MayFetch func(ctx context.Context, name string, keyHash [32]byte) error
	// Sites holds the bundle's sites. If nil, peers cannot fetch sites.
	Sites *sitestore.Store
	// Operators handles operator RPCs. If nil, operator RPCs are rejected.
	Operators operatorv1.OperatorServer
	// AllocateQuota handles a quota request, and returns an error if it is invalid. If nil, Lend is
	// unimplemented.
	AllocateQuota func(from string, m *peerv1.LendRequest) (*peerv1.LendResponse, error)
	// Logger is required.
	Logger *slog.Logger
	// Now is the clock for certificate validation. If nil, time.Now is used.
	Now func() time.Time
}

// Server serves peers and operators. Its methods are safe for concurrent use.
type Server struct {
	peerv1.UnimplementedPeerServer
	options   ServerOptions
	queue     *connQueue
	grpc      *grpc.Server
	serving   sync.WaitGroup
	transfers chan struct{}
	rejected  atomic.Uint64
}

// NewServer starts a server. Pass connections to Serve.
func NewServer(o ServerOptions) *Server {
	if o.Now == nil {
		o.Now = time.Now
	}
	s := &Server{
		options: o, queue: newConnQueue(), transfers: make(chan struct{}, maxTransfers),
		grpc: grpc.NewServer(
			grpc.Creds(credentials.NewTLS(serverTLS(o.Identity, o.Now))),
			grpc.ConnectionTimeout(handshakeTimeout),
			grpc.UnaryInterceptor(func(ctx context.Context, m any, info *grpc.UnaryServerInfo,
				handle grpc.UnaryHandler) (any, error) {
				if err := authorize(ctx, o.Identity().ClusterID, info.FullMethod); err != nil {
					return nil, err
				}
				return handle(ctx, m)
			}),
			grpc.StreamInterceptor(func(service any, stream grpc.ServerStream, info *grpc.StreamServerInfo,
				handle grpc.StreamHandler) error {
				if err := authorize(stream.Context(), o.Identity().ClusterID, info.FullMethod); err != nil {
					return err
				}
				return handle(service, stream)
			}),
			grpc.MaxRecvMsgSize(maxRequestBytes),
			grpc.MaxConcurrentStreams(maxTransfers+1),
			grpc.KeepaliveParams(keepalive.ServerParameters{
				MaxConnectionIdle: 30 * time.Second, MaxConnectionAge: connectionAge, MaxConnectionAgeGrace: connectionAgeGrace,
				Time: 10 * time.Second, Timeout: 5 * time.Second,
			}),
		),
	}
	peerv1.RegisterPeerServer(s.grpc, s)
	if o.Sites != nil {
		sitev1.RegisterSitesServer(s.grpc, siteServer{server: s})
	}
	if o.Operators != nil {
		operatorv1.RegisterOperatorServer(s.grpc, o.Operators)
	}
	s.serving.Go(func() {
		if err := s.grpc.Serve(s.queue); err != nil && !errors.Is(err, grpc.ErrServerStopped) {
			o.Logger.Error("peer service failed; other nodes cannot fetch the configuration from this node", "error", err)
		}
	})
	return s
}

// authorize checks the caller's role. Bundles contain private keys, so only nodes and control nodes may fetch
// them. Operators have the same read access as on a control node.
func authorize(ctx context.Context, cluster, method string) error {
	role, _, err := callerOf(ctx, cluster)
	if err != nil {
		return err
	}
	member := role == roleNode || role == roleControl
	switch {
	case role != roleNode && method == peerv1.Peer_Lend_FullMethodName:
	case member && (strings.HasPrefix(method, "/"+peerv1.Peer_ServiceDesc.ServiceName+"/") ||
		method == operatorv1.Operator_ListSamples_FullMethodName || method == sitev1.Sites_Fetch_FullMethodName):
		return nil
	case !member && strings.HasPrefix(method, "/"+operatorv1.Operator_ServiceDesc.ServiceName+"/"):
		return nil
	}
	return status.Errorf(codes.PermissionDenied, "role %s is not allowed to call %s on a node", role, method)
}

// callerOf returns the role and name in the caller's certificate.
func callerOf(ctx context.Context, cluster string) (role, name string, err error) {
	from, ok := grpcpeer.FromContext(ctx)
	if !ok {
		return "", "", status.Error(codes.Unauthenticated, "missing peer information")
	}
	secured, ok := from.AuthInfo.(credentials.TLSInfo)
	if !ok {
		return "", "", status.Error(codes.Unauthenticated, "TLS is required")
	}
	if role, name, err = identityOf(secured.State, cluster); err != nil {
		return "", "", status.Error(codes.Unauthenticated, err.Error())
	}
	return role, name, nil
}

// Serve takes ownership of conn, or closes it if the connection limit is reached. It does not block.
func (s *Server) Serve(conn net.Conn) { s.queue.add(conn) }

// Rejected returns the number of connections and transfers rejected by the limits.
func (s *Server) Rejected() uint64 { return s.rejected.Load() + s.queue.rejected.Load() }

// Stop closes all connections, giving transfers up to stopTimeout to finish.
func (s *Server) Stop(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, stopTimeout)
	defer cancel()
	done := make(chan struct{})
	go func() {
		defer close(done)
		s.grpc.GracefulStop()
	}()
	select {
	case <-done:
	case <-ctx.Done():
		s.grpc.Stop()
	}
	<-done
	s.serving.Wait()
	s.queue.drain()
	return nil
}

// Head returns the active release.
func (s *Server) Head(ctx context.Context, _ *peerv1.HeadRequest) (*peerv1.HeadResponse, error) {
	if err := s.mayFetch(ctx); err != nil {
		return nil, err
	}
	release, _ := s.options.Bundle()
	if release == nil {
		return nil, status.Error(codes.NotFound, "no bundle available: node has no configuration")
	}
	return &peerv1.HeadResponse{Release: release}, nil
}

// mayFetch calls ServerOptions.MayFetch for a caller that has passed authorize.
func (s *Server) mayFetch(ctx context.Context) error {
	if s.options.MayFetch == nil {
		return nil
	}
	_, name, _ := callerOf(ctx, s.options.Identity().ClusterID)
	from, _ := grpcpeer.FromContext(ctx)
	key := from.AuthInfo.(credentials.TLSInfo).State.PeerCertificates[0].RawSubjectPublicKeyInfo

	if err := s.options.MayFetch(ctx, name, sha256.Sum256(key)); err != nil {
		return status.Errorf(codes.NotFound, "no bundle available: %v", err)
	}
	return nil
}

// startTransfer returns the requested bundle and reserves a transfer slot. The caller must call end.
func (s *Server) startTransfer(ctx context.Context, digest []byte) (b *bundle.Bundle, end func(), err error) {
	if err := s.mayFetch(ctx); err != nil {
		return nil, nil, err
	}
	release, b := s.options.Bundle()
	if release == nil || string(release.GetDigest()) != string(digest) {
		return nil, nil, status.Error(codes.NotFound, "bundle not found on this node")
	}
	select {
	case s.transfers <- struct{}{}:
		return b, func() { <-s.transfers }, nil
	default:
		s.rejected.Add(1)
		return nil, nil, status.Error(codes.ResourceExhausted, "too many concurrent transfers")
	}
}

// Manifest streams the bundle's manifest.
func (s *Server) Manifest(m *peerv1.ManifestRequest, stream grpc.ServerStreamingServer[peerv1.ManifestResponse]) error {
	b, end, err := s.startTransfer(stream.Context(), m.GetDigest())
	if err != nil {
		return err
	}
	defer end()
	part, size := &peerv1.ManifestResponse{}, 0
	for e := range b.Manifest() {
		part.Entries = append(part.Entries, &peerv1.ManifestEntry{Kind: string(e.Kind), Name: e.Name, Sha256: e.Sum[:]})
		if size += len(e.Name); len(part.Entries) < partEntries && size < partBytes {
			continue
		}
		if err := stream.Send(part); err != nil {
			return err
		}
		part, size = &peerv1.ManifestResponse{}, 0
	}
	return stream.Send(part)
}

// Resources streams the requested resources in order.
func (s *Server) Resources(m *peerv1.ResourcesRequest, stream grpc.ServerStreamingServer[peerv1.ResourcesResponse]) error {
	if n := len(m.GetSha256()); n > maxResources {
		return status.Errorf(codes.InvalidArgument, "too many resources requested: %d (limit %d)", n, maxResources)
	}
	wanted := make([]bundle.Sum, 0, len(m.GetSha256()))
	for _, raw := range m.GetSha256() {
		digest, err := bundle.ParseDigest(raw)
		if err != nil {
			return status.Error(codes.InvalidArgument, err.Error())
		}
		wanted = append(wanted, bundle.Sum(digest))
	}
	b, end, err := s.startTransfer(stream.Context(), m.GetDigest())
	if err != nil {
		return err
	}
	defer end()
	bodies := b.Bodies(wanted)
	for _, sum := range wanted {
		body, ok := bodies[sum]
		if !ok {
			return status.Error(codes.NotFound, "resource not found in the bundle")
		}
		if err := sendBody(stream, body); err != nil {
			return err
		}
	}
	return nil
}

func sendBody(stream grpc.ServerStreamingServer[peerv1.ResourcesResponse], body []byte) error {
	for {
		n := min(len(body), partBytes)
		last := n == len(body)
		if err := stream.Send(&peerv1.ResourcesResponse{Data: body[:n], Last: last}); err != nil || last {
			return err
		}
		body = body[n:]
	}
}
