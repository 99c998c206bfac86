package apply

import (
	"cmp"
	"math"
	"slices"

	"github.com/pyserve/pyserve/config/model"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

const (
	maxShareChanges  = 1000
	maxBackendShares = 100 // per route
	// shareTolerance absorbs floating-point error, as when all weights are scaled by the same factor.
	shareTolerance = 1e-9
)

// shareChanges returns the routes whose traffic split across backends differs between current and next,
// largest change first, and the number of changes omitted from the list. Shares depend only on weights;
// health and drains are ignored.
func shareChanges(current, next *model.Resources) (changes []*operatorv1.ShareChange, unlisted uint32) {
	previousNames := routeNamesByKey(current)
	for name, route := range next.Routes {
		previous := current.Routes[cmp.Or(previousNames[model.RouteKey(route)], name)]
		if previous == nil {
			continue
		}
		if c := compareShares(backendShares(current, previous), backendShares(next, route)); c != nil {
			c.Route = name
			changes = append(changes, c)
		}
	}
	slices.SortFunc(changes, func(a, b *operatorv1.ShareChange) int {
		return cmp.Or(cmp.Compare(b.GetMoved(), a.GetMoved()), cmp.Compare(a.GetRoute(), b.GetRoute()))
	})
	listed := min(len(changes), maxShareChanges)
	return changes[:listed], uint32(len(changes) - listed)
}

// backendShares returns each backend's share of a route's requests, by address. It is empty if the route has
// no backends.
func backendShares(r *model.Resources, route *resourcev1.Route) map[string]float64 {
	shares, total := map[string]float64{}, 0.0
	for part, pool := range r.PoolsOf(route) {
		partWeight, poolWeight, keepsShare := 1.0, 0.0, false
		if part > 0 {
			p := route.GetSplit()[part-1]
			partWeight, keepsShare = float64(p.GetWeight()), model.KeepsShare(p)
		}
		for _, b := range pool.GetBackends() {
			poolWeight += float64(b.GetWeight())
		}
		if poolWeight > 0 || keepsShare {
			total += partWeight
		}
		for _, b := range pool.GetBackends() {
			shares[model.BackendAddress(b)] += partWeight * float64(b.GetWeight()) / max(poolWeight, 1)
		}
	}
	for address := range shares {
		shares[address] /= max(total, 1)
	}
	return shares
}

// compareShares returns the difference between two traffic splits, or nil if they are equal or either has no
// backends.
func compareShares(before, after map[string]float64) *operatorv1.ShareChange {
	if len(before) == 0 || len(after) == 0 {
		return nil
	}
	c := &operatorv1.ShareChange{}
	add := func(address string) {
		if math.Abs(after[address]-before[address]) > shareTolerance {
			c.Backends = append(c.Backends, &operatorv1.BackendShare{
				Address: address, Before: before[address], After: after[address],
			})
		}
	}
	for address := range before {
		add(address)
	}
	for address := range after {
		if _, known := before[address]; !known {
			add(address)
		}
	}
	if len(c.Backends) == 0 {
		return nil
	}
	size := func(b *operatorv1.BackendShare) float64 {
		return math.Round(math.Abs(b.GetAfter()-b.GetBefore()) / shareTolerance)
	}
	slices.SortFunc(c.Backends, func(a, b *operatorv1.BackendShare) int {
		return cmp.Or(cmp.Compare(size(b), size(a)), cmp.Compare(a.GetAddress(), b.GetAddress()))
	})
	var gained, lost float64 // unequal if all weights on one side are zero
	for _, b := range c.Backends {
		gained += max(b.GetAfter()-b.GetBefore(), 0)
		lost += max(b.GetBefore()-b.GetAfter(), 0)
	}
	c.Moved, c.Backends = max(gained, lost), c.Backends[:min(len(c.Backends), maxBackendShares)]
	return c
}
