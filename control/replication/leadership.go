package replication

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/control/store"
)

// ErrNotLeader is returned for a write when another control node is the leader, or there is no leader.
var ErrNotLeader = errors.New("this control node is not the leader")

// Leadership reports the cluster's control nodes, its leader, and whether this control node can write. It is
// safe for concurrent use.
type Leadership struct {
	store    *store.Store
	endpoint string // local API endpoint
	now      func() time.Time
	since    atomic.Pointer[time.Time] // time leadership began; nil on a follower or until RunLeader records it
	// lost is when this control node last lost its leader, or nil while it has one. RunLeader records it.
	lost atomic.Pointer[time.Time]
	// following is set while the stream to the leader is open.
	following atomic.Bool
}

// NewLeadership returns a Leadership, which [Replicas.RunLeader] keeps up to date.
func NewLeadership(o Options) *Leadership {
	return &Leadership{store: o.Store, endpoint: o.Endpoint, now: o.Now}
}

// IsLeader reports whether this control node is the leader.
func (l *Leadership) IsLeader() bool { return l.store.IsLeader() }

// Leader returns the leader's endpoint, or "" if there is no leader or this is the leader.
func (l *Leadership) Leader() string { return l.LeaderRecord().Endpoint }

// LeaderRecord is like Leader, but returns the leader's record, or the zero value.
func (l *Leadership) LeaderRecord() store.Server {
	leader, ok := l.store.Replica.Leader()
	if !ok || leader.ID == l.store.Replica.ID() {
		return store.Server{}
	}
	return leader
}

// ElectionWait returns how long a caller should wait for a new leader.
func (l *Leadership) ElectionWait() time.Duration { return l.store.Replica.ElectionWait() }

// Changed returns a channel that is closed at the next store or leader change.
func (l *Leadership) Changed() <-chan struct{} { return l.store.Changed() }

// Replicated reports whether the cluster has other control nodes.
func (l *Leadership) Replicated() bool { return len(l.store.Replica.OtherServers()) > 0 }

// IsStandalone reports whether this is the cluster's only control node. With no peer to make a conflicting
// decision, it may roll back nodes even while a disk error prevents it from leading.
func (l *Leadership) IsStandalone() bool {
	return !l.Replicated() && slices.Equal(l.store.Replica.Voters(), []string{l.store.Replica.ID()})
}

// IsLeaderOrStandalone reports whether this control node decides which config the nodes serve. It may still be unable
// to write.
func (l *Leadership) IsLeaderOrStandalone() bool { return l.store.IsLeader() || l.IsStandalone() }

// IsFollower reports whether this control node is a follower, and so knows only its own nodes' state.
func (l *Leadership) IsFollower() bool { return l.Replicated() && !l.store.IsLeader() }

// DiskError returns the current disk write error, or nil. During a disk error, the control node keeps serving
// its nodes, and it recovers automatically.
func (l *Leadership) DiskError() error { return l.store.Replica.DiskError() }

// Leaderless returns how long this control node has had no leader. It is zero for a standalone one.
func (l *Leadership) Leaderless() time.Duration {
	if lost := l.lost.Load(); lost != nil && l.Replicated() {
		return time.Since(*lost)
	}
	return 0
}

// Stalled returns why this control node cannot store the writes of a leader that is known to exist, or nil.
func (l *Leadership) Stalled() error {
	switch {
	case l.store.Replica.DiskError() != nil && l.Leader() != "":
		return errors.New("it cannot write to its disk")
	case l.following.Load() && l.Leaderless() >= l.ElectionWait():
		return errors.New("the leader cannot reach its Raft port")
	}
	return nil
}

// LeaderSince returns when this control node became the leader, or the current time if RunLeader has not
// recorded it yet.
func (l *Leadership) LeaderSince() time.Time {
	if since := l.since.Load(); since != nil {
		return *since
	}
	return l.now()
}

// Confirm verifies that this control node is the leader and has applied all committed writes.
func (l *Leadership) Confirm(ctx context.Context) error {
	switch {
	case !l.store.IsLeader():
		return l.NotLeaderError()
	case !l.Replicated():
		return nil // there is no other writer
	}
	if err := l.store.Replica.Sync(ctx); err != nil {
		return fmt.Errorf("%w: %w", ErrNotLeader, err)
	}
	return nil
}

// NotLeaderError returns the reason this control node is not the leader. Without peers, the only possible
// cause is a disk error.
func (l *Leadership) NotLeaderError() error {
	if problem := l.store.Replica.DiskError(); problem != nil && !l.Replicated() {
		return problem
	}
	return ErrNotLeader
}

// Endpoints returns all control node endpoints, starting with the local one.
func (l *Leadership) Endpoints() []string {
	out := []string{l.endpoint}
	for _, other := range l.store.Replica.OtherServers() {
		if !slices.Contains(out, other.Endpoint) {
			out = append(out, other.Endpoint)
		}
	}
	return out
}

// GossipSeeds returns the gossip addresses of the other control nodes.
func (l *Leadership) GossipSeeds() (seeds []string) {
	for _, other := range l.store.Replica.OtherServers() {
		if other.GossipAddress != "" {
			seeds = append(seeds, other.GossipAddress)
		}
	}
	return seeds
}
