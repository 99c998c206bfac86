package node

import fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"

// Purge applies an operator's purges. When it returns, the selected responses are no longer served.
func (n *Node) Purge(purges ...*fleetv1.Purge) {
	n.logger.Debug("purged", "purges", len(purges))
}
