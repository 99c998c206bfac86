package store

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/types/known/timestamppb"

	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// Membership adds control nodes to the Raft configuration and removes them. It is safe for concurrent use.
type Membership struct{ replica *Replica }

// Admit adds a control node with an empty disk as a nonvoter, replacing any server with the same name.
// Admitting the second control node starts the network transport. It returns [ErrNotLeader] on a follower.
func (m Membership) Admit(ctx context.Context, server Server) error {
	server.Joined = m.replica.now()
	if err := server.check(); err != nil {
		return err
	}
	m.replica.membershipMu.Lock()
	defer m.replica.membershipMu.Unlock()
	if err := m.replica.enableNetwork(ctx); err != nil {
		return err
	}
	for _, old := range m.replica.Servers() {
		if old.Name == server.Name && old.ID != server.ID {
			if err := m.remove(ctx, old.ID); err != nil {
				return fmt.Errorf("replace control node %q: %w", old.Name, err)
			}
		}
	}
	if err := m.PutServer(ctx, server); err != nil {
		return err
	}
	id := raft.ServerID(server.ID)
	return m.changeMembership(ctx, func(r *raft.Raft) raft.Future {
		return r.AddNonvoter(id, raft.ServerAddress(id), 0, membershipTimeout)
	})
}

// Promote makes an admitted control node a voter. Call it once the node has caught up. It is a no-op for
// voters and unknown IDs.
func (m Membership) Promote(ctx context.Context, id string) error {
	for _, server := range m.replica.raftServers() {
		if string(server.ID) == id && server.Suffrage != raft.Voter {
			return m.changeMembership(ctx, func(r *raft.Raft) raft.Future {
				return r.AddVoter(server.ID, server.Address, 0, membershipTimeout)
			})
		}
	}
	return nil
}

// Remove permanently removes the named control node; its data directory cannot be reused. It may return
// [ErrServerNotFound] or [ErrNotLeader].
func (m Membership) Remove(ctx context.Context, name string) error {
	for _, server := range m.replica.Servers() {
		if server.Name != name {
			continue
		}
		if server.ID == m.replica.id {
			return errors.New("cannot remove the leader; stop it, wait for a new leader and try again")
		}
		return m.remove(ctx, server.ID)
	}
	return fmt.Errorf("%q: %w", name, ErrServerNotFound)
}

func (m Membership) remove(ctx context.Context, id string) error {
	err := m.changeMembership(ctx, func(r *raft.Raft) raft.Future {
		return r.RemoveServer(raft.ServerID(id), 0, membershipTimeout)
	})
	if err != nil {
		return err
	}
	return m.RemoveServerRecord(ctx, id)
}

// RemoveServerRecord deletes the record of a control node that has left the raft configuration.
func (m Membership) RemoveServerRecord(ctx context.Context, id string) error {
	return m.replica.write(ctx, &storev1.Command{Action: &storev1.Command_RemoveServer{RemoveServer: &storev1.RemoveServer{Id: id}}})
}

func (m Membership) changeMembership(ctx context.Context, begin func(*raft.Raft) raft.Future) error {
	if _, err := m.replica.leaderEngine(); err != nil {
		return err
	}
	if err := m.replica.await(ctx, begin); err != nil {
		return fmt.Errorf("change control plane membership: %w", m.replica.asNotLeader(err))
	}
	m.replica.machine.notify()
	return nil
}

// PutServer stores a control node's record, replacing any record with the same ID.
func (m Membership) PutServer(ctx context.Context, server Server) error {
	c := &storev1.Command{Action: &storev1.Command_PutServer{PutServer: &storev1.PutServer{Server: server.toProto()}}}
	if err := m.replica.write(ctx, c); err != nil {
		return fmt.Errorf("store addresses of control node %.80q: %w", server.Name, err)
	}
	return nil
}

// OverrideAddresses uses a control node's announced addresses until its record changes or the
// announcements stop. This lets the control nodes elect a leader even if all their addresses have
// changed; the leader then stores the new addresses. Unknown servers are ignored.
func (m Membership) OverrideAddresses(server Server) error {
	if err := server.check(); err != nil {
		return err
	}
	m.replica.machine.setMoved(server)
	return nil
}

// CheckJoin returns [ErrTooOld] if a joining control node could not read this cluster's log; such a node would
// count toward the quorum without replicating. announced is the command version in the join request, or zero.
func (m Membership) CheckJoin(name string, announced uint32) error {
	if ReportedVersion(announced) < m.replica.machine.usedVersion() {
		return fmt.Errorf("%w: control node %q runs an older version of pyserve than this cluster; "+
			"upgrade it to match the other control nodes and restart it", ErrTooOld, name)
	}
	return nil
}

// maxServers is the maximum number of control nodes. Having more than a few voters slows down every write.
const maxServers = 32

// Server is the record of a control node.
type Server struct {
	// ID is the raft server ID. A control node that rejoins with an empty disk gets a new ID.
	ID string
	// Name is unique among the servers.
	Name string
	// RaftAddress is the host:port of the raft listener.
	RaftAddress string
	// Endpoint is the host:port of the gRPC API.
	Endpoint string
	// GossipAddress is the gossip host:port, if any.
	GossipAddress string
	// Version is the server's pyserve version.
	Version string
	Joined  time.Time
	// CommandVersion is the highest command version that the server supports.
	CommandVersion uint32
}

// NewServerID returns a new ID for a control node with an empty disk. raft counts votes by ID, so a server
// that lost its vote record must not vote again under its old ID.
func NewServerID(name string) string {
	random := make([]byte, 4)
	rand.Read(random) // never returns an error
	return name + "/" + hex.EncodeToString(random)
}

func (s *Server) toProto() *storev1.Server {
	return &storev1.Server{
		Id: s.ID, Name: s.Name, RaftAddress: s.RaftAddress, Endpoint: s.Endpoint, GossipAddress: s.GossipAddress,
		Version: s.Version, Joined: timestamppb.New(s.Joined), CommandVersion: s.CommandVersion,
	}
}

func serverFrom(m *storev1.Server) (Server, error) {
	joined, err := timeFrom(m.GetJoined())
	if err != nil {
		return Server{}, err
	}
	s := Server{
		m.GetId(), m.GetName(), m.GetRaftAddress(), m.GetEndpoint(), m.GetGossipAddress(),
		m.GetVersion(), joined, ReportedVersion(m.GetCommandVersion()),
	}
	return s, s.check()
}

func (s *Server) check() error {
	for _, address := range []string{s.RaftAddress, s.Endpoint, s.GossipAddress} {
		if address == "" && address == s.GossipAddress {
			continue
		}
		if _, port, err := net.SplitHostPort(address); err != nil || port == "" || len(address) > maxNameBytes {
			return fmt.Errorf("address %.80q is not host:port", address)
		}
	}
	if len(s.Version) > maxNameBytes {
		return errors.New("control node version is too long")
	}
	return errors.Join(checkName("control node ID", s.ID), checkName("control node name", s.Name))
}

// putServer stores a server record. It rejects a duplicate name; remove the old record first.
func (s *state) putServer(m *storev1.Server) error {
	server, err := serverFrom(m)
	if err != nil {
		return err
	}
	for id, other := range s.servers {
		if id != server.ID && other.Name == server.Name {
			return fmt.Errorf("a control node named %q already exists", server.Name)
		}
	}
	if _, known := s.servers[server.ID]; !known && len(s.servers) >= maxServers {
		return fmt.Errorf("too many control nodes (limit %d)", maxServers)
	}
	s.servers[server.ID] = server
	return nil
}

// Errors for membership changes.
var (
	// ErrNotLeader means that another control node is the leader, or that there is no leader.
	ErrNotLeader = errors.New("this control node is not the leader")
	// ErrServerNotFound means that no control node has the given name.
	ErrServerNotFound = errors.New("control node not found")
)

// membershipTimeout is the timeout for each step of a membership change.
const membershipTimeout = 10 * time.Second

// Voters returns the voters' IDs, in no particular order.
func (r *Replica) Voters() []string {
	var ids []string
	for _, server := range r.raftServers() {
		if server.Suffrage == raft.Voter {
			ids = append(ids, string(server.ID))
		}
	}
	return ids
}

func (r *Replica) raftServers() []raft.Server {
	r.mu.Lock()
	e := r.engine
	r.mu.Unlock()
	if e == nil {
		return nil
	}
	f := e.raft.GetConfiguration()
	if f.Error() != nil {
		return nil
	}
	return f.Configuration().Servers
}

func (r *Replica) isVoter() bool {
	for _, id := range r.Voters() {
		if id == r.id {
			return true
		}
	}
	return false
}

// hasOwnRecord reports whether this server's record has been applied. The record precedes the promotion in
// the log, but raft reports the promotion slightly before the record is applied.
func (r *Replica) hasOwnRecord() bool {
	r.machine.mu.RLock()
	defer r.machine.mu.RUnlock()
	_, ok := r.machine.state.servers[r.id]
	return ok
}

// HasAppliedLog reports whether the state contains every entry of this replica's log, committed or not.
func (r *Replica) HasAppliedLog() bool {
	r.mu.Lock()
	e := r.engine
	r.mu.Unlock()
	if e == nil {
		return false
	}
	last := e.raft.LastIndex()
	return e.raft.AppliedIndex() >= last && r.hasApplied(last)
}

// hasApplied reports whether the log is applied up to index. It does not use raft's applied index, which
// includes entries that are still being applied.
func (r *Replica) hasApplied(index uint64) bool {
	for ; index > 0; index-- {
		var entry raft.Log
		if r.storage.GetLog(index, &entry) != nil {
			return true // the entry is in a snapshot, which raft applies synchronously
		}
		if entry.Type == raft.LogCommand {
			r.machine.mu.RLock()
			defer r.machine.mu.RUnlock()
			return r.machine.applied >= index
		}
	}
	return true
}

// WaitJoined waits until a newly admitted control node has caught up and become a voter.
func (r *Replica) WaitJoined(ctx context.Context) error {
	if !r.joining && r.isVoter() {
		return nil
	}
	for {
		changed := r.machine.nextChange()
		if r.isVoter() && r.HasAppliedLog() && r.hasOwnRecord() {
			return nil
		}
		// Poll, because raft does not signal configuration changes.
		timer := time.NewTimer(50 * time.Millisecond)
		select {
		case <-changed:
		case <-timer.C:
		case <-ctx.Done():
			timer.Stop()
			return fmt.Errorf("this control node did not catch up with the others: %w", context.Cause(ctx))
		}
		timer.Stop()
	}
}

// TransferLeadership hands leadership to another control node before shutdown, avoiding an election timeout.
// It is a no-op on a follower or a sole voter.
func (r *Replica) TransferLeadership(ctx context.Context) error {
	if _, err := r.leaderEngine(); err != nil || len(r.Voters()) < 2 {
		return nil
	}
	err := r.transferTo(ctx, func(node *raft.Raft) raft.Future { return node.LeadershipTransfer() })
	// raft picks the server with the longest log, but that server may have just stopped. If the transfer failed,
	// try each of the other voters.
	for _, id := range r.Voters() {
		if _, leads := r.leaderEngine(); err == nil || leads != nil || ctx.Err() != nil {
			break
		}
		if id != r.id {
			err = r.transferTo(ctx, func(node *raft.Raft) raft.Future {
				return node.LeadershipTransferToServer(raft.ServerID(id), raft.ServerAddress(id))
			})
		}
	}
	if _, leads := r.leaderEngine(); err != nil && leads == nil {
		return fmt.Errorf("transfer leadership: %w", r.asNotLeader(err))
	}
	return nil
}

// transferTo starts a leadership transfer and waits for it. It retries because raft reports a failed transfer
// slightly before it is ready to start a new one.
func (r *Replica) transferTo(ctx context.Context, begin func(*raft.Raft) raft.Future) error {
	for {
		err := r.await(ctx, begin)
		if !errors.Is(err, raft.ErrLeadershipTransferInProgress) {
			return err
		}
		pause := time.NewTimer(leaderRetryDelay)
		select {
		case <-pause.C:
		case <-ctx.Done():
			pause.Stop()
			return err
		}
	}
}

// enableNetwork restarts a sole voter's raft with the network transport. Writes are paused meanwhile.
func (r *Replica) enableNetwork(ctx context.Context) error {
	e, err := r.leaderEngine()
	if err != nil || e.network {
		return err
	}
	l, err := r.listen() // listen first, because the address may be in use
	if err != nil {
		return err
	}
	resume, err := r.pauseWrites(e)
	if err != nil {
		return errors.Join(err, l.Close())
	}
	err = e.shutdown()
	var next *engine
	if err == nil {
		next, err = r.startEngine(l)
	}
	r.mu.Lock()
	r.engine = next
	r.mu.Unlock()
	resume()
	if err != nil {
		return fmt.Errorf("start replication: %w", err) // the store stays closed until the process restarts
	}
	if err := next.campaign(); err != nil {
		return fmt.Errorf("start replication: %w", err)
	}
	return r.awaitLeadership(ctx, membershipTimeout)
}

// errWritesPaused means that writes are already paused or the store is closing.
var errWritesPaused = errors.New("store is closing or has paused writes; try again")

// pauseWrites waits for in-flight writes and blocks new ones until resume is called. It fails if e is no
// longer the running engine or a write does not finish in time.
func (r *Replica) pauseWrites(e *engine) (resume func(), err error) {
	r.mu.Lock()
	if r.closed || r.engine != e || r.resumed != nil {
		r.mu.Unlock()
		return nil, errWritesPaused
	}
	paused := make(chan struct{})
	r.resumed = paused
	r.mu.Unlock()
	resume = func() {
		r.mu.Lock()
		r.resumed = nil
		r.mu.Unlock()
		close(paused)
	}
	if !r.awaitWrites() {
		resume()
		return nil, r.withDiskError(fmt.Errorf("writes in progress did not finish within %s; nothing was changed", closeTimeout))
	}
	return resume, nil
}
