package store

import (
	"context"
	"errors"
	"fmt"

	"github.com/hashicorp/raft"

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

// OverrideAddresses uses a control node's announced addresses until its record changes. This lets the control
// nodes elect a leader even if all their addresses have changed; the leader then stores the new addresses.
// Unknown servers are ignored.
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
