package replication

import (
	"context"
	"errors"

	"github.com/pyserve/pyserve/control/nodes/fleet"
	replicav1 "github.com/pyserve/pyserve/proto/pyserve/replica/v1"
)

var (
	// ErrRemoved is returned to a control that is no longer a member of the cluster.
	ErrRemoved = errors.New("this control was removed from the cluster (pyservectl control remove), and its --data-dir is of no further use: to add it again, move that directory away and start it with --join and a control token")
	// ErrDuplicateIdentity is returned to a control whose identity another running control uses.
	ErrDuplicateIdentity = errors.New("another control with the same identity is running, because this --data-dir is a copy of its directory: delete the copy; to add another control, start it with --join, a control token and an empty --data-dir")
	// ErrUnreachable is returned when another control cannot be reached.
	ErrUnreachable = errors.New("the control cannot be reached")
)

// Peers sends requests to other controls; control/api implements it over gRPC.
type Peers interface {
	// FollowLeader opens a follower's stream to the leader at endpoint. The stream ends with ctx.
	FollowLeader(ctx context.Context, endpoint string) (fleet.LeaderStream, error)
	// Write appends a command to the leader's log. It fails with [store.ErrConflict] or a plain error if the log
	// rejects the command, with [store.ErrNotLeader] if that control does not lead, and with [store.ErrOutcomeUnknown]
	// if the outcome is unknown.
	Write(ctx context.Context, endpoint string, command []byte) error
	// Announce stores the addresses of this control through any other one. It fails with [ErrRemoved] if this control
	// is no longer a member, with [ErrDuplicateIdentity] if a control with the same identity responds, and with [ErrUnreachable].
	Announce(ctx context.Context, endpoint string, m *replicav1.AnnounceRequest) error
	// Verdicts returns the backend states that the nodes connected to the control at endpoint report.
	Verdicts(ctx context.Context, endpoint string) ([]*replicav1.NodeVerdict, error)
}
