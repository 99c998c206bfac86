// Package nodes manages the proxy nodes of a cluster: enrolment and revocation, which nodes are connected, drains, and
// commands to single nodes. The streams themselves are in control/nodes/fleet.
package nodes

import (
	"log/slog"
	"time"

	"github.com/pyserve/pyserve/control/journal"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/replication"
	"github.com/pyserve/pyserve/control/store"
)

// Options are shared by all parts of the package.
type Options struct {
	Store      *store.Store
	Fleet      *fleet.Fleet
	Leadership *replication.Leadership
	Journal    *journal.Journal
	// Members returns the nodes in gossip; nil if gossip does not run.
	Members func() []replication.Member
	// Started is the start time of this control node.
	Started time.Time
	// ForgetAfter is how long a disconnected node stays in the status.
	ForgetAfter time.Duration
	Logger      *slog.Logger
	Now         func() time.Time
}
