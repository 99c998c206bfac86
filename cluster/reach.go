package cluster

import (
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/pyserve/pyserve/cluster/backoff"
	"github.com/pyserve/pyserve/cluster/gossip"
	"github.com/pyserve/pyserve/cluster/state"
)

const (
	// reachInterval is the pause between direct probes, and their timeout.
	reachInterval = 2 * time.Second
	// maxUnreachable is the maximum number of addresses that Unreachable returns.
	maxUnreachable = 16
)

// probeLoop contacts the other members directly, one at a time, until ctx is done. Those that do not
// respond are probed in every round.
func (c *Cluster) probeLoop(ctx context.Context, g *gossip.Gossip) {
	var queue []string
	for backoff.Sleep(ctx, reachInterval) == nil {
		names := c.reachTargets(g.Alone())
		if len(queue) == 0 {
			queue = slices.Collect(maps.Keys(names))
			rand.Shuffle(len(queue), func(i, j int) { queue[i], queue[j] = queue[j], queue[i] })
		}

		addresses := c.Unreachable()
		if len(queue) > 0 {
			addresses = append(addresses, queue[0])
			queue = queue[1:]
		}
		slices.Sort(addresses)
		addresses = slices.Compact(addresses)

		var probes sync.WaitGroup
		for i, address := range addresses {
			probes.Go(func() {
				name, known := names[address]
				if !known || g.Reach(name, address, reachInterval) == nil {
					addresses[i] = ""
				}
			})
		}
		probes.Wait()

		failed := slices.DeleteFunc(addresses, func(address string) bool { return address == "" })
		c.mu.Lock()
		c.unreachable = failed[:min(len(failed), maxUnreachable)]
		c.mu.Unlock()
	}
}

// reachTargets returns the wire name at each address that should respond. It includes dead control nodes,
// which cannot report themselves, and the seeds of a member that is alone.
func (c *Cluster) reachTargets(alone bool) map[string]string {
	names := map[string]string{}
	if alone {
		c.mu.Lock()
		for _, seed := range slices.Concat(c.options.Seeds, c.seeds) {
			names[seed] = ""
		}
		c.mu.Unlock()
	}

	for _, m := range c.Members() {
		if c.isSelf(m) {
			delete(names, m.Address)
		} else if !m.State.Gone() {
			names[m.Address] = state.WireName(m.Role, m.Name)
		} else if m.State == state.Dead && m.Role == RoleControl && names[m.Address] == "" {
			names[m.Address] = state.WireName(m.Role, m.Name)
		}
	}
	return names
}

// Unreachable returns the sorted addresses that failed their last direct probe.
func (c *Cluster) Unreachable() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.unreachable)
}
