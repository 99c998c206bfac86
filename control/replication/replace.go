package replication

import (
	"context"
	"slices"
	"time"

	"github.com/pyserve/pyserve/cluster/backoff"
	"github.com/pyserve/pyserve/control/audit"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/journal"
	"github.com/pyserve/pyserve/control/store"
)

// replaceAfter is how long a voter must be unreachable before a new control node takes its place.
// It is longer than a reboot.
const replaceAfter = 5 * time.Minute

// surplusJoin is a join that makes more voters than the new control node's --bootstrap-expect.
type surplusJoin struct {
	name   string
	expect int
	at     time.Time
}

// makeRoom removes a lost voter if the named control node would be one voter too many. A replacement
// often starts sooner than replaceAfter, so the join is otherwise kept for RunReplacements.
func (m *Membership) makeRoom(ctx context.Context, name string, expect int) error {
	// Admit replaces a control node of the same name.
	if expect == 0 || m.hasName(name) || len(m.store.Replica.Voters()) < expect {
		return nil
	}

	join := surplusJoin{name, expect, time.Now()}
	if lost, ok := m.lostVoter(join); ok {
		return m.replace(ctx, lost, join)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.joins = append(m.joins, join)
	return nil
}

// lostVoter returns a voter that has been unreachable for replaceAfter, and since before the join.
func (m *Membership) lostVoter(join surplusJoin) (store.Server, bool) {
	disconnected := m.presence.DisconnectedControls()
	for _, id := range m.store.Replica.Voters() {
		server, _ := m.store.Replica.Server(id)
		since, silent := m.store.Replica.SilentSince(id)
		lost := silent && !since.After(join.at) && time.Since(since) >= replaceAfter
		if lost && slices.Contains(disconnected, server.Name) {
			return server, true
		}
	}
	return store.Server{}, false
}

func (m *Membership) replace(ctx context.Context, lost store.Server, join surplusJoin) error {
	ctx, _ = audit.Begin(ctx, join.name, identity.RoleControl.String(), "", "RemoveControl")
	if _, err := m.Remove(ctx, lost.Name); err != nil {
		return err
	}
	m.options.Journal.Add(journal.ControlRemoved, lost.Name,
		"unreachable for five minutes, and replaced by "+join.name)
	return nil
}

// RunReplacements removes one lost voter for each recent surplus join, until ctx is done.
func (m *Membership) RunReplacements(ctx context.Context) {
	for backoff.Sleep(ctx, 5*time.Second) == nil {
		m.mu.Lock()
		joins := m.joins
		m.joins = nil
		m.mu.Unlock()

		joins = slices.DeleteFunc(joins, func(join surplusJoin) bool { return m.settle(ctx, join) })
		m.mu.Lock()
		m.joins = append(joins, m.joins...)
		m.mu.Unlock()
	}
}

// settle reports whether a join has replaced a voter, or no longer can.
func (m *Membership) settle(ctx context.Context, join surplusJoin) bool {
	if time.Since(join.at) > 2*replaceAfter {
		return true
	}
	lost, ok := m.lostVoter(join)
	if !ok || len(m.store.Replica.Voters()) <= join.expect {
		return false
	}

	err := m.replace(ctx, lost, join)
	if err != nil {
		m.options.Logger.Warn("cannot remove a replaced control node; retrying", "control", lost.Name, "error", err)
	}
	return err == nil
}
