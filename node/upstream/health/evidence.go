package health

import (
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/upstream/vote"
)

// Evidence explains a verdict.
type Evidence struct {
	Verdict upstream.Verdict
	Source  Source
	// Members is the number of nodes known here, including this one. Probers are the nodes that have to probe, in the order of
	// their rank.
	Members int
	Probers []string
	// Role is this node's part in the check, in a few words. Own is the result of its own probes; Unknown: it does not probe.
	Role string
	Own  upstream.Verdict
	// Votes are the votes on the check, including this node's own. The counted ones come first.
	Votes []ProberVote
	// AvoidReason is why this node avoids the backend although the verdict and the pools allow requests. Empty: the node does not
	// avoid it.
	AvoidReason  string
	AvoidedSince time.Time
}

// ProberVote is the vote of one prober.
type ProberVote struct {
	vote.Vote
	Counted bool
}

// Evidence returns the votes and probes behind the current verdict on b.
func (p *Prober) Evidence(b *upstream.Backend) Evidence {
	now := time.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	w := p.watches[b]
	if w == nil {
		e := Evidence{Verdict: b.Verdict(), Members: max(1, p.members.Len()), Role: idle.String()}
		if !hasCheck(b.Spec().Check) {
			e.Source, e.Role = NoCheck, NoCheck.String()
		}
		return e
	}
	e := Evidence{
		Verdict: b.Verdict(), Source: w.source, Members: p.votersOn(w), Role: w.role.String(), Own: w.ownVerdict,
		Probers: p.members.First(w.key, vote.Probers),
	}
	if w.local {
		e.Probers = []string{p.self}
	}
	if e.Verdict.State != upstream.Unhealthy || b.FailsOpen() {
		e.AvoidReason, e.AvoidedSince = w.connectFailure.reason, w.connectFailure.since
	}
	count := vote.Decide(p.table.Votes(w.key), p.members, now)
	counted := make(map[string]bool)
	for _, v := range count.Counted {
		counted[v.Origin] = true
		e.Votes = append(e.Votes, ProberVote{v, w.source == Majority})
	}
	for _, v := range p.table.Votes(w.key) {
		if !counted[v.Origin] {
			e.Votes = append(e.Votes, ProberVote{v, false})
		}
	}
	return e
}

// Counters are totals since NewProber.
type Counters struct {
	// Regular probes, and ConnectProbes of backends to which a request could not connect.
	Probes, ConnectProbes uint64
	// Votes received from other nodes, and those that were refused. An unreadable message counts as one.
	Received, Refused uint64
	// Changes between healthy and unhealthy, by what decided them.
	Majority, OwnProbes uint64
	// How often a backend was avoided because a request could not connect to it.
	ConnectFailures uint64
}

type counts struct {
	probes, connectProbes, received, refused, majority, ownProbes, connectFailures atomic.Uint64
}

func (c *counts) countProbe(regular bool) {
	if regular {
		c.probes.Add(1)
		return
	}
	c.connectProbes.Add(1)
}

func (c *counts) countDecision(changed bool, by Source) {
	switch {
	case !changed:
	case by == Majority:
		c.majority.Add(1)
	default:
		c.ownProbes.Add(1)
	}
}

// Counters returns the totals. They are not read atomically together.
func (p *Prober) Counters() Counters {
	c := &p.counts
	return Counters{
		Probes: c.probes.Load(), ConnectProbes: c.connectProbes.Load(), Received: c.received.Load(), Refused: c.refused.Load(),
		Majority: c.majority.Load(), OwnProbes: c.ownProbes.Load(), ConnectFailures: c.connectFailures.Load(),
	}
}
