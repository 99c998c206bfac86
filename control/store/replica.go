package store

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/pyserve/pyserve/control/longlock"
)

// Replica is this control node's copy of the replicated log. It runs Raft, appends commands and reports
// replication status; the state machine interprets the commands. It is safe for concurrent use.
type Replica struct {
	options    Options
	now        func() time.Time
	logger     *slog.Logger
	onNoLeader func() (reached int, err error) // nil if Options.OnNoLeader is nil
	machine    *machine
	storage    *storage
	log        *logStore // underlying log of storage
	snapshots  raft.SnapshotStore
	lock       *Lock
	id         string // raft server ID
	joining    bool   // the log was empty at startup; the leader fills it

	membershipMu longlock.Mutex // serializes Admit, which may replace engine, with Close; acquire before mu

	mu      sync.Mutex     // guards closed, engine and resumed; writes.Add only while not closed
	closed  bool           // whether new writes are rejected
	engine  *engine        // nil before startup and after a failed restart
	resumed chan struct{}  // non-nil while writes are paused; closed on resume
	writes  sync.WaitGroup // writes in progress
}

// load reads the snapshot and the log, and returns the Raft configuration. On error, the caller must call
// close.
func (r *Replica) load() (members []raft.Server, err error) {
	o := r.options
	if r.lock == nil {
		if r.lock, err = Acquire(o.Dir); err != nil {
			return nil, err
		}
	}
	if err := prepareDirectory(o.Dir); err != nil {
		return nil, err
	}
	seal, err := openSealer(o)
	if err != nil {
		return nil, err
	}
	r.machine = newMachine(seal, o.Dir)
	if o.Volatile {
		return r.loadVolatile()
	}

	r.snapshots, err = raft.NewFileSnapshotStoreWithLogger(o.Dir, keptSnapshots, &raftLogger{to: o.Logger})
	if err != nil {
		return nil, fmt.Errorf("data directory %s is not writable: %w", o.Dir, err)
	}
	bolt, server, err := openLog(o.Dir, o.Name, o.Server, r.snapshots)
	if err != nil {
		return nil, err
	}
	r.id = server
	r.log = &logStore{path: filepath.Join(o.Dir, logFile), bolt: bolt}
	r.storage = newStorage(r.log, o)
	if server != o.Name && o.Server == "" {
		o.Logger.Debug("keeping the store's original server ID", "id", server, "name", o.Name)
	}
	if o.ForceSingle {
		if err := r.recoverSingle(); err != nil {
			return nil, err
		}
	}
	index, members, err := restoreNewest(r.machine, r.snapshots)
	if err != nil {
		return nil, err
	}
	found, err := checkLog(bolt, seal, filepath.Join(o.Dir, logFile), index)
	if err != nil {
		return nil, err
	}
	if found.members != nil {
		members = found.members
	}
	r.machine.setLoggedServers(found.servers)
	if err := r.applyCommitted(index); err != nil {
		return nil, err
	}
	r.machine.onBroken = o.OnBroken
	return members, nil
}

func openSealer(o Options) (*sealer, error) {
	key, err := o.Key(Exists(o.Dir))
	if err != nil {
		return nil, err
	}
	seal, err := newSealer(key)
	if err == nil && o.versions != nil {
		seal.versions = *o.versions
	}
	return seal, err
}

// startRaft starts raft and waits for committed entries to be applied. A sole voter does not use the network.
func (r *Replica) startRaft(ctx context.Context, members []raft.Server) error {
	r.joining = len(members) == 0
	alone := len(members) == 1 && string(members[0].ID) == r.id
	var l net.Listener
	if !alone {
		var err error
		if l, err = r.listen(); err != nil {
			return err
		}
	}
	e, err := r.startEngine(l)
	if err != nil {
		return err
	}
	r.mu.Lock()
	r.engine = e
	r.mu.Unlock()
	switch {
	case alone:
		return r.awaitLeadership(ctx, openTimeout)
	case r.joining:
		return nil // see WaitJoined
	}
	return r.awaitCatchUp(ctx)
}

func (r *Replica) listen() (net.Listener, error) {
	if r.options.Network == nil {
		return nil, errors.New("cluster has multiple control nodes, but no network is configured")
	}
	return r.options.Network.Listen(r.id)
}

// awaitLeadership waits until this server is the leader and has applied its log.
func (r *Replica) awaitLeadership(ctx context.Context, timeout time.Duration) error {
	timer := time.NewTimer(timeout)
	defer timer.Stop()
	for {
		changed := r.machine.nextChange()
		if r.IsLeader() {
			return r.machine.err()
		}
		if err := r.machine.err(); err != nil {
			return fmt.Errorf("apply log: %w", err)
		}
		select {
		case <-changed:
		case <-timer.C:
			return r.withDiskError(errors.New("store failed to acquire leadership"))
		case <-ctx.Done():
			return r.withDiskError(fmt.Errorf("store failed to acquire leadership: %w", ctx.Err()))
		}
	}
}

// awaitCatchUp waits until this replica has applied the leader's commits. Without a leader it eventually
// gives up, so that the stored state can still be served to nodes.
func (r *Replica) awaitCatchUp(ctx context.Context) error {
	timer := time.NewTimer(max(openTimeout, r.ElectionWait()))
	defer timer.Stop()
	poll, noLeader := time.NewTicker(10*time.Millisecond), time.NewTicker(noLeaderInterval)
	defer poll.Stop()
	defer noLeader.Stop()
	extended, missed := false, 0
	for {
		applied, committed := r.Applied()
		if _, led := r.Leader(); led && committed > 0 && applied >= committed && r.hasApplied(committed) || r.IsLeader() {
			return r.machine.err()
		}
		if err := r.machine.err(); err != nil {
			return fmt.Errorf("apply log: %w", err)
		}
		select {
		case <-poll.C:
		case <-noLeader.C:
			noQuorum, err := r.reportNoLeader()
			if err != nil {
				return err
			}
			if missed++; !noQuorum {
				missed = 0
			}
			if missed == maxMissedQuorums {
				r.warnNoLeader()
				return nil
			}
		case <-timer.C:
			if _, led := r.Leader(); led && !extended {
				extended = true
				timer.Reset(catchUpTimeout)
				continue
			}
			r.warnNoLeader()
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// DiskError returns a [*DiskError] if the disk is rejecting writes, or nil. Reads are unaffected, and writes
// resume when the disk recovers.
func (r *Replica) DiskError() error { return r.storage.diskError() }

func (r *Replica) warnNoLeader() {
	r.logger.Warn("cannot reach a majority of the control nodes; serving the stored config read-only")
}

// reportNoLeader calls OnNoLeader if there is no leader. noQuorum is true if too few peers were reachable for
// an election.
func (r *Replica) reportNoLeader() (noQuorum bool, err error) {
	if _, led := r.Leader(); led || r.onNoLeader == nil {
		return false, nil
	}
	reached, err := r.onNoLeader()
	return 1+reached < len(r.Voters())/2+1, err
}

// withDiskError annotates err with the current disk error, if any.
func (r *Replica) withDiskError(err error) error {
	if why := r.DiskError(); err != nil && why != nil && !errors.As(err, new(*DiskError)) {
		return fmt.Errorf("%w (%w)", err, why)
	}
	return err
}
