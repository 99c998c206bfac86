// Package vote lets the nodes of a cluster share health checks. It selects which nodes probe a backend, and counts their votes.
//
// Members selects the probers. A Vote is the opinion of one prober. Encode and Decode define its wire format. Table stores
// received votes, and Decide counts them. A vote is the opinion of one node; a verdict, held by package upstream, is what a node
// acts on. The package has no clock, goroutine, lock or I/O. Callers pass the time and must not call a Table concurrently.
//
// Order of calls: NewTable, Expect for each check of this node, Merge for all received votes, Decide on the result of
// Table.Votes.
package vote

import (
	"bytes"
	"cmp"
	"time"
)

// Probers is the number of nodes that probe one backend. Quorum is how many of them have to agree.
const (
	Probers = 3
	Quorum  = Probers/2 + 1
)

// Slack is the time that a vote may take through the cluster, in addition to half of its Repeat.
const Slack = 2 * time.Second

// Key identifies a check of a backend: a digest of the address, the TLS settings and the check.
type Key [16]byte

// State is the opinion of a prober.
type State uint8

const (
	// Undecided means that there is no vote, or no quorum.
	Undecided State = iota
	// Healthy and Unhealthy are the results of the prober's thresholds.
	Healthy
	Unhealthy
	// Unsure means that the prober's own network seems to be broken. The vote does not count.
	Unsure
)

// String returns the word shown to people.
func (s State) String() string {
	switch s {
	case Healthy:
		return "healthy"
	case Unhealthy:
		return "unhealthy"
	case Unsure:
		return "unsure"
	}
	return "undecided"
}

// Vote is the opinion of one prober on one check. It is a plain value and may be copied.
type Vote struct {
	Key Key
	// The name of the node that voted.
	Origin string
	// Sequence grows with every vote of an origin on a check, also across restarts. The highest counts.
	Sequence uint64
	State    State
	// A short explanation for people, at most MaxReason bytes; may be empty.
	Reason string
	// When State began, by the clock of the origin; whole milliseconds.
	Since time.Time
	// The origin repeats an unchanged vote within this time; whole milliseconds, above 0.
	Repeat time.Duration
	// The latest time at which the vote may have been cast, by the local clock.
	CastAt time.Time
	// The message that carried the vote, signed by its origin, to be passed on to other nodes. Empty: it cannot be passed on.
	Signed string
}

// FreshUntil returns when the vote expires.
func (v Vote) FreshUntil() time.Time { return v.CastAt.Add(v.Repeat + v.Repeat/2 + Slack) }

// newer reports whether a replaces b, a vote of the same origin on the same check. The sequence decides between votes of correct
// nodes. The other fields make the order total, so that the result does not depend on the order of arrival. Of two votes that
// differ only in CastAt, the earlier is more accurate.
func newer(a, b Vote) bool {
	order := cmp.Or(
		cmp.Compare(a.Sequence, b.Sequence),
		cmp.Compare(a.State, b.State),
		cmp.Compare(a.Reason, b.Reason),
		a.Since.Compare(b.Since),
		cmp.Compare(a.Repeat, b.Repeat),
		b.CastAt.Compare(a.CastAt),
	)
	return order > 0
}

// sameContent reports whether two votes differ only in their times, so that a count gives the same result.
func sameContent(a, b Vote) bool { return a.State == b.State && a.Reason == b.Reason }

func compareKeys(a, b Key) int { return bytes.Compare(a[:], b[:]) }
