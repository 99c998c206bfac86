package replication

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/store"
)

// Replicas runs the streams between the controls: each follower keeps one to the leader.
type Replicas struct {
	announcer  *Announcer
	store      *store.Store
	fleet      *fleet.Fleet
	leadership *Leadership
	peers      Peers // nil: this control has no others
	now        func() time.Time
	logger     *slog.Logger
}

// NewReplicas returns a Replicas. The caller runs RunLeader and FollowLeader.
func NewReplicas(o Options, l *Leadership, a *Announcer) *Replicas {
	return &Replicas{announcer: a, store: o.Store, fleet: o.Fleet, leadership: l, peers: o.Peers, now: o.Now, logger: o.Logger}
}

// RunLeader notices when this control becomes the leader or stops being it, and gives followers their vote while it
// leads. It returns when ctx ends.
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
			r.logger.Info("this control leads")
		case !now && leads:
			r.leadership.since.Store(nil)
			r.fleet.DisconnectFollowers()
			r.logger.Info("this control is no longer the leader")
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

// maxVoterLag is how many log entries a follower may lack when it gets its vote.
const maxVoterLag = 16

// promoteFollowers gives a vote to each follower that has joined and caught up.
func (r *Replicas) promoteFollowers(ctx context.Context) {
	applied, _ := r.store.Replica.Applied()
	voters := r.store.Replica.Voters()
	for _, f := range r.fleet.Followers() {
		r.recordVersion(ctx, f)
		if slices.Contains(voters, f.ID) || f.Applied+maxVoterLag < applied {
			continue
		}
		if err := r.store.Membership.Promote(ctx, f.ID); err != nil {
			r.logger.Warn("cannot give a control its vote yet", "id", f.ID, "error", err)
		}
	}
}

// recordVersion corrects the record of a follower that was upgraded or went back. A control of 0.1.0 neither
// reports its version nor keeps those of the others in its snapshots.
func (r *Replicas) recordVersion(ctx context.Context, f fleet.Follower) {
	server, ok := r.store.Replica.Server(f.ID)
	reads := store.ReportedVersion(f.CommandVersion)
	if !ok || server.CommandVersion == reads {
		return
	}
	server.CommandVersion = reads
	if err := r.store.Membership.PutServer(ctx, server); err != nil {
		r.logger.Warn("cannot store the version of a control yet", "control", server.Name, "error", err)
	}
}

// ServeFollower serves a follower's stream while this control leads. name is the one in the follower's certificate.
func (r *Replicas) ServeFollower(name string, stream fleet.FollowerStream) error {
	if !r.store.IsLeader() {
		return ErrNotLeader
	}
	return r.fleet.ServeFollower(name, stream)
}

// Write appends a follower's command to the log. It fails with [store.ErrNotLeader].
func (r *Replicas) Write(ctx context.Context, command []byte) error {
	return r.store.Replica.ApplyCommand(ctx, command)
}

// followPause is the pause before the next attempt to reach the leader.
const followPause = 20 * time.Millisecond

// FollowLeader keeps a stream to the current leader, if that is another control, until ctx ends.
func (r *Replicas) FollowLeader(ctx context.Context) {
	short := 0 // streams in succession that ended at once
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
		pause(ctx, followPause)
		if short++; time.Since(began) > shortStream {
			short = 0
		}
		if short >= maxShortStreams { // a copy of this control may take the stream again and again
			r.announcer.confirm(ctx)
			pause(ctx, shortStream)
		}
	}
}

const (
	// shortStream is how long a stream to the leader lasts at least, unless something is wrong.
	shortStream     = time.Second
	maxShortStreams = 3
)

// follow keeps one stream to a leader until it breaks or another control leads.
func (r *Replicas) follow(ctx context.Context, leader store.Server) error {
	ctx, end := context.WithCancelCause(ctx)
	defer end(nil)
	stream, err := r.peers.FollowLeader(ctx, leader.Endpoint)
	if err != nil {
		return err
	}
	watching := make(chan struct{})
	go func() {
		defer close(watching)
		for ctx.Err() == nil {
			changed := r.store.Changed()
			if now, ok := r.store.Replica.Leader(); ok && (now.ID != leader.ID || now.Endpoint != leader.Endpoint) {
				end(errors.New("another control leads"))
				return
			}
			select {
			case <-changed:
			case <-ctx.Done():
			}
		}
	}()
	err = r.fleet.FollowLeader(ctx, r.store.Replica.ID(), func() uint64 { applied, _ := r.store.Replica.Applied(); return applied }, stream)
	end(err)
	<-watching
	return err
}

// pause waits for d, or until ctx ends.
func pause(ctx context.Context, d time.Duration) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
}
