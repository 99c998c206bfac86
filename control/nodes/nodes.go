// Package nodes manages a cluster's proxy nodes: enrollment, revocation, presence, drains and node commands.
// Package fleet manages their streams.
package nodes

import (
	"log/slog"
	"time"

	"github.com/pyserve/pyserve/control/journal"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/replication"
	"github.com/pyserve/pyserve/control/store"
)

// Options are shared by all types in the package.
type Options struct {
	Store      *store.Store
	Fleet      *fleet.Fleet
	Leadership *replication.Leadership
	Journal    *journal.Journal
	// Members returns the nodes known to gossip, or nil if gossip is not running.
	Members func() []replication.Member
	// Admit returns an error if a node or a join token that was created at this time must be rejected.
	// NewRegistry requires it.
	Admit func(created time.Time) error
	// Started is the start time of this control node.
	Started time.Time
	// ForgetAfter is the time after which a disconnected node is omitted from status.
	ForgetAfter time.Duration
	Logger      *slog.Logger
	Now         func() time.Time
}
