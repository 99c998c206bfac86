package problems

import (
	"maps"
	"net"
	"slices"
	"time"

	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

const (
	// gossipDelay allows for a member that has just started, or whose peers have.
	gossipDelay = 20 * time.Second
	// gossipGrace is how long a member must stay alive to count as reachable. One that can only send
	// rejoins every few seconds, until the next probe fails.
	gossipGrace = 10 * time.Second
)

// member is a connected node or control node.
type member struct {
	name    string
	address string                 // for gossip, or ""
	node    *operatorv1.NodeStatus // nil for a control node
	host    string                 // of a control node
	// missedBy holds the members that cannot reach this one. nil stands for the one that is asked.
	missedBy map[*member]bool
}

// gossipMembers returns the connected members, nodes first, and who cannot reach each.
func (u *update) gossipMembers() (members []*member, nodes int) {
	for _, n := range u.Status.GetNodes() {
		if !n.NodeState().IsOffline() {
			members = append(members, &member{name: n.GetName(), address: n.GetGossipAddress(), node: n})
		}
	}
	nodes = len(members)

	var leader *member
	var deadControls []*member
	for _, c := range u.Controls {
		if !c.GetReachable() || c.GetRole() == "" {
			continue
		}
		m := &member{name: c.GetName(), address: u.ControlGossip[c.GetName()]}
		m.host, _, _ = net.SplitHostPort(c.GetAddress())
		members = append(members, m)
		switch {
		case c.GetRole() == "leader":
			leader = m
		case c.GetGossip() == "dead":
			deadControls = append(deadControls, m)
		}
	}

	byAddress := map[string]*member{}
	for _, m := range members {
		m.missedBy = map[*member]bool{}
		byAddress[m.address] = m
	}
	for _, m := range deadControls {
		m.missedBy[leader] = true
	}
	for _, m := range members[:nodes] {
		if state := m.node.GetGossip(); state == "suspect" || state == "dead" {
			m.missedBy[leader] = true
		}
		for _, address := range u.Unreachable[m.name] {
			if other := byAddress[address]; other != nil && other != m {
				other.missedBy[m] = true
			}
		}
	}
	return members, nodes
}

// checkGossip reports the member that most others cannot reach, then the next one, and so on. Reports
// from a member that is itself unreachable are ignored, because its own ports may be the cause.
func (u *update) checkGossip() {
	members, nodes := u.gossipMembers()
	slices.SortStableFunc(members, func(a, b *member) int { return len(b.missedBy) - len(a.missedBy) })

	named := map[*member]bool{}
	for _, m := range members {
		maps.DeleteFunc(m.missedBy, func(by *member, _ bool) bool { return named[by] })
		named[m] = len(m.missedBy) > 0

		k := key{Gossip, m.name}
		c := u.open[k]
		switch {
		case u.next[k] != nil: // a node and a control node of the same name
		case named[m]:
			u.addAfter(gossipDelay, u.gossipFinding(m, nodes))
			u.next[k].seen = u.Now
		case c == nil || u.Now.Sub(c.seen) > gossipGrace || m.node == nil:
		case c.seen.Sub(c.since) < gossipDelay:
			u.next[k] = c
		default:
			u.addAfter(gossipDelay, u.gossipFinding(m, nodes))
		}
	}
}

// gossipFinding describes an unreachable member. A single node shares nothing with other nodes, so
// its gossip is only worth a notice.
func (u *update) gossipFinding(m *member, nodes int) *Finding {
	const advice = "open the gossip port for TCP and UDP, and check --gossip and --advertise-gossip"
	f := &Finding{Kind: Gossip, Subject: m.name, Severity: Warning, Advice: advice}
	if m.node == nil {
		f.Title = "Gossip does not reach control node " + m.name + " on " + m.host
	} else {
		f.Title = "Gossip does not reach node " + m.name
		f.Evidence = "cluster-wide limits and health checks are not shared"
		if m.address != "" {
			f.Title += " at " + m.address
		}
		if u.updated.IsZero() { // a one-time check cannot wait for the delay
			f.Since = m.node.GetSince()
		}
	}
	if nodes == 1 && m.node != nil {
		f.Severity, f.Notice, f.Evidence = Info, true, "this matters once there are more nodes"
	}

	var reporters []string
	for by := range m.missedBy {
		if by != nil && by.node != nil {
			reporters = append(reporters, by.name)
		}
	}
	if reporters != nil {
		slices.Sort(reporters)
		f.Evidence = join("reported by "+formatNames(reporters), f.Evidence)
	}
	return f
}
