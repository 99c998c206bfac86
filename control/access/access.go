// Package access implements cluster access control: join tokens, user contexts, the audit trail, and rotation
// of the CA and the gossip, release and storage encryption keys. Package identity handles certificates and
// key files.
package access

import (
	"log/slog"
	"time"

	"github.com/pyserve/pyserve/cluster/trust/preshared"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/journal"
	"github.com/pyserve/pyserve/control/nodes"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/replication"
	"github.com/pyserve/pyserve/control/store"
)

// Options are shared by all types in the package.
type Options struct {
	// IsCopy reports whether the cluster is a restored copy of a running one.
	IsCopy func() bool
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

	// PresharedToken, if non-nil, returns the pre-shared token of the given kind, or nil if there is none.
	PresharedToken func(identity.TokenKind) (*preshared.Token, error)
	// FirstStart reports whether the cluster is being created. Pre-shared tokens are registered only then.
	FirstStart func() bool
	// GossipKeys and GossipIssuers pass rotated keys and issuers to the gossip layer. Both are nil if gossip is
	// disabled.
	GossipKeys    func(keys [][]byte) error
	GossipIssuers func(issuers [][]byte, voucher []byte) error

	Logger *slog.Logger
	Now    func() time.Time
}
