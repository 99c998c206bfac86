package catalog

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/discovery"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// Prepare delivers the next revision's endpoint lists to the nodes before the revision serves any request. A dry
// run stores nothing. Prepare returns warnings, plus a reason to reject the revision if a discovery source is
// not configured, or is unreachable and would leave an active route without endpoints.
func (c *Catalog) Prepare(
	ctx context.Context, next *model.Resources, dryRun bool,
) (warnings []string, refusal string, err error) {
	needed := backends{}
	for _, pool := range next.Pools {
		for _, b := range pool.GetBackends() {
			if key := model.DiscoveryKey(b); key != "" {
				needed[key] = b
			}
		}
	}
	if len(needed) == 0 {
		return nil, "", nil
	}
	used, s := c.inUse(), c.records.current()
	added := backends{}
	for _, key := range slices.Sorted(maps.Keys(needed)) {
		if used[key] != nil {
			continue
		}
		if isService(key) {
			if len(s.byKey[key].members()) == 0 {
				warnings = append(warnings,
					key+" has no members yet; add them with pyservectl deploy or service add, or with Docker labels")
			}
		} else if _, err := c.Sources.For(needed[key]); err != nil {
			return nil, fmt.Sprintf("backend %s %v on the control nodes", key, err), nil
		}
		added[key] = needed[key]
	}
	if len(added) == 0 {
		return nil, "", nil
	}
	lists, err := c.readOnce(ctx, added, s)
	if err != nil {
		return nil, "", err
	}
	for _, key := range slices.Sorted(maps.Keys(lists)) {
		if list := lists[key]; list.Err != nil {
			warnings = append(warnings, fmt.Sprintf("cannot discover the endpoints of %s: %v", key, list.Err))
		} else if model.AllPending(list.Endpoints) {
			warnings = append(warnings, key+" has no endpoints")
		}
	}
	if refusal = c.checkRoutes(next, lists); refusal != "" || dryRun {
		return warnings, refusal, nil
	}
	return warnings, "", c.deliverFirst(ctx, added, lists)
}

// readOnce fetches the lists of backends that the leader is not watching yet. If a source is unreachable, it
// falls back to the stored list, if any.
func (c *Catalog) readOnce(ctx context.Context, added backends, s *snapshot) (map[string]discovery.List, error) {
	w := discovery.NewWatcher(c.Sources, c.Logger)
	defer w.Stop()
	w.Set(added, nil)
	if err := w.Await(ctx); err != nil {
		return nil, err
	}
	lists := w.Lists()
	for key, list := range lists {
		if list.Endpoints == nil {
			list.Endpoints = s.byKey[key].watchState().Endpoints
			lists[key] = list
		}
	}
	return lists, nil
}

// checkRoutes returns a reason to reject next if it would leave an active route with only unreachable discovery
// sources, or "" otherwise.
func (c *Catalog) checkRoutes(next *model.Resources, lists map[string]discovery.List) string {
	active, err := c.Active()
	if err != nil {
		return "" // a downgraded control node must be able to replace the revision
	}
	for _, name := range slices.Sorted(maps.Keys(next.Routes)) {
		unreadable, others := "", false
		for _, pool := range next.PoolsOf(next.Routes[name]) {
			for _, b := range pool.GetBackends() {
				key := model.DiscoveryKey(b)
				if list, ok := lists[key]; ok && list.Endpoints == nil {
					unreadable = key
				} else {
					others = true
				}
			}
		}
		if active.Routes[name] != nil && unreadable != "" && !others {
			return fmt.Sprintf("route %s would have no endpoints: %s: %v", name, unreadable, lists[unreadable].Err)
		}
	}
	return ""
}

// deliverFirst stores the initial endpoint lists of the added backends and waits until the nodes have received
// them.
func (c *Catalog) deliverFirst(ctx context.Context, added backends, lists map[string]discovery.List) error {
	c.mu.Lock()
	for key := range added {
		c.lastUsed[key] = c.Now()
	}
	c.mu.Unlock()
	var writes []*write
	for key, list := range lists {
		if list.Endpoints != nil {
			writes = append(writes, &write{key: key, edit: replaceWith(list)})
		}
	}
	ForEach(writes, concurrentWrites, func(w *write) {
		_,
			w.err = c.records.update(unaudited(), w.key, w.edit)
	})
	for _, w := range writes {
		if w.err != nil {
			return fmt.Errorf("store endpoints of %s: %w", w.key, w.err)
		}
	}
	c.AwaitNodes(ctx) // a node that times out here also fails to prepare
	return nil
}

// unaudited returns the context for an intermediate write, which must not carry the call's audit entry. The
// store applies its own timeout.
func unaudited() context.Context { return context.Background() }

// AwaitNodes waits for the nodes to apply the stored endpoint lists.
func (c *Catalog) AwaitNodes(ctx context.Context) *operatorv1.Delivery {
	s := c.records.current()
	return c.Presence.AwaitDelivery(ctx, func() *operatorv1.Delivery {
		delivery := &operatorv1.Delivery{}
		for _, node := range c.Fleet.Nodes() {
			switch has := node.Status.GetEndpointLists(); {
			case !node.Connected, has == nil: // older nodes reject configs that need lists
			case fleet.CompareVersions(has, s.version) >= 0 || len(s.byKey) == 0:
				delivery.Nodes++
			default:
				delivery.Waiting = append(delivery.Waiting, node.Name)
			}
		}
		return delivery
	})
}
