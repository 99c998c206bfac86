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

// ErrNotLeader is returned for a write when another control leads, or none does.
var ErrNotLeader = errors.New("this control is not the leader")

// Leadership reports which controls the cluster has, which one leads, and whether this one can write. It is safe for
// concurrent use.
type Leadership struct {
	store    *store.Store
	endpoint string // this control's own
	now      func() time.Time
	since    atomic.Pointer[time.Time] // when this control became the leader; nil: it follows, or RunLeader has not run yet
}

// NewLeadership returns a Leadership, which [Replicas.RunLeader] keeps up to date.
func NewLeadership(o Options) *Leadership {
	return &Leadership{store: o.Store, endpoint: o.Endpoint, now: o.Now}
}

// IsLeader reports whether this control is the leader, which decides every write.
func (l *Leadership) IsLeader() bool { return l.store.IsLeader() }

// Leader returns the endpoint of the leader. It is empty when there is no leader and when this control leads.
func (l *Leadership) Leader() string {
	leader, ok := l.store.Replica.Leader()
	if !ok || leader.ID == l.store.Replica.ID() {
		return ""
	}
	return leader.Endpoint
}

// Changed returns a channel that is closed at the next change of the store; a new leader is one.
func (l *Leadership) Changed() <-chan struct{} { return l.store.Changed() }

// Replicated reports whether the cluster has other controls.
func (l *Leadership) Replicated() bool { return len(l.store.Replica.OtherServers()) > 0 }

// IsStandalone reports whether this is the cluster's only control node. No other can then make a conflicting decision, so it may
// roll back nodes while its disk keeps it from being the leader.
func (l *Leadership) IsStandalone() bool {
	return !l.Replicated() && slices.Equal(l.store.Replica.Voters(), []string{l.store.Replica.ID()})
}

// DirectsNodes reports whether this control node decides what the nodes serve. It may be unable to write.
func (l *Leadership) DirectsNodes() bool { return l.store.IsLeader() || l.IsStandalone() }

// IsFollower reports whether this control is a follower: it knows the state of its own nodes only, the leader that of all.
func (l *Leadership) IsFollower() bool { return l.Replicated() && !l.store.IsLeader() }

// DiskError returns why this control cannot write to its disk, or nil. It still serves nodes, and recovers by itself.
func (l *Leadership) DiskError() error { return l.store.Replica.DiskError() }

// Stalled reports whether this control is a follower whose disk does not take the leader's writes.
func (l *Leadership) Stalled() bool { return l.store.Replica.DiskError() != nil && l.Leader() != "" }

// LeaderSince returns when this control became the leader, or now if RunLeader has not recorded it yet.
func (l *Leadership) LeaderSince() time.Time {
	if since := l.since.Load(); since != nil {
		return *since
	}
	return l.now()
}

// Confirm returns nil once this control leads and its store holds every committed write.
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

// NotLeaderError returns the reason why this control is not the leader. Without other controls it can only be the disk.
func (l *Leadership) NotLeaderError() error {
	if problem := l.store.Replica.DiskError(); problem != nil && !l.Replicated() {
		return problem
	}
	return ErrNotLeader
}

// Endpoints returns the endpoints of all controls, this one first.
func (l *Leadership) Endpoints() []string {
	out := []string{l.endpoint}
	for _, other := range l.store.Replica.OtherServers() {
		if !slices.Contains(out, other.Endpoint) {
			out = append(out, other.Endpoint)
		}
	}
	return out
}

// GossipSeeds returns the gossip addresses of the other controls.
func (l *Leadership) GossipSeeds() (seeds []string) {
	for _, other := range l.store.Replica.OtherServers() {
		if other.GossipAddress != "" {
			seeds = append(seeds, other.GossipAddress)
		}
	}
	return seeds
}
