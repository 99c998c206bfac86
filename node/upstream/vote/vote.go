// Package vote lets the nodes of a cluster share health checks. [Members] selects the nodes that probe a
// backend, a [Vote] is one prober's result, [Table] stores votes, and [Decide] counts them to yield a
// verdict. [Encode] and [Decode] define the wire format.
//
// The package has no clock, goroutines or I/O. Callers pass the time and must serialize access to a Table.
package vote

import (
	"bytes"
	"cmp"
	"time"
)

// Probers is the number of nodes that probe a backend, and Quorum the number that must agree.
const (
	Probers = 3
	Quorum  = Probers/2 + 1
)

// Slack is the allowance for propagation delay. A vote expires 1.5 times its Repeat interval plus Slack after it
// is cast.
const Slack = 2 * time.Second

// Key identifies a backend's health check. It is a digest of the address, TLS settings and check.
type Key [16]byte

// State is a prober's assessment of a backend.
type State uint8

const (
	// Undecided means that there is no vote, or no quorum.
	Undecided State = iota
	// Healthy and Unhealthy are the states that the prober derives from the health check's thresholds.
	Healthy
	Unhealthy
	// Unsure means that the prober suspects a problem with its own network. The vote does not count.
	Unsure
)

// String returns the display name.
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

// Vote is one prober's result for one health check. It may be copied.
type Vote struct {
	Key Key
	// Origin is the name of the voting node.
	Origin string
	// Sequence orders a node's votes on a health check and increases even across restarts. The vote with the
	// highest Sequence wins.
	Sequence uint64
	State    State
	// Reason is an optional explanation of at most MaxReason bytes.
	Reason string
	// Since is the time of the last State change according to the origin's clock, with millisecond precision.
	Since time.Time
	// Repeat is the interval at which the origin republishes the vote, in whole milliseconds. It is positive.
	Repeat time.Duration
	// CastAt is the latest time at which the vote may have been cast, on the local clock.
	CastAt time.Time
	// Signed is the signed message that carried the vote, or "" if it cannot be relayed.
	Signed string
}

// FreshUntil returns when the vote expires.
func (v Vote) FreshUntil() time.Time { return v.CastAt.Add(v.Repeat + v.Repeat/2 + Slack) }

// newer reports whether a supersedes b, a vote from the same origin on the same health check. Votes are ordered
// by Sequence, with the other fields as tiebreakers, so that arrival order does not matter. The earlier of two
// CastAt values is more accurate.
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

// sameContent reports whether two votes have the same state and reason.
func sameContent(a, b Vote) bool { return a.State == b.State && a.Reason == b.Reason }

func compareKeys(a, b Key) int { return bytes.Compare(a[:], b[:]) }
