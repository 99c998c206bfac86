// Package waves rolls a revision out to a growing share of the nodes, and rolls it back if they perform worse
// than the others.
//
// [Policy.Next] makes every decision, as a pure function of a [Snapshot]. [Runner] builds the snapshots and
// executes the decisions on the leader. [Tracker] exposes the stored rollout on every control node. Package
// evidence implements the statistical comparison.
package waves

import (
	"context"
	"time"

	"github.com/pyserve/pyserve/control/journal"
	"github.com/pyserve/pyserve/control/judge"
	"github.com/pyserve/pyserve/control/nodes"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/replication"
	"github.com/pyserve/pyserve/control/store"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// Epochs allocates and starts release epochs. Nodes follow a release from a higher epoch regardless of its
// revision number.
type Epochs interface {
	Next() uint64
	Begin(ctx context.Context, epoch uint64) error
	Sign(epoch uint64, revision *store.Snapshot) *fleetv1.Release
	// NewestServed returns the newest release that a node serves, or nil.
	NewestServed() *fleetv1.Release
}

// Activator changes the active revision.
type Activator interface {
	// Activate activates a rollout's revision.
	Activate(ctx context.Context, r *storev1.Rollout, target *fleet.Target, document []byte) error
	// FollowStore sets the fleet's target to the active revision.
	FollowStore()
}

// Options configure a [Runner].
type Options struct {
	// Name identifies this control node in the audit trail.
	Name       string
	Leadership *replication.Leadership
	Presence   *nodes.Presence
	Epochs     Epochs
	Activator  Activator
	Journal    *journal.Journal
	// Members returns the gossip members, or nil if gossip is off.
	Members func() []replication.Member
	// Samples returns the counters of the named nodes.
	Samples func(ctx context.Context, names []string) map[string]*fleetv1.Sample
	// Interval is the time between samples. Zero means one second.
	Interval time.Duration
	// NewComparison returns a function that accumulates and evaluates one rollout's samples. If NewComparison is
	// nil, the comparison in package judge is used.
	NewComparison func() func([]judge.Sample) judge.Result
	Now           func() time.Time
}
