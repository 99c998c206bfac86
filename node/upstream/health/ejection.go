package health

import (
	"time"

	"github.com/pyserve/pyserve/node/upstream/vote"
)

// PublishEjection notifies other nodes of an outlier ejection. The ejection is sent as a vote on key, which must
// not be a health check's key, and remains valid for about the given duration. A node that suspects a local
// network failure publishes nothing.
func (p *Prober) PublishEjection(key vote.Key, reason string, lasts time.Duration) {
	now := time.Now()
	p.mu.Lock()
	p.updateDistrust(now)
	if p.closed || p.distrust || p.members.Len() < 2 {
		p.mu.Unlock()
		return
	}
	p.sequence = max(p.sequence+1, uint64(now.UnixMicro()))
	v := vote.Vote{
		Key: key, Origin: p.self, Sequence: p.sequence, State: vote.Unhealthy, Reason: shorten(reason, vote.MaxReason),
		Since: now.Truncate(time.Millisecond), Repeat: repeatFor(lasts), CastAt: now,
	}
	votes := []vote.Vote{v}
	p.addVotes(votes, now)
	p.mu.Unlock()
	bytes, _ := vote.Encode(votes, MaxMessage)
	p.send([]message{{votes, bytes}})
}

// repeatFor returns the Vote.Repeat interval that keeps a vote valid for the given duration. A vote is always
// valid for at least vote.Slack.
func repeatFor(lasts time.Duration) time.Duration {
	return max((lasts-vote.Slack)*2/3, time.Millisecond).Truncate(time.Millisecond)
}

// WatchEjections calls changed whenever another node publishes an ejection for key, until UnwatchEjections.
// changed runs with the prober's lock held and must not block or call the prober. Use RemoteEjections for
// earlier ejections.
func (p *Prober) WatchEjections(key vote.Key, changed func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.ejectionWatchers[key] = changed
	p.table.Expect(key)
}

// UnwatchEjections undoes WatchEjections and forgets the ejections for key.
func (p *Prober) UnwatchEjections(key vote.Key) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.ejectionWatchers, key)
	p.table.Forget(key)
}

// RemoteEjections returns the number of other nodes that have currently ejected the backend identified by key,
// and the time at which the last of those ejections expires.
func (p *Prober) RemoteEjections(key vote.Key) (nodes int, until time.Time) {
	now := time.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, v := range p.table.Votes(key) {
		u := v.FreshUntil()
		if v.Origin == p.self || v.State != vote.Unhealthy || !now.Before(u) || !p.members.Has(v.Origin) {
			continue
		}
		nodes++
		if u.After(until) {
			until = u
		}
	}
	return nodes, until
}
