package cluster

import (
	"context"
	"log/slog"
	"time"

	"github.com/pyserve/pyserve/cluster/gossip"
	"github.com/pyserve/pyserve/cluster/state"
)

const (
	// pruneInterval is the interval for expiring old entries from an otherwise unchanged member list.
	pruneInterval = 30 * time.Second
	// conflictLogInterval is the minimum interval between log lines for the same name conflict. maxConflicts
	// limits the tracked conflicts.
	conflictLogInterval = 10 * time.Minute
	maxConflicts        = 256
)

// watchMembers updates the member and peer lists, and logs changes.
func (c *Cluster) watchMembers(ctx context.Context, g *gossip.Gossip) {
	ticker := time.NewTicker(pruneInterval)
	defer ticker.Stop()
	logged := make(map[gossip.Conflict]time.Time)
	for {
		select {
		case <-ctx.Done():
			return
		case <-g.Changed():
			c.updateMembers(g)
		case <-ticker.C:
			c.updateMembers(g)
		case conflict := <-g.Conflicts():
			c.logConflict(logged, conflict, time.Now())
		}
	}
}

// updateMembers merges memberlist's current members into the roster.
func (c *Cluster) updateMembers(g *gossip.Gossip) {
	now := time.Now()
	seen := c.currentMembers(g, now)
	c.mu.Lock()
	changes, stale := c.roster.Merge(seen, now)
	for _, m := range seen {
		if !c.isSelf(m) {
			c.peers.observe(m, now)
		}
	}
	fields := c.roster.OthersReadFields(c.self())
	relayout := fields != c.sendsFields
	c.sendsFields = fields
	c.mu.Unlock()
	if relayout {
		wake(c.announceNow)
	}
	for range stale {
		c.messages.countDrop(replayed)
	}
	for _, change := range changes {
		c.logChange(change)
		if change.Member.State == 0 {
			gone := Origin{Role: change.Member.Role, Name: change.Member.Name}
			c.verifier.forget(gone)
			c.messages.forget(gone)
		}
	}
	if len(changes) > 0 {
		wake(c.changed)
	}
}

// currentMembers returns memberlist's members, omitting live ones without a valid voucher.
func (c *Cluster) currentMembers(g *gossip.Gossip, now time.Time) []Member {
	peers := g.Peers()
	members := make([]Member, 0, len(peers))
	for _, p := range peers {
		role, name, err := state.ParseWireName(p.Name)
		if err != nil {
			continue
		}
		m := Member{Name: name, Role: role, Address: p.Address}
		if !c.isSelf(m) && !p.Gone && !c.verifier.hasVoucher(Origin{Role: role, Name: name}, now) {
			continue // its voucher has expired
		}
		metadata, _, err := state.DecodeMetadata(p.Metadata)
		if err != nil {
			c.options.Logger.Debug("cannot decode a member's metadata", "member", name, "role", role.String(), "reason", err)
		}
		m.State, m.Facts = liveness(p.Gone, metadata.Facts), metadata.Facts
		m.KeyFingerprint, m.ReadsFields, m.Sequence = metadata.KeyFingerprint, metadata.ReadsFields, metadata.Sequence
		members = append(members, m)
	}
	return members
}

// liveness derives a member's Liveness, using Facts.Leaving to distinguish a graceful leave from a failure.
func liveness(gone bool, facts Facts) Liveness {
	switch {
	case !gone:
		return state.Alive
	case facts.Leaving:
		return state.Left
	}
	return state.Dead
}

func (c *Cluster) isSelf(m Member) bool { return m.Name == c.options.Name && m.Role == c.options.Role }

// logChange logs another member's state change.
func (c *Cluster) logChange(change state.Change) {
	m := change.Member
	if c.isSelf(m) || change.Before == m.State {
		return
	}
	level, text := slog.LevelInfo, ""
	switch m.State {
	case state.Alive:
		text = "member joined"
		if change.Before.Gone() {
			text = "member rejoined"
		}
	case state.Dead:
		level, text = slog.LevelWarn, "member is dead: stopped responding to probes"
		if change.Unreachable {
			text = "member is flapping and may be unreachable from other members; " +
				"open its gossip port for UDP and TCP, and set --advertise-gossip if it is behind NAT"
		}
	case state.Left:
		text = "member left"
	default:
		level, text = slog.LevelDebug, "member removed from the list"
	}
	c.options.Logger.Log(context.Background(), level, text, "member", m.Name, "role", m.Role.String(), "address", m.Address)
}

// logConflict logs a name conflict at most every ten minutes; memberlist reports it with every packet.
func (c *Cluster) logConflict(logged map[gossip.Conflict]time.Time, conflict gossip.Conflict, now time.Time) {
	if at, known := logged[conflict]; known && now.Sub(at) < conflictLogInterval {
		return
	}
	if len(logged) >= maxConflicts {
		clear(logged)
	}
	logged[conflict] = now
	role, name, err := state.ParseWireName(conflict.Name)
	if err != nil {
		return
	}
	text, advice := "duplicate member name; ignoring the second member until the first leaves; ", "rename it"
	if name == c.options.Name && role == c.options.Role {
		text, advice = "another member uses this member's name; peers may see only one of them; ", "rename one"
	}
	if role == state.RoleControl { // control node names are unique within a cluster
		advice = "if both are running, a control node's data directory was copied " +
			"and each accepts changes independently; stop the copy"
	}
	c.options.Logger.Warn(text+advice,
		"member", name, "role", role.String(), "first", conflict.Holder, "second", conflict.Claimant)
}
