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
)

// Replica is this control node's copy of the replicated log. It runs Raft, appends commands and reports the state of the
// replication; the state machine gives the commands their meaning. It is safe for concurrent use.
type Replica struct {
	options    Options
	now        func() time.Time
	logger     *slog.Logger
	onNoLeader func() (reached int, err error) // nil if Options.OnNoLeader is
	machine    *machine
	storage    *storage
	log        *logStore // below storage
	snapshots  raft.SnapshotStore
	lock       *Lock
	id         string // server id in raft's configuration
	joining    bool   // the log was empty at the start; the leader fills it

	membershipMu sync.Mutex // serializes Admit, which may replace engine, and Close; locked before mu

	mu      sync.Mutex     // guards closed, engine and resumed; writes.Add only while not closed
	closed  bool           // no new writes
	engine  *engine        // nil: not started, or a restart failed
	resumed chan struct{}  // while writes are paused: closed when they resume
	writes  sync.WaitGroup // writes in progress
}

// load reads the snapshot and the log, and returns the Raft configuration. After an error, close releases what it opened.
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
	r.snapshots, err = raft.NewFileSnapshotStoreWithLogger(o.Dir, keptSnapshots, &raftLogger{to: o.Logger})
	if err != nil {
		return nil, fmt.Errorf("the data directory %s is not writable: %w", o.Dir, err)
	}
	bolt, server, err := openLog(o.Dir, o.Name, o.Server, r.snapshots)
	if err != nil {
		return nil, err
	}
	r.id = server
	r.log = &logStore{path: filepath.Join(o.Dir, logFile), bolt: bolt}
	r.storage = newStorage(r.log, o)
	if server != o.Name && o.Server == "" {
		o.Logger.Debug("the store keeps the server id that it was made with", "id", server, "name", o.Name)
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

// startRaft starts raft, with the network unless this control is the only voter, and waits until committed entries are
// applied.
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
		return nil // empty: see WaitJoined
	}
	return r.awaitCatchUp(ctx)
}

func (r *Replica) listen() (net.Listener, error) {
	if r.options.Network == nil {
		return nil, errors.New("the cluster has several controls, but this one has no network to reach them")
	}
	return r.options.Network.Listen()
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
			return fmt.Errorf("apply the log: %w", err)
		}
		select {
		case <-changed:
		case <-timer.C:
			return r.withDiskError(errors.New("the store did not become the leader"))
		case <-ctx.Done():
			return r.withDiskError(fmt.Errorf("the store did not become the leader: %w", ctx.Err()))
		}
	}
}

// awaitCatchUp waits until this control has applied what the leader has committed. Without a leader it gives up after a
// while: the state can still be read and served to nodes.
func (r *Replica) awaitCatchUp(ctx context.Context) error {
	timer := time.NewTimer(openTimeout)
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
			return fmt.Errorf("apply the log: %w", err)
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

// DiskError returns why this control's disk refuses writes, a [*DiskError], or nil. Reads are not affected, and writes
// resume when the disk accepts them again.
func (r *Replica) DiskError() error { return r.storage.diskError() }

func (r *Replica) warnNoLeader() {
	r.logger.Warn("no majority of the controls can be reached; serving the stored configuration, changes are refused")
}

// reportNoLeader calls OnNoLeader if there is no leader. noQuorum reports that too few controls were reached to elect
// one.
func (r *Replica) reportNoLeader() (noQuorum bool, err error) {
	if _, led := r.Leader(); led || r.onNoLeader == nil {
		return false, nil
	}
	reached, err := r.onNoLeader()
	return 1+reached < len(r.Voters())/2+1, err
}

// withDiskError adds the disk's error to err, if there is one.
func (r *Replica) withDiskError(err error) error {
	if why := r.DiskError(); err != nil && why != nil && !errors.As(err, new(*DiskError)) {
		return fmt.Errorf("%w (%w)", err, why)
	}
	return err
}
