package node

import (
	"iter"
	"time"

	"github.com/pyserve/pyserve/node/proxy"
)

// SetMaintenance replaces the set of routes in maintenance mode, keyed by name. The caller must not modify
// the map afterwards.
func (n *Node) SetMaintenance(routes map[string]proxy.Maintenance) {
	n.proxy.SetMaintenance(routes)
	n.maintenance.Store(&routes)
}

// InMaintenance yields the live routes that are in maintenance, sorted by name.
func (n *Node) InMaintenance() iter.Seq2[string, proxy.Maintenance] {
	return func(yield func(string, proxy.Maintenance) bool) {
		g, closed, now := n.live.Load(), n.maintenance.Load(), time.Now()
		if g == nil || closed == nil {
			return
		}
		for _, r := range g.routes {
			if m := (*closed)[r.Name()]; now.Before(m.Until) && !yield(r.Name(), m) {
				return
			}
		}
	}
}
