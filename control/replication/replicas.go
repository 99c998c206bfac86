package replication

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/pyserve/pyserve/cluster/backoff"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/store"
)

// Replicas runs the streams from each follower to the leader.
type Replicas struct {
	announcer  *Announcer
	store      *store.Store
	fleet      *fleet.Fleet
	leadership *Leadership
	peers      Peers // nil without replication
	now        func() time.Time
	logger     *slog.Logger
}

// NewReplicas returns a Replicas. The caller must run RunLeader and FollowLeader.
func NewReplicas(o Options, l *Leadership, a *Announcer) *Replicas {
	return &Replicas{announcer: a, store: o.Store, fleet: o.Fleet, leadership: l, peers: o.Peers, now: o.Now, logger: o.Logger}
}

// RunLeader tracks leadership changes and, on the leader, promotes followers to voters. It returns when ctx
// is done.
func (r *Replicas) RunLeader(ctx context.Context) {
	fleetChanged, stop := r.fleet.Watch()
	defer stop()
	leads := false
	for {
		changed := r.store.Changed()
		now := r.store.IsLeader()
		switch {
		case now && !leads:
			since := r.now()
			r.leadership.since.Store(&since)
			r.logger.Info("this control node is now the leader")
		case !now && leads:
			r.leadership.since.Store(nil)
			r.fleet.DisconnectFollowers()
			r.logger.Info("this control node is no longer the leader")
		}
		if _, led := r.store.Replica.Leader(); led {
			r.leadership.lost.Store(nil)
		} else {
			r.leadership.lost.CompareAndSwap(nil, new(time.Now()))
		}
		if leads = now; leads {
			r.promoteFollowers(ctx)
		}
		select {
		case <-changed:
		case <-fleetChanged:
		case <-ctx.Done():
			return
		}
	}
}

// maxVoterLag is the maximum replication lag, in log entries, at which a follower is promoted.
const maxVoterLag = 16

// promoteFollowers promotes each nonvoter that has caught up.
func (r *Replicas) promoteFollowers(ctx context.Context) {
	applied, _ := r.store.Replica.Applied()
	voters := r.store.Replica.Voters()
	for _, f := range r.fleet.Followers() {
		r.recordVersion(ctx, f)
		if slices.Contains(voters, f.ID) || f.Applied+maxVoterLag < applied {
			continue
		}
		if err := r.store.Membership.Promote(ctx, f.ID); err != nil {
			r.logger.Warn("cannot promote a control node to voter yet", "id", f.ID, "error", err)
		}
	}
}

// recordVersion updates the stored version of an upgraded or downgraded follower. A control node running 0.1.0
// neither reports its version nor preserves its peers' versions in snapshots.
func (r *Replicas) recordVersion(ctx context.Context, f fleet.Follower) {
	server, ok := r.store.Replica.Server(f.ID)
	reads := store.ReportedVersion(f.CommandVersion)
	if !ok || server.CommandVersion == reads {
		return
	}
	server.CommandVersion = reads
	if err := r.store.Membership.PutServer(ctx, server); err != nil {
		r.logger.Warn("cannot store a control node's version yet", "control", server.Name, "error", err)
	}
}

// ServeFollower serves a follower's stream on the leader. name comes from the follower's certificate.
func (r *Replicas) ServeFollower(name string, stream fleet.FollowerStream) error {
	if !r.store.IsLeader() {
		return ErrNotLeader
	}
	return r.fleet.ServeFollower(name, stream)
}

// Write appends a follower's command to the log. It may return [store.ErrNotLeader].
func (r *Replicas) Write(ctx context.Context, command []byte) error {
	return r.store.Replica.ApplyCommand(ctx, command)
}

// followPause is the delay between attempts to reach the leader.
const followPause = 20 * time.Millisecond

// FollowLeader maintains a stream to the leader while this control node is a follower, until ctx is done.
func (r *Replicas) FollowLeader(ctx context.Context) {
	short := 0 // consecutive short-lived streams
	for ctx.Err() == nil {
		changed := r.store.Changed()
		leader, ok := r.store.Replica.Leader()
		if !ok || leader.ID == r.store.Replica.ID() || leader.Endpoint == "" {
			select {
			case <-changed:
			case <-ctx.Done():
			}
			continue
		}
		began := time.Now()
		err := r.follow(ctx, leader)
		r.logger.Debug("stream to the leader ended", "control", leader.Name, "error", err)
		backoff.Sleep(ctx, followPause)
		if short++; time.Since(began) > shortStream {
			short = 0
		}
		if short >= maxShortStreams { // a copy of this control node may be stealing the stream
			r.announcer.confirm(ctx)
			backoff.Sleep(ctx, shortStream)
		}
	}
}

const (
	// shortStream is the duration that a stream to the leader must exceed to count as healthy.
	shortStream     = time.Second
	maxShortStreams = 3
)

// follow runs one stream until it breaks or the leader changes.
func (r *Replicas) follow(ctx context.Context, leader store.Server) error {
	ctx, end := context.WithCancelCause(ctx)
	defer end(nil)
	stream, err := r.peers.FollowLeader(ctx, leader)
	if err != nil {
		return err
	}
	r.leadership.following.Store(true)
	defer r.leadership.following.Store(false)

	watching := make(chan struct{})
	go func() {
		defer close(watching)
		for ctx.Err() == nil {
			changed := r.store.Changed()
			if now, ok := r.store.Replica.Leader(); ok && (now.ID != leader.ID || now.Endpoint != leader.Endpoint) {
				end(errors.New("the leader changed"))
				return
			}
			select {
			case <-changed:
			case <-ctx.Done():
			}
		}
	}()
	applied := func() uint64 {
		index, _ := r.store.Replica.Applied()
		return index
	}
	err = r.fleet.FollowLeader(ctx, r.store.Replica.ID(), applied, stream)
	end(err)
	<-watching
	return err
}
