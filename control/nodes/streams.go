package nodes

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// ErrCannotFollow ends the node streams of a control node that cannot store changes. Its nodes would
// otherwise stay on an old revision.
var ErrCannotFollow = errors.New("this control node cannot replicate")

func cannotFollow(reason error) error {
	return fmt.Errorf("%w because %w; connect to another control node", ErrCannotFollow, reason)
}

// admit returns an error if a registered node should use another control node.
func (n *Registry) admit(peer identity.Peer) error {
	if reason := n.leadership.Stalled(); reason != nil {
		return cannotFollow(reason)
	}
	node, _ := n.store.Node(peer.Name)
	return n.options.Admit(node.Enrolled)
}

// Serve serves the stream of a registered node until the stream ends or the node is revoked.
func (n *Registry) Serve(peer identity.Peer, stream fleet.Stream) error {
	if err := n.awaitRegistered(stream.Context(), peer); err != nil {
		return err
	}
	// Add the stream only once the node is registered, because EndRevokedStreams closes the streams of
	// unregistered nodes.
	ctx, end := n.streams.Add(stream.Context(), peer)
	defer end()
	if err := n.CheckRegistered(peer); err != nil { // revoked before the stream was added
		return err
	}
	if err := n.admit(peer); err != nil {
		return err
	}
	// The node's departure is stored after the stream ends, so ignore the stream's cancellation. The store
	// applies its own deadline.
	writing := context.WithoutCancel(stream.Context())
	n.setLeft(writing, peer, false)
	left, err := n.fleet.Serve(peer.Name, &nodeStream{stream, ctx, func() []byte { return n.voucher(peer) }})
	if left {
		n.setLeft(writing, peer, true)
	}
	if errors.Is(err, ErrRevoked) {
		n.fleet.Forget(peer.Name)
	}
	return err
}

// nodeStream wraps a node's stream so that it ends on revocation. It attaches the node's gossip voucher to
// Welcome and to release key updates, which invalidate the previous voucher.
type nodeStream struct {
	fleet.Stream
	ctx     context.Context
	voucher func() []byte
}

// Context implements [fleet.Stream].
func (s *nodeStream) Context() context.Context { return s.ctx }

// Send implements [fleet.Stream].
func (s *nodeStream) Send(m *fleetv1.ToNode) error {
	if welcome := m.GetWelcome(); welcome != nil {
		welcome.Voucher = s.voucher()
	}
	if keys := m.GetReleaseKeys(); keys != nil {
		keys.Voucher = s.voucher()
	}
	return s.Stream.Send(m)
}

// voucher returns a gossip voucher for the node's key. It returns nil on error, in which case other gossip
// members ignore the node.
func (n *Registry) voucher(peer identity.Peer) []byte {
	raw, err := n.ca.IssueVoucher(peer.Role, peer.Name, peer.Key, peer.Expires)
	if err != nil {
		n.options.Logger.Error("cannot issue a gossip voucher for a node; other members will ignore it",
			"node", peer.Name, "error", err)
	}
	return raw
}

// EndRevokedStreams ends the streams of nodes that are no longer registered, or registered with another key.
func (n *Registry) EndRevokedStreams() { n.streams.CancelIfRejected(n.CheckRegistered) }

// maxReleaseInterval is the longest that a control node without a leader keeps a node's stream.
const maxReleaseInterval = 30 * time.Second

// ReleaseNodes closes the streams of the nodes that should use another control node. One goroutine
// calls it periodically.
//
// A control node without a leader cannot tell whether the others have one. It releases its nodes at
// growing intervals, and serves those that find nothing better.
func (n *Registry) ReleaseNodes() {
	n.streams.CancelIfRejected(n.admit)

	leaderless := n.leadership.Leaderless()
	switch {
	case leaderless < n.leadership.ElectionWait():
		n.nextRelease = 0
	case leaderless >= n.nextRelease:
		n.nextRelease = leaderless + min(leaderless, maxReleaseInterval)
		err := cannotFollow(errors.New("it has no leader"))
		n.streams.CancelIfRejected(func(identity.Peer) error { return err })
	}
}

// setLeft persists whether a node left gracefully, and reports whether it succeeded. The flag only affects
// status after a restart, so a failed write does not keep the node from connecting.
func (n *Registry) setLeft(ctx context.Context, peer identity.Peer, left bool) bool {
	if !n.store.IsLeader() {
		return false // the leader stores it; see RunDepartures
	}
	if node, ok := n.store.Node(peer.Name); !ok || node.Left == left {
		return true
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	node, ok := n.store.Node(peer.Name)
	if !ok || node.KeyHash != peer.KeyHash {
		return true // the name was enrolled again with another key
	}
	node.Left = left
	if err := n.store.PutNode(ctx, node); err != nil {
		n.options.Logger.Warn("cannot store a node's departure state; its status may be wrong after a restart",
			"node", peer.Name, "left", left, "error", err)
		return false
	}
	return true
}

// RunDepartures runs on the leader and persists the graceful shutdowns of nodes connected to followers; Serve
// does the same for local nodes. RunDepartures needs a dedicated goroutine because writes block without a
// quorum.
func (n *Registry) RunDepartures(ctx context.Context) {
	changed, stop := n.fleet.Watch()
	defer stop()
	for {
		if n.store.IsLeader() && len(n.fleet.Followers()) > 0 {
			n.recordCurrentDepartures(ctx)
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// departuresTimeout is the timeout for all writes in one pass over the nodes.
const departuresTimeout = 2 * time.Second

// recordCurrentDepartures persists changes to the nodes' Left flags. It stops at the first failed write; the
// next node change triggers another pass.
func (n *Registry) recordCurrentDepartures(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, departuresTimeout)
	defer cancel()
	for _, node := range n.fleet.Nodes() {
		known, ok := n.store.Node(node.Name)
		if !ok || known.Left == node.Left || !node.Left && !node.Connected {
			continue
		}
		if !n.setLeft(ctx, identity.Peer{Name: node.Name, KeyHash: known.KeyHash}, node.Left) {
			return
		}
	}
}
