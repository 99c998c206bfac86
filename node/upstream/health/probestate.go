package health

import (
	"encoding/binary"
	"time"

	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/upstream/vote"
)

// Basis identifies how a health verdict was determined.
type Basis uint8

const (
	// Nothing means that there is no verdict yet.
	Nothing Basis = iota
	// NoCheck means that the backend has no health check.
	NoCheck
	// Majority means that a quorum of probers agrees.
	Majority
	// OwnProbes means that the verdict is based on local probes, because they fail, or because the cluster is
	// too small or has lacked a quorum beyond the grace period.
	OwnProbes
	// Kept means that the previous verdict is retained because there is no quorum.
	Kept
)

// String returns the display name.
func (s Basis) String() string {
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
	// overlapIntervals is the number of health check intervals for which a node keeps probing after the check is
	// reassigned to another node.
	overlapIntervals = 2
	// standInStep is the delay per rank before a node takes over for a silent prober, so that one stand-in's
	// vote arrives before the next stand-in starts probing. maxStandInSteps bounds the total delay.
	standInStep     = 500 * time.Millisecond
	maxStandInSteps = 10
	// firstProbe is the maximum delay of the first probe. firstVote is the time allowed for its result to
	// reach all nodes.
	firstProbe = time.Second
	firstVote  = time.Second
)

// inputs holds the arguments to probeState.step.
type inputs struct {
	now time.Time
	// members is the cluster size, and rank this node's 0-based rank for the check.
	members, rank int
	count         vote.Count
	// rankedBefore is the number of counted votes from higher-ranked nodes.
	rankedBefore int
	// own is the local verdict, or Unknown if there is none yet.
	own upstream.Verdict
	// backlog estimates how long gossip needs to deliver the votes that are already due.
	backlog time.Duration
}

// probeState decides whether this node probes a backend and which verdict applies. It has no clock and is not
// safe for concurrent use.
type probeState struct {
	interval time.Duration
	verdict  upstream.Verdict
	basis    Basis

	noQuorumSince time.Time     // zero while there is a quorum
	backlog       time.Duration // the backlog at the end of the grace period
	graceOver     bool          // the grace period has ended, so backlog is final
	overlapUntil  time.Time     // when to stop probing after reassignment
	standingIn    bool          // this node replaces a silent prober
	onDuty        bool
	eager         bool // clients are waiting: probe regardless of rank until there is a verdict
}

// alone reports whether there are too few nodes for a quorum.
func (in inputs) alone() bool { return in.members < vote.Probers }

// step updates the state and reports whether to probe. If until is non-zero, the caller must call step again at
// that time, even if the inputs are unchanged.
func (s *probeState) step(in inputs) (probing bool, until time.Time) {
	s.trackQuorum(in)
	probing, until = s.updateDuty(in)
	s.decide(in)
	probing = probing || s.eager && s.verdict.State == upstream.Unknown
	if !in.count.Until.IsZero() && (until.IsZero() || in.count.Until.Before(until)) {
		until = in.count.Until
	}
	own := s.noQuorumSince.Add(s.gracePeriod())
	if !s.noQuorumSince.IsZero() && in.now.Before(own) && (until.IsZero() || own.Before(until)) {
		until = own
	}
	return probing, until
}

// trackQuorum updates noQuorumSince and the backlog.
func (s *probeState) trackQuorum(in inputs) {
	switch {
	case in.count.State != vote.Undecided:
		s.noQuorumSince = time.Time{}
	case s.noQuorumSince.IsZero():
		s.noQuorumSince, s.backlog, s.graceOver = in.now, 0, false
	case !s.graceOver:
		s.backlog, s.graceOver = in.backlog, !in.now.Before(s.noQuorumSince.Add(s.gracePeriod()))
	}
}

// gracePeriod returns how long to wait for a quorum before falling back to local probes. The period is short for
// a backend without a verdict, because such a backend receives traffic.
func (s *probeState) gracePeriod() time.Duration {
	if s.verdict.State == upstream.Unknown {
		return min(s.interval, firstProbe) + firstVote
	}
	return s.interval + vote.Slack
}

// updateDuty reports whether this node should probe the backend. until, if non-zero, is when to reevaluate.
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
	// Votes that are merely delayed in the gossip queue must not trigger stand-in probers, whose own votes would
	// lengthen the queue.
	steps := time.Duration(min(in.rank-vote.Probers, maxStandInSteps))
	turn := s.noQuorumSince.Add(s.gracePeriod() + s.backlog + steps*(standInStep+s.backlog/4))
	if in.now.Before(turn) {
		return false, turn
	}
	s.standingIn = true
	return true, time.Time{}
}

// decide updates the backend's health verdict.
func (s *probeState) decide(in inputs) {
	before := s.verdict.State
	switch {
	case in.alone():
		s.setVerdict(in.own, OwnProbes, in.now)
	case in.own.State == upstream.Unhealthy && in.count.State != vote.Unhealthy:
		s.setVerdict(in.own, OwnProbes, in.now) // the others may reach a backend that this node cannot
	case in.count.State == vote.Healthy:
		s.setVerdict(upstream.Verdict{State: upstream.Healthy, Reason: in.count.Reason}, Majority, in.now)
	case in.count.State == vote.Unhealthy:
		s.setVerdict(upstream.Verdict{State: upstream.Unhealthy, Reason: in.count.Reason}, Majority, in.now)
	case before == upstream.Unknown, !in.now.Before(s.noQuorumSince.Add(s.gracePeriod())):
		s.setVerdict(in.own, OwnProbes, in.now)
	case s.basis != Nothing:
		s.basis = Kept
	}
}

// setVerdict replaces the verdict, unless v is Unknown.
func (s *probeState) setVerdict(v upstream.Verdict, basis Basis, now time.Time) {
	if v.State == upstream.Unknown {
		if s.basis != Nothing {
			s.basis = Kept
		}
		return
	}
	v.Since = s.verdict.Since
	if v.State != s.verdict.State {
		v.Since = now
	}
	s.verdict, s.basis = v, basis
}

// maxJitter caps probe jitter, which is otherwise 5% of the interval, because late probes delay failure
// detection.
const maxJitter = 250 * time.Millisecond

// slot returns the next probe time after now for the given rank. A backend's probers are a third of an
// interval apart, to detect failures sooner. Slots follow the wall clock: skew spaces them unevenly, but
// never delays a probe beyond its interval.
func slot(now time.Time, interval time.Duration, key vote.Key, rank int) time.Time {
	phase := time.Duration(binary.BigEndian.Uint64(key[:8])%uint64(interval)) +
		interval*time.Duration(rank%vote.Probers)/vote.Probers
	since := (time.Duration(now.UnixNano()%int64(interval)) - phase%interval + interval) % interval
	return now.Add(interval - since)
}
