package store

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"
)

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
