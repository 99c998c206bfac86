package store

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

const (
	// soleVoterTimeout is used for all raft timeouts without a network. It can be short because the
	// election is uncontested.
	soleVoterTimeout = 50 * time.Millisecond
	// DefaultRaftTimeout is the default of [Options.RaftTimeout].
	DefaultRaftTimeout = 400 * time.Millisecond
	// On an idle log, a follower learns of a commit within one to two commitTimeouts.
	commitTimeout = 20 * time.Millisecond
	// rpcTimeout is the idle timeout for raft RPCs. For snapshots, it applies per 256 KiB.
	rpcTimeout = 10 * time.Second
	// maxPooledConns is the number of idle connections kept per peer.
	maxPooledConns = 3
)

// Network connects the replicas of a store. Both functions must authenticate the peer as a control node of
// this cluster.
type Network struct {
	// Listen opens the raft listener of the server with this ID. It is called before Dial.
	Listen func(id string) (net.Listener, error)
	// Dial connects to a peer's raft listener. It must fail if another server has that address.
	Dial func(to Server, timeout time.Duration) (net.Conn, error)
}

// engine is a raft instance and its transport. It is replaced when a second control node joins, because a
// single voter uses no network and shorter timeouts.
type engine struct {
	raft     *raft.Raft
	network  bool
	conns    *raft.NetworkTransport // nil unless network is set
	isLeader atomic.Bool            // set once the leader has applied all earlier commits
	stop     chan struct{}
	group    sync.WaitGroup
	// silent maps the ID of each server whose heartbeats fail to the time.Time of its last response.
	silent sync.Map
}

type streamLayer struct {
	net.Listener
	machine *machine
	dial    func(to Server, timeout time.Duration) (net.Conn, error)
}

// ServerAddr implements raft.ServerAddressProvider. The raft configuration holds only IDs. The result
// is the key of raft's connection pool, so it has both the ID and the current address.
func (s streamLayer) ServerAddr(id raft.ServerID) (raft.ServerAddress, error) {
	server, _ := s.machine.server(string(id))
	return raft.ServerAddress(string(id) + "@" + server.RaftAddress), nil
}

// Dial implements raft.StreamLayer.
func (s streamLayer) Dial(address raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	id := string(address[:strings.LastIndexByte(string(address), '@')])
	server, ok := s.machine.server(id)
	if !ok {
		return nil, errors.New("unknown server address")
	}

	conn, err := s.dial(server, timeout)
	if err != nil {
		return nil, err
	}
	return &progressConn{Conn: conn}, nil
}

func (r *Replica) raftConfig(network bool) *raft.Config {
	conf := raft.DefaultConfig()
	conf.Logger = &raftLogger{to: r.logger}
	conf.LocalID = raft.ServerID(r.id)

	timeout := soleVoterTimeout
	if network {
		timeout = r.options.RaftTimeout
	}
	conf.HeartbeatTimeout = timeout
	conf.ElectionTimeout = timeout
	conf.LeaderLeaseTimeout = timeout

	conf.CommitTimeout = commitTimeout
	conf.SnapshotThreshold, conf.TrailingLogs, conf.SnapshotInterval = snapshotEntries, snapshotEntries, snapshotInterval
	conf.NoSnapshotRestoreOnStart = true // done by restoreNewest
	conf.ShutdownOnRemove = false        // the process reports its removal and keeps serving
	conf.NoLegacyTelemetry = true
	return conf
}

// startEngine starts raft. It uses a network transport on l, or an in-memory transport if l is nil.
func (r *Replica) startEngine(l net.Listener) (*engine, error) {
	e := &engine{network: l != nil, stop: make(chan struct{})}
	conf := r.raftConfig(e.network)
	_, transport := raft.NewInmemTransport(raft.ServerAddress(r.id))
	over := raft.Transport(transport)
	if e.network {
		layer := streamLayer{l, r.machine, r.options.Network.Dial}
		e.conns = raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
			ServerAddressProvider: layer, Logger: conf.Logger, Stream: layer,
			MaxPool: maxPooledConns, MaxRPCsInFlight: 1, Timeout: rpcTimeout, MsgpackUseNewTimeFormat: true,
		})
		// The others may need five timeouts to elect a leader; see ElectionWait.
		over = yieldingTransport{e.conns, r.storage, 5 * conf.ElectionTimeout}
	}
	r.storage.soleVoter.Store(!e.network)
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
		e.observeHeartbeats(o) // here, because the channel drops observations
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

// yieldingTransport lets the others win the election after this replica's disk has rejected a write.
// A full disk may still store a term, so the replica could be elected and step down again and again.
type yieldingTransport struct {
	*raft.NetworkTransport
	storage *storage
	period  time.Duration // limited, because only a write shows that the disk works again
}

func (t yieldingTransport) RequestPreVote(
	id raft.ServerID, to raft.ServerAddress, m *raft.RequestPreVoteRequest, r *raft.RequestPreVoteResponse,
) error {
	if t.storage.failedWithin(t.period) {
		return errors.New("not a candidate, because the disk has rejected a write")
	}
	return t.NetworkTransport.RequestPreVote(id, to, m, r)
}

func (e *engine) observeHeartbeats(o *raft.Observation) {
	switch o := o.Data.(type) {
	case raft.FailedHeartbeatObservation:
		e.silent.Store(string(o.PeerID), o.LastContact)
	case raft.ResumedHeartbeatObservation:
		e.silent.Delete(string(o.PeerID))
	case raft.LeaderObservation:
		e.silent.Clear()
	}
}

// SilentSince returns when a server that fails the leader's heartbeats last responded, or when this
// replica became the leader if that is later. It returns false on a follower.
func (r *Replica) SilentSince(id string) (time.Time, bool) {
	e, err := r.leaderEngine()
	if err != nil {
		return time.Time{}, false
	}
	value, _ := e.silent.Load(id)
	since, silent := value.(time.Time)
	return since, silent
}

// campaign starts an election now instead of after the heartbeat timeout. raft has no such call,
// but it checks for a leader whenever that timeout decreases.
func (e *engine) campaign() error {
	current := e.raft.ReloadableConfig()
	longer := current
	longer.HeartbeatTimeout++
	longer.ElectionTimeout++
	return errors.Join(e.raft.ReloadConfig(longer), e.raft.ReloadConfig(current))
}

// ElectionWait returns how long a caller should wait for a new leader. Followers notice the loss of
// the leader within three timeouts, and a split vote takes up to two more.
func (r *Replica) ElectionWait() time.Duration { return max(5*time.Second, 6*r.options.RaftTimeout) }

const saveCommittedInterval = time.Second

// saveCommittedLoop periodically persists the commit index until the engine stops. raft does not persist it,
// so a replica that starts without a leader would otherwise see nothing after the last snapshot. A stale
// index is harmless. The loop also expires address overrides.
func (r *Replica) saveCommittedLoop(e *engine) {
	ticker := time.NewTicker(saveCommittedInterval)
	defer ticker.Stop()
	for kept := uint64(0); ; {
		select {
		case <-ticker.C:
		case <-e.stop:
			return
		}
		r.machine.expireMoved()
		if applied := r.machine.appliedIndex(); applied > kept && r.storage.saveCommitted(applied) == nil {
			kept = applied
		}
	}
}

// applyCommitted applies the log entries that follow the snapshot and are known to be committed. raft itself
// would not apply them until a leader is elected.
func (r *Replica) applyCommitted(snapshot uint64) error {
	committed, err := r.storage.loadCommitted()
	if err != nil {
		return fmt.Errorf("read commit index: %w", err)
	}
	last, err := r.storage.LastIndex()
	if err != nil {
		return fmt.Errorf("read log: %w", err)
	}
	for i := snapshot + 1; i <= min(committed, last); i++ {
		var entry raft.Log
		if err := r.storage.GetLog(i, &entry); err != nil {
			return fmt.Errorf("read log entry %d: %w", i, err)
		}
		if entry.Type == raft.LogCommand {
			r.machine.Apply(&entry) // rejected commands are ignored
		}
	}
	return r.machine.err()
}

// watchLeadership tracks whether this server is the leader and notifies readers of changes.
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

// awaitBarrier waits until a new leader has applied all committed entries.
func (r *Replica) awaitBarrier(e *engine) bool {
	barrier := e.raft.Barrier(0)
	done := make(chan error, 1)
	go func() { done <- barrier.Error() }()
	select {
	case err := <-done:
		return err == nil
	case <-e.stop:
		return false // raft's shutdown completes the barrier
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

// leaderEngine returns the engine if this replica is the leader.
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

// IsLeader reports whether this replica is the leader and has applied all committed entries.
func (r *Replica) IsLeader() bool {
	_, err := r.leaderEngine()
	return err == nil
}

// Leader returns the last known leader. It returns false if there is none, as during an election or without a
// quorum. Only the ID is set until the leader's record has been replicated.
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

// CaughtUp reports whether there is a leader and this replica has applied its entire log. Without a leader,
// entries after the last snapshot may be uncommitted.
func (r *Replica) CaughtUp() bool {
	_, led := r.Leader()
	return led && r.HasAppliedLog()
}

// ID returns this replica's raft server ID.
func (r *Replica) ID() string { return r.id }

// Servers returns all control node records, sorted by ID.
func (r *Replica) Servers() []Server {
	return sorted(*r.machine.servers.Load())
}

// Server returns the control node record with the given ID.
func (r *Replica) Server(id string) (Server, bool) {
	return r.machine.server(id)
}

// Applied returns this replica's applied and commit indexes. Comparing them with the leader's gives the
// replication lag.
func (r *Replica) Applied() (applied, committed uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.engine == nil {
		return 0, 0
	}
	return r.engine.raft.AppliedIndex(), r.engine.raft.CommitIndex()
}

// Sync waits until this replica has applied every write that completed before the call, so that later reads
// are up to date. It returns [ErrNotLeader] on a follower.
func (r *Replica) Sync(ctx context.Context) error {
	if _, err := r.leaderEngine(); err != nil {
		return err
	}
	// Use a barrier rather than raft's cheaper leadership check, because a new leader does not yet know its
	// predecessor's commit index.
	return r.asNotLeader(r.await(ctx, func(node *raft.Raft) raft.Future { return node.Barrier(0) }))
}

// asNotLeader maps raft's leadership errors to ErrNotLeader.
func (r *Replica) asNotLeader(err error) error {
	if errors.Is(err, raft.ErrNotLeader) || errors.Is(err, raft.ErrLeadershipLost) ||
		errors.Is(err, raft.ErrLeadershipTransferInProgress) {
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

// writeChunk is the maximum size of a single write. If one write exceeds rpcTimeout, the link is considered
// broken.
const writeChunk = 64 << 10

// progressConn extends its deadline while data is flowing. raft sets one deadline per RPC, so an entry too
// large for a slow link would otherwise be resent forever and block all later entries.
type progressConn struct {
	net.Conn
	deadline atomic.Pointer[time.Time] // deadline set by raft; monotonic, so unaffected by clock jumps
}

// SetDeadline implements net.Conn.
func (c *progressConn) SetDeadline(t time.Time) error {
	c.deadline.Store(&t)
	return c.Conn.SetDeadline(t)
}

// extend pushes the deadline back to rpcTimeout from now. It never shortens the deadline, because raft allows
// extra time for the receiver to load a snapshot.
func (c *progressConn) extend() error {
	set := c.deadline.Load()
	if set == nil || set.IsZero() {
		return nil
	}
	if next := time.Now().Add(rpcTimeout); next.After(*set) {
		return c.Conn.SetDeadline(next)
	}
	return nil
}

// Write implements net.Conn.
func (c *progressConn) Write(p []byte) (written int, err error) {
	for {
		n, err := c.Conn.Write(p[:min(len(p), writeChunk)])
		written, p = written+n, p[n:]
		if err == nil {
			err = c.extend()
		}
		if err != nil || len(p) == 0 {
			return written, err
		}
	}
}

// Read implements net.Conn.
func (c *progressConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if err == nil {
		err = c.extend()
	}
	return n, err
}
