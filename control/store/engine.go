package store

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

const (
	// electionTimeout is raft's only timeout with a single voter. It is short, because no other server takes part in
	// the election.
	electionTimeout = 50 * time.Millisecond
	// With several voters, a leader without contact is replaced after one to two times heartbeatTimeout. It steps down
	// itself after leaseTimeout without responses from a majority.
	heartbeatTimeout = 400 * time.Millisecond
	leaseTimeout     = 400 * time.Millisecond
	// commitTimeout to twice that is how long a follower may take to learn that an entry is committed, if no other
	// entry follows.
	commitTimeout = 20 * time.Millisecond
	// rpcTimeout bounds a call to another control, from the last byte that was sent or received. A snapshot gets this
	// much time for each 256 KiB.
	rpcTimeout = 10 * time.Second
	// maxPooledConns is the number of idle connections kept for each other control.
	maxPooledConns = 3
)

// Network connects the stores of a cluster's controls. Both functions must authenticate the peer as a control of this
// cluster.
type Network struct {
	// Listen opens the address at which other controls reach this control's log.
	Listen func() (net.Listener, error)
	// Dial connects to another control's log.
	Dial func(address string, timeout time.Duration) (net.Conn, error)
}

// engine is raft with its transport. It is replaced as a whole when a second control joins, because a single voter uses
// no network and other timeouts.
type engine struct {
	raft     *raft.Raft
	network  bool
	conns    *raft.NetworkTransport // nil without the network
	isLeader atomic.Bool            // raft is the leader and has applied everything committed before
	stop     chan struct{}
	group    sync.WaitGroup
}

type streamLayer struct {
	net.Listener
	dial func(address string, timeout time.Duration) (net.Conn, error)
}

// Dial implements raft.StreamLayer.
func (s streamLayer) Dial(address raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	conn, err := s.dial(string(address), timeout)
	if err != nil {
		return nil, err
	}
	return &progressConn{Conn: conn}, nil
}

// addressProvider looks up the current address of a server, because the raft configuration holds only ids.
type addressProvider struct{ machine *machine }

// ServerAddr implements raft.ServerAddressProvider.
func (a addressProvider) ServerAddr(id raft.ServerID) (raft.ServerAddress, error) {
	if server, ok := a.machine.server(string(id)); ok {
		return raft.ServerAddress(server.RaftAddress), nil
	}
	return "", errors.New("its address is unknown")
}

func (r *Replica) raftConfig(network bool) *raft.Config {
	conf := raft.DefaultConfig()
	conf.Logger = &raftLogger{to: r.logger}
	conf.LocalID = raft.ServerID(r.id)
	conf.HeartbeatTimeout, conf.ElectionTimeout, conf.LeaderLeaseTimeout = electionTimeout, electionTimeout, electionTimeout
	if network {
		conf.HeartbeatTimeout, conf.ElectionTimeout, conf.LeaderLeaseTimeout = heartbeatTimeout, heartbeatTimeout, leaseTimeout
	}
	conf.CommitTimeout = commitTimeout
	conf.SnapshotThreshold, conf.TrailingLogs, conf.SnapshotInterval = snapshotEntries, snapshotEntries, snapshotInterval
	conf.NoSnapshotRestoreOnStart = true // restoreNewest did that
	conf.ShutdownOnRemove = false        // the process reports it and keeps serving what it can
	conf.NoLegacyTelemetry = true
	return conf
}

// startEngine starts raft, with the network if l is not nil.
func (r *Replica) startEngine(l net.Listener) (*engine, error) {
	e := &engine{network: l != nil, stop: make(chan struct{})}
	conf := r.raftConfig(e.network)
	_, transport := raft.NewInmemTransport(raft.ServerAddress(r.id))
	over := raft.Transport(transport)
	if e.network {
		e.conns = raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
			ServerAddressProvider: addressProvider{r.machine}, Logger: conf.Logger, Stream: streamLayer{l, r.options.Network.Dial},
			MaxPool: maxPooledConns, MaxRPCsInFlight: 1, Timeout: rpcTimeout, MsgpackUseNewTimeFormat: true,
		})
		over = e.conns
	}
	r.machine.resetDelivered()
	var err error
	if e.raft, err = raft.NewRaft(conf, r.machine, r.storage, r.storage, r.snapshots, over); err != nil {
		if closer, ok := over.(raft.WithClose); ok {
			err = errors.Join(err, closer.Close())
		}
		return nil, fmt.Errorf("start raft: %w", err)
	}
	observed := make(chan raft.Observation, 1)
	observer := raft.NewObserver(observed, false, func(o *raft.Observation) bool {
		_, ok := o.Data.(raft.LeaderObservation)
		return ok
	})
	e.raft.RegisterObserver(observer)
	e.group.Go(func() {
		r.watchLeadership(e, observed)
		e.raft.DeregisterObserver(observer)
	})
	if e.network {
		e.group.Go(func() { r.saveCommittedLoop(e) })
	}
	return e, nil
}

// saveCommittedInterval is the time between two writes of the commit index.
const saveCommittedInterval = time.Second

// saveCommittedLoop stores the commit index until the engine stops. raft does not store it, and a start without a
// leader would otherwise show no entry after the last snapshot. An older index does no harm.
func (r *Replica) saveCommittedLoop(e *engine) {
	ticker := time.NewTicker(saveCommittedInterval)
	defer ticker.Stop()
	for kept := uint64(0); ; {
		select {
		case <-ticker.C:
		case <-e.stop:
			return
		}
		if applied := r.machine.appliedIndex(); applied > kept && r.storage.saveCommitted(applied) == nil {
			kept = applied
		}
	}
}

// applyCommitted applies the entries after the snapshot that are known to be committed. raft applies them only when
// there is a leader.
func (r *Replica) applyCommitted(snapshot uint64) error {
	committed, err := r.storage.loadCommitted()
	if err != nil {
		return fmt.Errorf("read the commit index: %w", err)
	}
	last, err := r.storage.LastIndex()
	if err != nil {
		return fmt.Errorf("read the log: %w", err)
	}
	for i := snapshot + 1; i <= min(committed, last); i++ {
		var entry raft.Log
		if err := r.storage.GetLog(i, &entry); err != nil {
			return fmt.Errorf("read entry %d of the log: %w", i, err)
		}
		if entry.Type == raft.LogCommand {
			r.machine.Apply(&entry) // a refused command needs no action
		}
	}
	return r.machine.err()
}

// watchLeadership tracks whether this server is the leader, and signals every change to readers.
func (r *Replica) watchLeadership(e *engine, observed <-chan raft.Observation) {
	for {
		select {
		case leads := <-e.raft.LeaderCh():
			e.isLeader.Store(leads && r.awaitBarrier(e))
		case <-observed:
		case <-e.stop:
			return
		}
		r.machine.notify()
	}
}

// awaitBarrier waits until a new leader has applied everything that was ever committed.
func (r *Replica) awaitBarrier(e *engine) bool {
	barrier := e.raft.Barrier(0)
	done := make(chan error, 1)
	go func() { done <- barrier.Error() }()
	select {
	case err := <-done:
		return err == nil
	case <-e.stop:
		return false // raft shuts down now, which completes the barrier
	}
}

// shutdown stops raft and waits for its goroutines.
func (e *engine) shutdown() error {
	close(e.stop)
	err := e.raft.Shutdown().Error()
	if e.conns != nil {
		e.conns.CloseStreams() // Shutdown leaves idle connections open, and their readers would block
	}
	e.group.Wait()
	return err
}

// leaderEngine returns the engine if this control is the leader.
func (r *Replica) leaderEngine() (*engine, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed || r.engine == nil {
		return nil, ErrClosed
	}
	if !r.engine.isLeader.Load() || r.engine.raft.State() != raft.Leader {
		return nil, ErrNotLeader
	}
	return r.engine, nil
}

// IsLeader reports whether this control is the leader and has applied everything that was ever committed.
func (r *Replica) IsLeader() bool {
	_, err := r.leaderEngine()
	return err == nil
}

// Leader returns the current leader as far as this control knows. It returns false if there is none, for example during
// an election or without a majority. Only the ID is set until the leader's record has arrived.
func (r *Replica) Leader() (Server, bool) {
	r.mu.Lock()
	e := r.engine
	r.mu.Unlock()
	if e == nil {
		return Server{}, false
	}
	_, id := e.raft.LeaderWithID()
	if id == "" || id == raft.ServerID(r.id) && !e.isLeader.Load() {
		return Server{}, false
	}
	if server, ok := r.machine.server(string(id)); ok {
		return server, true
	}
	return Server{ID: string(id)}, true
}

// CaughtUp reports whether there is a leader and this control has applied its whole log. Without a leader it returns
// false: entries after the last snapshot may not be committed.
func (r *Replica) CaughtUp() bool {
	_, led := r.Leader()
	return led && r.HasAppliedLog()
}

// ID returns this control's id in the raft configuration.
func (r *Replica) ID() string { return r.id }

// Servers returns the records of all controls, ordered by id.
func (r *Replica) Servers() []Server {
	return sorted(*r.machine.servers.Load())
}

// Server returns the record of the control with this id.
func (r *Replica) Server(id string) (Server, bool) {
	return r.machine.server(id)
}

// Applied returns the index of the last log entry that this control has applied, and of the last that it knows to be
// committed. Compared with the leader's they show how far it is behind.
func (r *Replica) Applied() (applied, committed uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.engine == nil {
		return 0, 0
	}
	return r.engine.raft.AppliedIndex(), r.engine.raft.CommitIndex()
}

// Sync waits until this control, which must be the leader, has applied every write that returned before the call. Later
// reads are at least that new. It fails with [ErrNotLeader].
func (r *Replica) Sync(ctx context.Context) error {
	if _, err := r.leaderEngine(); err != nil {
		return err
	}
	// Write a barrier entry rather than use raft's cheaper leadership check: the leader of a new term does not know at
	// first how far its predecessor had committed.
	return r.asNotLeader(r.await(ctx, func(node *raft.Raft) raft.Future { return node.Barrier(0) }))
}

// asNotLeader maps raft's leadership errors to ErrNotLeader.
func (r *Replica) asNotLeader(err error) error {
	if errors.Is(err, raft.ErrNotLeader) || errors.Is(err, raft.ErrLeadershipLost) || errors.Is(err, raft.ErrLeadershipTransferInProgress) {
		return fmt.Errorf("%w: %w", ErrNotLeader, err)
	}
	return err
}

// OtherServers returns the other control nodes of the cluster, sorted by name.
func (r *Replica) OtherServers() []Server {
	servers := slices.DeleteFunc(r.Servers(), func(server Server) bool { return server.ID == r.ID() })
	slices.SortFunc(servers, func(a, b Server) int { return cmp.Compare(a.Name, b.Name) })
	return servers
}
