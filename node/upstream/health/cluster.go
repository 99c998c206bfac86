package health

import (
	"container/list"
	"errors"
	"iter"
	"slices"
	"time"

	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/upstream/vote"
)

const (
	// MaxMessage is the maximum size of a message to other nodes, in bytes. Gossip carries that much, and the longest vote fits.
	MaxMessage = 560
	// tidyInterval is the time between two calls of Table.Tidy.
	tidyInterval = time.Minute
	// maxAhead bounds how far another node's clock may be ahead. A vote from further in the future could not be replaced for too
	// long.
	maxAhead = 24 * time.Hour
	// With more than maxFrequentChecks failing backends, the node checks only once in distrustInterval whether to distrust
	// itself.
	distrustInterval  = 250 * time.Millisecond
	maxFrequentChecks = 64
)

// role is why a node probes a backend.
type role uint8

const (
	idle role = iota
	prober
	handingOver // continues for a while after its duty has moved
	standIn     // replaces silent probers
	forItself   // there are too few nodes for a quorum
)

// String returns the words shown to people.
func (r role) String() string {
	switch r {
	case prober:
		return "on duty"
	case handingOver:
		return "duty has moved"
	case standIn:
		return "stands in"
	case forItself:
		return "probes for itself"
	}
	return "listens"
}

// clusterState is the part of a Prober that concerns other nodes. Prober.mu guards it.
type clusterState struct {
	members          vote.Members
	quorumSince      time.Time // since when there are enough nodes for a quorum
	table            *vote.Table
	tidied           time.Time
	sequence         uint64
	ejectionWatchers map[vote.Key]func() // by WatchEjections
	published        *list.List          // of *watch: published votes, the oldest first
	pending          []*watch            // votes to be published
	publishBy        time.Time           // when to publish the pending votes at the latest
	lastPublished    time.Time           // when votes were last published
	urgent           bool                // some pending votes should not wait
	lastUrgent       time.Time           // when urgent votes were last published
	urgentPause      time.Duration       // the minimum time between two publications of urgent votes
	passing          int                 // the number of backends whose newest probe succeeded
	failing          map[*watch]bool
	// distrust: all probes fail, but not those of other nodes, so this node's own network may be broken. distrustChecked is when
	// that was last checked.
	distrust        bool
	distrustChecked time.Time
}

func newClusterState() clusterState {
	return clusterState{table: vote.NewTable(), ejectionWatchers: make(map[vote.Key]func()), published: list.New(), failing: make(map[*watch]bool)}
}

// SetMembers sets the names of the cluster's nodes. This node is always a member, listed or not. The duties to probe move at
// once. It does nothing if Options.Self is empty.
func (p *Prober) SetMembers(names []string) {
	if p.self == "" {
		return
	}
	members := vote.NewMembers(append(slices.Clone(names), p.self))
	p.mu.Lock()
	defer p.mu.Unlock()
	if members.Equal(p.members) {
		return
	}
	if p.members.Len() < vote.Probers && members.Len() >= vote.Probers {
		p.quorumSince = time.Now()
	}
	p.members = members
	for _, w := range p.watches {
		w.wakeUp()
	}
}

// Received is a message from another node.
type Received struct {
	// From is the node that sent it. The caller has verified the signature.
	From string
	// Payload is what the sender passed to Options.Publish.
	Payload []byte
	// Age is the minimum time since it was sent.
	Age time.Duration
	// Signed is the message with its signature, which SyncMessages passes on. Empty: it cannot be passed on.
	Signed string
}

// Receive adds the votes of another node. An error means that some or all of them were refused; the others are used.
func (p *Prober) Receive(m Received) error {
	now := time.Now()
	votes, err := vote.Decode(m.From, m.Payload, now.Add(-m.Age))
	if err != nil {
		p.counts.refused.Add(1)
		return err
	}
	p.counts.received.Add(uint64(len(votes)))
	if len(votes) > 0 && votes[0].Sequence > uint64(now.Add(maxAhead).UnixMicro()) {
		p.counts.refused.Add(uint64(len(votes)))
		return errClockAhead
	}
	for i := range votes {
		votes[i].Signed = m.Signed
	}
	if n := p.merge(votes, now); n > 0 {
		p.counts.refused.Add(uint64(n))
		return errTooManyUnknown
	}
	return nil
}

var (
	errClockAhead     = errors.New("the sender's clock is more than a day ahead")
	errTooManyUnknown = errors.New("too many votes on checks that this node does not know")
)

// merge adds votes and returns how many were refused because the table is full.
func (p *Prober) merge(votes []vote.Vote, now time.Time) (refused int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, v := range votes {
		if v.Origin == p.self { // from before a restart, perhaps with a clock that was ahead
			p.sequence = max(p.sequence, v.Sequence)
		}
	}
	refused = p.addVotes(votes, now)
	if now.Sub(p.tidied) >= tidyInterval {
		p.tidied = now
		p.table.Tidy(now)
	}
	return refused
}

// addVotes adds votes to the table and wakes the goroutines that they concern. This node's own votes count like any other. The
// caller holds mu.
func (p *Prober) addVotes(votes []vote.Vote, now time.Time) (refused int) {
	changed, refused := p.table.Merge(votes, now)
	for _, key := range changed {
		if w := p.byKey[key]; w != nil {
			w.wakeUp()
		} else if notify := p.ejectionWatchers[key]; notify != nil {
			notify()
		}
	}
	return refused
}

// SyncMessages returns the signed messages that have a fresh vote, and their ages, for a node that has received none of them.
// Messages with unhealthy or unsure votes come first. Not all messages may fit into an exchange, so each call starts at a random
// position.
func (p *Prober) SyncMessages() iter.Seq2[string, time.Duration] {
	now := time.Now()
	p.mu.Lock()
	urgent, others := p.table.Messages(now)
	p.mu.Unlock()
	all := slices.Concat(p.rotate(urgent), p.rotate(others))
	return func(yield func(string, time.Duration) bool) {
		for _, m := range all {
			if !yield(m.Message, now.Sub(m.CastAt)) {
				return
			}
		}
	}
}

// rotate returns messages beginning at a random position.
func (p *Prober) rotate(messages []vote.SignedMessage) []vote.SignedMessage {
	if len(messages) == 0 {
		return nil
	}
	start := int(p.random(time.Duration(len(messages))))
	return slices.Concat(messages[start:], messages[:start])
}

// votersOn returns how many nodes can say how w is, including this one. The caller holds mu.
func (p *Prober) votersOn(w *watch) int {
	if w.local {
		return 1
	}
	return max(1, p.members.Len())
}

// inputsFor returns the facts about w for probeState.step, and the connect failure of this node's own requests.
func (p *Prober) inputsFor(w *watch, own upstream.Verdict, now time.Time) (inputs, connectFailure) {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := inputs{now: now, own: own, members: p.votersOn(w)}
	if s.alone() {
		return s, w.connectFailure
	}
	s.rank, _ = p.members.Rank(w.key, p.self)
	s.count = vote.Decide(p.table.Votes(w.key), p.members, now)
	for _, v := range s.count.Counted {
		if rank, _ := p.members.Rank(w.key, v.Origin); rank < s.rank {
			s.rankedBefore++
		}
	}
	return s, w.connectFailure
}

// nextProbe returns when to probe again, after a probe that started at begin.
func (p *Prober) nextProbe(w *watch, begin time.Time) time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.votersOn(w) < 2 {
		return begin.Add(p.jitter(w.interval))
	}
	rank, _ := p.members.Rank(w.key, p.self)
	return slot(begin, w.interval, w.key, rank).Add(p.random(min(w.interval/20, maxJitter) + 1))
}

// recordResult records the result of a regular probe.
func (p *Prober) recordResult(w *watch, reached bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	w.probed = time.Now()
	r := failed
	if reached {
		r = passed
	}
	p.setLatest(w, r)
}

// failingCount returns how many backends failed their newest probe here.
func (p *Prober) failingCount() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.failing)
}

// takeServed reports whether Served was called since the last takeServed.
func (p *Prober) takeServed(w *watch) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	served := w.served
	w.served = false
	return served
}

// stopProbing forgets the results of w's probes.
func (p *Prober) stopProbing(w *watch) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.setLatest(w, unprobed)
	p.stopRepeating(w)
}

// stopRepeating stops repeating the vote on w. The caller holds mu.
func (p *Prober) stopRepeating(w *watch) {
	w.published, w.ownVerdict, w.pending = publishedVote{}, upstream.Verdict{}, false
	if w.element != nil {
		p.published.Remove(w.element)
		w.element = nil
	}
}

// setLatest is called with mu held.
func (p *Prober) setLatest(w *watch, r result) {
	if w.local { // it says nothing about the network
		w.latest = r
		return
	}
	if w.latest == passed {
		p.passing--
	}
	delete(p.failing, w)
	switch w.latest = r; r {
	case passed:
		p.passing++
	case failed:
		p.failing[w] = true
	}
}

// updateDistrust checks whether this node has to distrust itself. If that changes, its votes change too, and are published. The
// caller holds mu.
func (p *Prober) updateDistrust(now time.Time) {
	if p.passing == 0 && len(p.failing) > maxFrequentChecks && now.Sub(p.distrustChecked) < distrustInterval {
		return
	}
	p.distrustChecked = now
	distrusts := p.distrusts(now)
	if distrusts == p.distrust {
		return
	}
	p.distrust = distrusts
	if distrusts {
		p.logger.Warn("all health probes of this node fail, but those of other nodes succeed: its votes no longer count")
	} else {
		p.logger.Info("votes of this node count again")
	}
	for e := p.published.Front(); e != nil; e = e.Next() {
		if w := e.Value.(*watch); p.voteChanged(w) {
			p.enqueue(w, p.urgentBy(now))
		}
	}
}

// distrusts reports whether this node's own network seems to be broken: all its probes fail, for at least two addresses, while
// other nodes report more than half of these backends as healthy. Backends with unsure votes count as reported: otherwise a few
// old healthy votes would keep all nodes unsure after all backends have failed. The caller holds mu.
func (p *Prober) distrusts(now time.Time) bool {
	if p.passing > 0 {
		return false
	}
	addresses := make(map[string]bool)
	reported, alive := 0, 0
	for w := range p.failing {
		addresses[w.backend.Address()] = true
		voted, healthy := false, false
		for _, v := range p.table.Votes(w.key) {
			if v.Origin != p.self && p.members.Has(v.Origin) && now.Before(v.FreshUntil()) {
				voted, healthy = true, healthy || v.State == vote.Healthy
			}
		}
		if voted {
			reported++
		}
		if healthy {
			alive++
		}
	}
	return len(addresses) >= 2 && alive > reported/2
}

// roleOf is called with mu held.
func (p *Prober) roleOf(w *watch, s *probeState) role {
	switch {
	case s.onDuty && p.votersOn(w) < vote.Probers:
		return forItself
	case s.onDuty:
		return prober
	case !s.overlapUntil.IsZero():
		return handingOver
	case s.standingIn:
		return standIn
	}
	return idle
}

// connectFailureOf returns the current connect failure of w.
func (p *Prober) connectFailureOf(w *watch) connectFailure {
	p.mu.Lock()
	defer p.mu.Unlock()
	return w.connectFailure
}

// clearConnectFailure ends a connect failure, unless a newer one has replaced it.
func (p *Prober) clearConnectFailure(w *watch, f connectFailure) {
	p.mu.Lock()
	if w.connectFailure == f {
		w.connectFailure = connectFailure{}
	}
	p.mu.Unlock()
	w.applyAvoid(p)
}
