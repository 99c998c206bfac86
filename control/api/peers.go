package api

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/status"

	"github.com/pyserve/pyserve/cluster/dialer"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/replication"
	"github.com/pyserve/pyserve/control/store"
	replicav1 "github.com/pyserve/pyserve/proto/pyserve/replica/v1"
)

// maxPeerMessage is the maximum size of a message between control nodes. It must accommodate a forwarded
// response or a maximum-size resource.
const maxPeerMessage = 256 << 20

// maxForwarded is the maximum size of a command forwarded to the leader, chosen to stay within gRPC's 4 MiB
// message limit. Only small records are forwarded; the leader stores revisions itself.
const maxForwarded = 3 << 20

// Peers manages lazily opened connections to the other control nodes: one per peer for internal calls, plus a
// pool for forwarded calls. It implements [control.Peers].
type Peers struct {
	tls  func() (*tls.Config, error)
	dial dialer.Func
	// rejected maps a target to the rejection of its last handshake.
	rejected sync.Map

	mu     sync.Mutex // guards the fields below
	closed bool
	conns  map[target]*grpc.ClientConn
	shared map[target][]*sharedConn // for forwarded calls
	// replaced holds retired connections that are still open.
	replaced []*grpc.ClientConn
}

// target is a control node at an endpoint. Without an ID, it is any control node of the cluster.
type target struct{ id, name, endpoint string }

func targetOf(s store.Server) target { return target{s.ID, s.Name, s.Endpoint} }

type rejection struct {
	err error
	at  time.Time
}

// NewPeers returns an empty Peers. tls is called for each new connection, but not before
// [control.Control.Start].
func NewPeers(tls func() (*tls.Config, error), dial dialer.Func) *Peers {
	return &Peers{
		tls: tls, dial: dial,
		conns: map[target]*grpc.ClientConn{}, shared: map[target][]*sharedConn{},
	}
}

// Close closes all connections and prevents new ones.
func (p *Peers) Close() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	p.retireConnections()
	var problems []error
	for _, conn := range p.replaced {
		problems = append(problems, conn.Close())
	}
	p.replaced = nil
	return errors.Join(problems...)
}

// retireConnections moves all connections to replaced. The caller must hold mu.
func (p *Peers) retireConnections() {
	p.replaced = slices.AppendSeq(p.replaced, maps.Values(p.conns))
	for _, conns := range p.shared {
		for _, shared := range conns {
			p.replaced = append(p.replaced, shared.ClientConn)
		}
	}
	clear(p.conns)
	clear(p.shared)
}

// replaceConnections makes subsequent calls reconnect with the current certificate. In-flight calls continue
// until closeReplaced is called.
func (p *Peers) replaceConnections() {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.retireConnections()
}

func (p *Peers) closeReplaced() {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, conn := range p.replaced {
		conn.Close()
	}
	p.replaced = nil
}

func (p *Peers) conn(to target) (*grpc.ClientConn, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return nil, fleet.ErrClosed
	}
	if conn := p.conns[to]; conn != nil {
		return conn, nil
	}
	conn, err := p.newClient(to)
	if err != nil {
		return nil, err
	}
	p.conns[to] = conn
	return conn, nil
}

// tlsFor returns the TLS config that accepts only the target.
func (p *Peers) tlsFor(to target) (*tls.Config, error) {
	config, err := p.tls()
	if err != nil || to.id == "" {
		return config, err
	}

	config = identity.Expecting(config, to.id, to.name)
	verify := config.VerifyConnection
	config.VerifyConnection = func(state tls.ConnectionState) error {
		err := verify(state)
		p.rejected.Store(to, rejection{err, time.Now()})
		return err
	}
	return config, nil
}

// Rejection implements [replication.Peers].
func (p *Peers) Rejection(server store.Server) error {
	const lifetime = 15 * time.Second // the leader contacts each server every few seconds
	value, _ := p.rejected.Load(targetOf(server))
	if last, ok := value.(rejection); ok && time.Since(last.at) < lifetime {
		return last.err
	}
	return nil
}

// Identify implements [replication.Peers].
func (p *Peers) Identify(ctx context.Context, endpoint string) (*x509.Certificate, error) {
	config, err := p.tls()
	if err != nil {
		return nil, err
	}
	plain, err := p.dial(ctx, endpoint)
	if err != nil {
		return nil, err
	}

	config.NextProtos = []string{"h2"}
	conn := tls.Client(plain, config)
	defer conn.Close()
	if err := conn.HandshakeContext(ctx); err != nil {
		return nil, err
	}
	return conn.ConnectionState().PeerCertificates[0], nil
}

func (p *Peers) newClient(to target) (*grpc.ClientConn, error) {
	config, err := p.tlsFor(to)
	if err != nil {
		return nil, err
	}
	conn, err := grpc.NewClient("passthrough:///"+to.endpoint,
		grpc.WithTransportCredentials(credentials.NewTLS(config)),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{
			Time: 10 * time.Second, Timeout: 5 * time.Second, PermitWithoutStream: true,
		}),
		// Use a short backoff to reach a restarted control node quickly. Frequent retries are cheap because
		// there are few control nodes.
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff: backoff.Config{
				BaseDelay: 50 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: 500 * time.Millisecond,
			},
			MinConnectTimeout: 5 * time.Second,
		}),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxPeerMessage), grpc.MaxCallSendMsgSize(maxPeerMessage)),
		grpc.WithContextDialer(p.dial), grpc.WithNoProxy(),
	)
	if err != nil {
		return nil, fmt.Errorf("invalid control node address %q: %w", to.endpoint, err)
	}
	return conn, nil
}

// FollowLeader implements [control.Peers].
func (p *Peers) FollowLeader(ctx context.Context, leader store.Server) (fleet.LeaderStream, error) {
	conn, err := p.conn(targetOf(leader))
	if err != nil {
		return nil, err
	}
	return replicav1.NewReplicaClient(conn).Attend(ctx)
}

// Write implements [control.Peers].
func (p *Peers) Write(ctx context.Context, leader store.Server, command []byte) error {
	conn, err := p.conn(targetOf(leader))
	if err != nil {
		return err
	}
	if len(command) > maxForwarded {
		return fmt.Errorf("%w, and the change is too large to forward", store.ErrNotLeader)
	}
	response, err := replicav1.NewReplicaClient(conn).Write(ctx, &replicav1.WriteRequest{Command: command})
	switch status.Code(err) {
	case codes.OK:
	case codes.FailedPrecondition:
		return fmt.Errorf("%w: %s", store.ErrNotLeader, status.Convert(err).Message())
	default:
		return fmt.Errorf("%w: %s", store.ErrOutcomeUnknown, status.Convert(err).Message())
	}
	switch {
	case response.GetConflict():
		return fmt.Errorf("%w: %s", store.ErrConflict, response.GetRefused())
	case response.GetRefused() != "":
		return store.RefusedError(response.GetRefused())
	}
	return nil
}

// Announce implements [control.Peers].
func (p *Peers) Announce(ctx context.Context, endpoint string, m *replicav1.AnnounceRequest) error {
	conn, err := p.conn(target{endpoint: endpoint})
	if err != nil {
		return err
	}
	_, err = replicav1.NewReplicaClient(conn).Announce(ctx, m)
	switch {
	case err == nil:
		return nil
	case status.Code(err) == codes.FailedPrecondition:
		return replication.ErrRemoved
	case status.Code(err) == codes.AlreadyExists:
		return replication.ErrDuplicateIdentity
	case conn.GetState() != connectivity.Ready:
		return fmt.Errorf("%w: %s", replication.ErrUnreachable, status.Convert(err).Message())
	}
	return err
}

// Verdicts implements [control.Peers].
func (p *Peers) Verdicts(ctx context.Context, server store.Server) ([]*replicav1.NodeVerdict, error) {
	conn, err := p.conn(targetOf(server))
	if err != nil {
		return nil, err
	}
	stream, err := replicav1.NewReplicaClient(conn).ListVerdicts(ctx, &replicav1.ListVerdictsRequest{})
	if err != nil {
		return nil, err
	}
	var out []*replicav1.NodeVerdict
	for {
		m, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return out, nil
		}
		if err != nil {
			return nil, err
		}
		out = append(out, m.GetVerdicts()...)
	}
}

// maxSharedCalls is the maximum number of concurrent forwarded calls per connection. A control node accepts 64
// streams per connection; further calls are queued and could wait indefinitely behind long-running watch calls.
const maxSharedCalls = 32

// sharedConn is a connection for forwarded calls.
type sharedConn struct {
	*grpc.ClientConn
	calls int // guarded by Peers.mu
}

// lease returns a connection for one forwarded call. The caller must call release when the call is done.
func (p *Peers) lease(to target) (conn *grpc.ClientConn, release func(), err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return nil, nil, fleet.ErrClosed
	}
	conns := p.shared[to]
	at := slices.IndexFunc(conns, func(c *sharedConn) bool { return c.calls < maxSharedCalls })
	if at < 0 {
		dialed, err := p.newClient(to)
		if err != nil {
			return nil, nil, err
		}
		at = len(conns)
		p.shared[to] = append(conns, &sharedConn{ClientConn: dialed})
	}
	used := p.shared[to][at]
	used.calls++
	return used.ClientConn, func() { p.release(to, used) }, nil
}

// release returns a leased connection to the pool. It closes the connection if it is idle and the pool has other
// connections to the target.
func (p *Peers) release(to target, used *sharedConn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	used.calls--
	conns := p.shared[to]
	if at := slices.Index(conns, used); at >= 0 && used.calls == 0 && len(conns) > 1 {
		p.shared[to] = slices.Delete(conns, at, at+1)
		_ = used.Close() // no calls are in flight
	}
}
