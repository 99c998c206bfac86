// Package access manages who may use a cluster: join tokens, user contexts, the audit trail, and the rotation of the CA and of
// the gossip, release and storage encryption keys. Certificates and key files are in control/access/identity.
package access

import (
	"log/slog"
	"time"

	"github.com/pyserve/pyserve/cluster/trust/preshared"
	"github.com/pyserve/pyserve/control/access/identity"
	"github.com/pyserve/pyserve/control/journal"
	"github.com/pyserve/pyserve/control/nodes"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/replication"
	"github.com/pyserve/pyserve/control/store"
)

// Options are shared by all parts of the package.
type Options struct {
	// DataDir holds the token files and the admin context.
	DataDir string
	// Name is the name of this control node.
	Name string

	Store      *store.Store
	Fleet      *fleet.Fleet
	CA         *identity.CA
	Leadership *replication.Leadership
	Lock       *replication.Lock
	Presence   *nodes.Presence
	Journal    *journal.Journal

	// PresharedToken returns the user's pre-shared token of a kind, or nil. The function may be nil.
	PresharedToken func(identity.TokenKind) (*preshared.Token, error)
	// FirstStart reports whether the cluster is being created. Pre-shared tokens are registered only then.
	FirstStart func() bool
	// GossipKeys and GossipIssuers pass rotated keys to gossip. Both are nil if gossip does not run.
	GossipKeys    func(keys [][]byte) error
	GossipIssuers func(issuers [][]byte, voucher []byte) error

	Logger *slog.Logger
	Now    func() time.Time
}
