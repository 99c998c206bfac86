package apply

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/store"
)

// clusterNameKey is the store key of the cluster's name.
const clusterNameKey = "cluster/name"

// ClusterName manages the operator-assigned cluster name.
type ClusterName struct {
	store   *store.Store
	initial string // from --cluster-name
	logger  *slog.Logger
	settled bool // set once a name is stored; used only by StoreInitial
}

// NewClusterName returns a ClusterName. initial applies only to a cluster without a stored name, so that a
// restart does not undo a rename.
func NewClusterName(o Options, initial string) *ClusterName {
	return &ClusterName{store: o.Store, initial: initial, logger: o.Logger}
}

// Get returns the name, or "" if the cluster has none.
func (c *ClusterName) Get() string { return cmp.Or(string(c.store.Entry(clusterNameKey)), c.initial) }

// Rename validates and stores a new cluster name.
func (c *ClusterName) Rename(ctx context.Context, name string) error {
	if err := model.CheckClusterName(name); err != nil {
		return fmt.Errorf("%w: %w", store.ErrInvalid, err)
	}
	return c.store.PutEntry(ctx, clusterNameKey, []byte(name), c.store.Entry(clusterNameKey))
}

// StoreInitial stores the initial name if the cluster has none and this control node is the leader. Call it
// periodically from one goroutine.
func (c *ClusterName) StoreInitial(ctx context.Context) {
	if c.initial == "" || c.settled {
		return
	}
	switch stored := string(c.store.Entry(clusterNameKey)); {
	case stored != "":
		c.settled = true
		if stored != c.initial {
			c.logger.Warn("ignoring --cluster-name: the cluster already has a name; use pyservectl cluster rename",
				"name", stored)
		}
	case c.store.IsLeader():
		if err := c.store.PutEntry(ctx, clusterNameKey, []byte(c.initial), nil); err != nil {
			c.logger.Debug("cannot store the cluster name; retrying", "error", err)
		}
	}
}
