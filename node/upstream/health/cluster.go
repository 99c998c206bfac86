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
	// MaxMessage is the maximum gossip message size in bytes. It is large enough for any single vote.
	MaxMessage = 560
	// tidyInterval is the interval between calls to Table.Tidy.
	tidyInterval = time.Minute
	// maxAhead is the maximum forward clock skew accepted from another node. A vote dated further in the future
	// would block that node's later votes for too long.
	maxAhead = 24 * time.Hour
	// With more than maxFrequentChecks failing backends, the node reevaluates whether to distrust its own probes
	// at most once per distrustInterval.
	distrustInterval  = 250 * time.Millisecond
	maxFrequentChecks = 64
	// With more than manyChecks health checks, probes start together at multiples of probeTick, because waking the
	// process costs more than a probe.
	manyChecks = 100
	probeTick  = 40 * time.Millisecond
	// voteTime is the estimated time for gossip to deliver the votes on one health check to 100 nodes. It is
	// added once per check when many checks are created at once.
	voteTime = 3 * time.Millisecond
)

// role is a node's part in probing a backend.
type role uint8

const (
	idle role = iota
	prober
	handingOver // keeps probing briefly after reassignment
	standIn     // replaces a silent prober
	forItself   // probes independently; too few nodes for a quorum
)

// String returns the display name.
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

// clusterState is the Prober state shared with other nodes. It is guarded by Prober.mu.
type clusterState struct {
	members          vote.Members
	quorumSince      time.Time // when the cluster became large enough for a quorum
	votesDue         time.Time // when the votes on all checks added so far should have arrived
	lastReceived     time.Time // when another node's votes last arrived
	table            *vote.Table
	tidied           time.Time
	sequence         uint64
	ejectionWatchers map[vote.Key]func() // see WatchEjections
	published        *list.List          // holds *watch values, least recently published first
	pending          []*watch            // votes to be published
	publishBy        time.Time           // deadline for publishing the pending votes
	lastPublished    time.Time           // when votes were last published
	urgent           bool                // some pending votes are urgent
	lastUrgent       time.Time           // when urgent votes were last published
	urgentPause      time.Duration       // minimum interval between urgent publications
	passing          int                 // number of backends whose last probe succeeded
	failing          map[*watch]bool
	// distrust is set if all local probes fail while other nodes' succeed, which suggests a local network
	// problem. distrustChecked is when it was last evaluated.
	distrust        bool
	distrustChecked time.Time
}

func newClusterState() clusterState {
	return clusterState{
		table: vote.NewTable(), ejectionWatchers: make(map[vote.Key]func()),
		published: list.New(), failing: make(map[*watch]bool),
	}
}

// SetMembers sets the cluster's node names and immediately reassigns probing duties. This node is always
// included. It does nothing if Options.Self is empty.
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
		w.task.wakeUp()
	}
}

// Received is a health vote message received from another node.
type Received struct {
	// From is the sender. The caller has verified its signature.
	From string
	// Payload is the message that the sender passed to Options.Publish.
	Payload []byte
	// Age is a lower bound on the time since the message was sent.
	Age time.Duration
	// Signed is the signed message for SyncMessages to relay, or "" if it cannot be relayed.
	Signed string
}

// Receive merges another node's votes. An error means that some or all of the votes were rejected; the remaining
// votes still take effect.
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
	errClockAhead     = errors.New("sender's clock is more than a day ahead")
	errTooManyUnknown = errors.New("too many votes on unknown health checks")
)

// merge adds votes to the vote table and returns the number of votes rejected because the table is full.
func (p *Prober) merge(votes []vote.Vote, now time.Time) (refused int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, v := range votes {
		if v.Origin == p.self { // cast before a restart, possibly with a fast clock
			p.sequence = max(p.sequence, v.Sequence)
		}
	}
	p.lastReceived = now
	refused = p.addVotes(votes, now)
	if now.Sub(p.tidied) >= tidyInterval {
		p.tidied = now
		p.table.Tidy(now)
	}
	return refused
}

// addVotes adds local or remote votes to the table, wakes the affected watches, and returns the number of votes
// that the table rejected. The caller holds mu.
func (p *Prober) addVotes(votes []vote.Vote, now time.Time) (refused int) {
	changed, refused := p.table.Merge(votes, now)
	for _, key := range changed {
		if w := p.byKey[key]; w != nil {
			w.task.wakeUp()
		} else if notify := p.ejectionWatchers[key]; notify != nil {
			notify()
		}
	}
	return refused
}

// SyncMessages returns the signed messages that contain a fresh vote, with their ages, for a full state sync.
// Messages with unhealthy or unsure votes come first. Each call starts at a random position, since the sync
// may not have room for all of them.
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

// rotate rotates messages by a random offset.
func (p *Prober) rotate(messages []vote.SignedMessage) []vote.SignedMessage {
	if len(messages) == 0 {
		return nil
	}
	start := int(p.random(time.Duration(len(messages))))
	return slices.Concat(messages[start:], messages[:start])
}

// expectVotes registers a new health check in the vote table and extends the deadline for receiving its votes.
// The caller holds mu.
func (p *Prober) expectVotes(key vote.Key, now time.Time) {
	p.table.Expect(key)
	if earliest := now.Add(-firstVote); p.votesDue.Before(earliest) { // the grace period covers a small burst
		p.votesDue = earliest
	}
	p.votesDue = now.Add(min(p.votesDue.Sub(now)+voteTime, time.Duration(len(p.watches))*voteTime))
}

// votersOn returns the number of nodes that can vote on w, including this one. The caller holds mu.
func (p *Prober) votersOn(w *watch) int {
	if w.local {
		return 1
	}
	return max(1, p.members.Len())
}

// inputsFor returns the inputs to probeState.step for w, and the backend's current connect failure.
func (p *Prober) inputsFor(w *watch, own upstream.Verdict, now time.Time) (inputs, connectFailure) {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := inputs{now: now, own: own, members: p.votersOn(w)}
	if s.alone() {
		return s, w.connectFailure
	}
	if now.Sub(p.lastReceived) <= vote.Slack { // otherwise gossip is silent, not congested
		s.backlog = max(0, p.votesDue.Sub(now))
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

// nextProbe returns the next probe time, given the start of the previous probe.
func (p *Prober) nextProbe(w *watch, begin time.Time, first bool) (next time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	many := len(p.watches) > manyChecks
	switch {
	case p.votersOn(w) >= 2:
		rank, _ := p.members.Rank(w.key, p.self)
		next = slot(begin, w.interval, w.key, rank).Add(p.random(min(w.interval/20, maxJitter) + 1))
	case first && many: // jitter alone would repeat the initial burst for minutes
		next = begin.Add(w.interval - p.random(w.interval))
	default:
		next = begin.Add(p.jitter(w.interval))
	}
	if many && w.interval >= 20*probeTick {
		next = next.Add(probeTick - time.Duration(next.UnixNano())%probeTick)
	}
	return next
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

// failingCount returns the number of backends whose last local probe failed.
func (p *Prober) failingCount() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.failing)
}

// watchCount returns the number of watched backends.
func (p *Prober) watchCount() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.watches)
}

// takeServed reports whether Served was called for w, and clears the flag.
func (p *Prober) takeServed(w *watch) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	served := w.served
	w.served = false
	return served
}

// stopProbing discards w's probe results.
func (p *Prober) stopProbing(w *watch) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.setLatest(w, unprobed)
	p.stopRepeating(w)
}

// stopRepeating stops republishing this node's vote for w's backend. The caller holds mu.
func (p *Prober) stopRepeating(w *watch) {
	w.published, w.ownVerdict, w.pending = publishedVote{}, upstream.Verdict{}, false
	if w.element != nil {
		p.published.Remove(w.element)
		w.element = nil
	}
}

// setLatest records w's latest probe result. The caller holds mu.
func (p *Prober) setLatest(w *watch, r result) {
	if w.local { // these results do not reflect network health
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

// updateDistrust reevaluates whether this node distrusts its own probe results, and republishes the affected
// votes if the outcome changes. The caller holds mu.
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
		p.logger.Warn("all local health probes are failing while peers' probes succeed; withdrawing this node's votes")
	} else {
		p.logger.Info("this node's votes count again")
	}
	for e := p.published.Front(); e != nil; e = e.Next() {
		if w := e.Value.(*watch); p.voteChanged(w) {
			p.enqueue(w, p.urgentBy(now))
		}
	}
}

// distrusts reports whether the local network seems broken: all local probes fail, for at least two
// addresses, while other nodes report more than half of those backends healthy. Unsure votes count as
// reports; otherwise a few old healthy votes would keep all nodes unsure after a total outage. The caller
// holds mu.
func (p *Prober) distrusts(now time.Time) bool {
	if p.passing > 0 {
		return false
	}
	addresses := make(map[string]bool)
	reported, alive := 0, 0
	for w := range p.failing {
		addresses[w.backend.Endpoint()] = true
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

// roleOf returns this node's role in health checking w's backend. The caller holds mu.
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

// clearConnectFailure clears f, unless a newer failure has replaced it.
func (p *Prober) clearConnectFailure(w *watch, f connectFailure) {
	p.mu.Lock()
	if w.connectFailure == f {
		w.connectFailure = connectFailure{}
	}
	p.mu.Unlock()
	w.applyAvoid(p)
}
