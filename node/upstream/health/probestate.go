package health

import (
	"encoding/binary"
	"time"

	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/upstream/vote"
)

// Source is what a verdict is based on.
type Source uint8

const (
	// Nothing: there is no verdict yet.
	Nothing Source = iota
	// NoCheck: the backend has no health check.
	NoCheck
	// Majority: a quorum of the probers agrees.
	Majority
	// OwnProbes: the probes of this node decide. There are too few nodes for a quorum, or there was none for too long.
	OwnProbes
	// Kept: there is no quorum at the moment, and the last verdict stands.
	Kept
)

// String returns the word shown to people.
func (s Source) String() string {
	switch s {
	case NoCheck:
		return "no check"
	case Majority:
		return "majority"
	case OwnProbes:
		return "own probes"
	case Kept:
		return "kept"
	}
	return "nothing"
}

const (
	// overlapIntervals is how many intervals a prober continues after its duty has moved to another node.
	overlapIntervals = 2
	// standInStep staggers the nodes that miss a quorum at the same time: nodes with a higher rank start first, and their votes can arrive.
	// maxStandInSteps bounds the delay.
	standInStep     = 500 * time.Millisecond
	maxStandInSteps = 10
	// firstProbe bounds the time to the first probe. firstVote is how long its result takes to reach all nodes.
	firstProbe = time.Second
	firstVote  = time.Second
)

// inputs are the facts about one backend on which a probeState decides.
type inputs struct {
	now time.Time
	// The number of nodes, including this one, and this node's rank for the check, beginning with 0.
	members, rank int
	count         vote.Count
	// How many of the counted votes come from nodes with a higher rank.
	rankedBefore int
	// The result of this node's own probes; Unknown: none yet.
	own upstream.Verdict
}

// probeState decides for one backend whether this node probes it, and which verdict holds. It has no clock and no lock: one
// goroutine calls it and passes the time.
type probeState struct {
	interval time.Duration
	verdict  upstream.Verdict
	source   Source

	noQuorumSince time.Time // zero: there is a quorum
	overlapUntil  time.Time // the node continues to probe until then, though its duty has moved
	standingIn    bool      // probes in place of silent nodes
	onDuty        bool
}

// alone reports whether there are too few nodes for a quorum.
func (in inputs) alone() bool { return in.members < vote.Probers }

// step updates the state. It returns whether the node has to probe, and when to call step again if nothing changes before; zero:
// never.
func (s *probeState) step(in inputs) (probing bool, until time.Time) {
	s.trackQuorum(in)
	probing, until = s.updateDuty(in)
	s.decide(in)
	if !in.count.Until.IsZero() && (until.IsZero() || in.count.Until.Before(until)) {
		until = in.count.Until
	}
	if own := s.noQuorumSince.Add(s.gracePeriod()); !s.noQuorumSince.IsZero() && in.now.Before(own) && (until.IsZero() || own.Before(until)) {
		until = own
	}
	return probing, until
}

// trackQuorum records since when there is no quorum.
func (s *probeState) trackQuorum(in inputs) {
	switch {
	case in.count.State != vote.Undecided:
		s.noQuorumSince = time.Time{}
	case s.noQuorumSince.IsZero():
		s.noQuorumSince = in.now
	}
}

// gracePeriod is how long a node without a quorum waits before it uses its own probes. It is short for a backend without a
// verdict, because such a backend gets traffic.
func (s *probeState) gracePeriod() time.Duration {
	if s.verdict.State == upstream.Unknown {
		return min(s.interval, firstProbe) + firstVote
	}
	return s.interval + vote.Slack
}

// updateDuty returns whether the node has to probe, and until when that is certain; zero: until something changes.
func (s *probeState) updateDuty(in inputs) (probing bool, until time.Time) {
	if in.alone() || in.rank < vote.Probers {
		s.overlapUntil, s.standingIn, s.onDuty = time.Time{}, false, true
		return true, time.Time{}
	}
	if s.onDuty {
		s.onDuty, s.overlapUntil = false, in.now.Add(overlapIntervals*s.interval)
	}
	if in.now.Before(s.overlapUntil) {
		return true, s.overlapUntil
	}
	if !s.overlapUntil.IsZero() {
		s.overlapUntil, s.standingIn = time.Time{}, true
	}
	if s.standingIn {
		s.standingIn = in.rankedBefore < vote.Probers
	}
	if s.standingIn || s.noQuorumSince.IsZero() {
		return s.standingIn, time.Time{}
	}
	steps := min(in.rank-vote.Probers, maxStandInSteps)
	turn := s.noQuorumSince.Add(s.gracePeriod() + time.Duration(steps)*standInStep)
	if in.now.Before(turn) {
		return false, turn
	}
	s.standingIn = true
	return true, time.Time{}
}

// decide updates the verdict.
func (s *probeState) decide(in inputs) {
	before := s.verdict.State
	switch {
	case in.alone():
		s.setVerdict(in.own, OwnProbes, in.now)
	case in.count.State == vote.Healthy:
		s.setVerdict(upstream.Verdict{State: upstream.Healthy, Reason: in.count.Reason}, Majority, in.now)
	case in.count.State == vote.Unhealthy:
		s.setVerdict(upstream.Verdict{State: upstream.Unhealthy, Reason: in.count.Reason}, Majority, in.now)
	case before == upstream.Unknown, !in.now.Before(s.noQuorumSince.Add(s.gracePeriod())):
		s.setVerdict(in.own, OwnProbes, in.now)
	case s.source != Nothing:
		s.source = Kept
	}
}

// setVerdict replaces the verdict. If v is Unknown, the last verdict stays.
func (s *probeState) setVerdict(v upstream.Verdict, source Source, now time.Time) {
	if v.State == upstream.Unknown {
		if s.source != Nothing {
			s.source = Kept
		}
		return
	}
	v.Since = s.verdict.Since
	if v.State != s.verdict.State {
		v.Since = now
	}
	s.verdict, s.source = v, source
}

// maxJitter bounds the jitter of probes, which is a twentieth of the interval. A late probe delays the detection of a failure.
const maxJitter = 250 * time.Millisecond

// slot returns the next time after now at which the prober with this rank has to probe. The probers of a backend take turns at a
// third of the interval, so a failure is detected sooner. The slots follow the wall clock. If the clocks of two nodes differ, the
// probes are spaced unevenly, but none comes later than its interval.
func slot(now time.Time, interval time.Duration, key vote.Key, rank int) time.Time {
	phase := time.Duration(binary.BigEndian.Uint64(key[:8])%uint64(interval)) + interval*time.Duration(rank%vote.Probers)/vote.Probers
	since := (time.Duration(now.UnixNano()%int64(interval)) - phase%interval + interval) % interval
	return now.Add(interval - since)
}
