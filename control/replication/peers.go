package replication

import (
	"context"
	"crypto/x509"
	"errors"

	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/store"
	replicav1 "github.com/pyserve/pyserve/proto/pyserve/replica/v1"
)

var (
	// ErrRemoved is returned to a control node that is no longer a cluster member.
	ErrRemoved = errors.New("this control node was removed from the cluster (pyservectl control remove), " +
		"and its --data-dir cannot be reused; " +
		"to add it again, move that directory away and start it with --join and a control token")
	// ErrDuplicateIdentity is returned to a control node whose identity is in use by another process.
	ErrDuplicateIdentity = errors.New("another control node with the same identity is running: " +
		"this --data-dir is a copy and must be removed; " +
		"to add a control node, start it with --join, a control token and an empty --data-dir")
	// ErrUnreachable is returned when a peer cannot be reached.
	ErrUnreachable = errors.New("control node is unreachable")
	// ErrJoinInterrupted means that a join reached the cluster, but the leader changed or is missing.
	ErrJoinInterrupted = errors.New("the join was interrupted")
)

// Peers sends requests to other control nodes. Package api implements it over gRPC. A request for a
// server fails if another control node has its address.
type Peers interface {
	// FollowLeader opens a follower stream to the leader. The stream closes when ctx is done.
	FollowLeader(ctx context.Context, leader store.Server) (fleet.LeaderStream, error)
	// Write appends a command to the leader's log. It returns [store.ErrConflict] or a plain error if the
	// command is rejected, and may return [store.ErrNotLeader] or [store.ErrOutcomeUnknown].
	Write(ctx context.Context, leader store.Server, command []byte) error
	// Announce stores this control node's addresses through whichever peer is at endpoint. It may return
	// [ErrRemoved], [ErrDuplicateIdentity] or [ErrUnreachable].
	Announce(ctx context.Context, endpoint string, m *replicav1.AnnounceRequest) error
	// Verdicts returns the backend health states reported by the nodes that are connected to a server.
	Verdicts(ctx context.Context, server store.Server) ([]*replicav1.NodeVerdict, error)
	// Rejection returns why the certificate at a server's endpoint was rejected a moment ago, or nil.
	Rejection(server store.Server) error
	// Identify returns the certificate of the control node of this cluster at endpoint. It sends no request.
	Identify(ctx context.Context, endpoint string) (*x509.Certificate, error)
}
