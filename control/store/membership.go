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

// Admit adds a control with an empty disk as a replica without a vote. It replaces a control of the same name. Adding
// the second control of a cluster starts the store's network. Only the leader can do this; others return
// [ErrNotLeader].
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
				return fmt.Errorf("replace control %q: %w", old.Name, err)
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

// Promote gives an admitted control its vote. Call it when the control has caught up. It does nothing if the control
// already has a vote or is unknown.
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

// Remove removes the control with this name for good: its vote no longer counts, and its data directory cannot be used
// again. It fails with [ErrServerNotFound], or with [ErrNotLeader] unless this control is the leader.
func (m Membership) Remove(ctx context.Context, name string) error {
	for _, server := range m.replica.Servers() {
		if server.Name != name {
			continue
		}
		if server.ID == m.replica.id {
			return errors.New("the leader cannot remove itself: stop it, and remove it once another control is the leader")
		}
		return m.remove(ctx, server.ID)
	}
	return fmt.Errorf("%q: %w", name, ErrServerNotFound)
}

func (m Membership) remove(ctx context.Context, id string) error {
	err := m.changeMembership(ctx, func(r *raft.Raft) raft.Future { return r.RemoveServer(raft.ServerID(id), 0, membershipTimeout) })
	if err != nil {
		return err
	}
	return m.RemoveServerRecord(ctx, id)
}

// RemoveServerRecord removes the record of a control that is no longer a member of the raft configuration.
func (m Membership) RemoveServerRecord(ctx context.Context, id string) error {
	return m.replica.write(ctx, &storev1.Command{Action: &storev1.Command_RemoveServer{RemoveServer: &storev1.RemoveServer{Id: id}}})
}

func (m Membership) changeMembership(ctx context.Context, begin func(*raft.Raft) raft.Future) error {
	if _, err := m.replica.leaderEngine(); err != nil {
		return err
	}
	if err := m.replica.await(ctx, begin); err != nil {
		return fmt.Errorf("change the set of controls: %w", m.replica.asNotLeader(err))
	}
	m.replica.machine.notify()
	return nil
}

// PutServer stores a control's addresses, replacing the record with the same id.
func (m Membership) PutServer(ctx context.Context, server Server) error {
	c := &storev1.Command{Action: &storev1.Command_PutServer{PutServer: &storev1.PutServer{Server: server.toProto()}}}
	if err := m.replica.write(ctx, c); err != nil {
		return fmt.Errorf("store the addresses of control %.80q: %w", server.Name, err)
	}
	return nil
}

// OverrideAddresses uses the addresses that a control has announced until its record changes. After all controls have moved, they
// find each other by it and can elect a leader, which stores the addresses. Unknown controls are ignored.
func (m Membership) OverrideAddresses(server Server) error {
	if err := server.check(); err != nil {
		return err
	}
	m.replica.machine.setMoved(server)
	return nil
}

// CheckJoin returns [ErrTooOld] if a control could not read the commands that this cluster has written. As a voter it
// would count towards the majority and not follow. announced is the version in its request; 0: it reported none.
func (m Membership) CheckJoin(name string, announced uint32) error {
	if ReportedVersion(announced) < m.replica.machine.usedVersion() {
		return fmt.Errorf("%w: control %q has an older version of pyserve than this cluster; install the version of the other controls on it, and start it again", ErrTooOld, name)
	}
	return nil
}
