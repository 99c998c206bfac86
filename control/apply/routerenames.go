package apply

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/audit"
	"github.com/pyserve/pyserve/control/store"
	"github.com/pyserve/pyserve/control/teams"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Nodes look up maintenance entries by route name. When a revision renames a closed route (one in
// maintenance), the entry is copied to the new name before any node commits the revision, so that the route
// never reopens. A copy has the same Since as its original.

// closedRoute is an active route in maintenance, with its names in the next revision.
type closedRoute struct {
	maintenance *fleetv1.Maintenance
	successors  []string
}

func (o *OutOfService) closedRoutes(next *model.Resources) ([]closedRoute, error) {
	closed := o.InMaintenance()
	if len(closed) == 0 {
		return nil, nil
	}
	current, err := o.revisions.Resources(o.store.Active())
	if errors.Is(err, model.ErrNewerVersion) { // a downgraded control node must be able to replace the revision
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	before, after := routeNamesByKey(current), routeNamesByKey(next)
	added := map[string]*resourcev1.Route{} // routes whose match is new
	for key, name := range after {
		if before[key] == "" {
			added[name] = next.Routes[name]
		}
	}
	var all []closedRoute
	for _, m := range closed {
		route, c := current.Routes[m.GetRoute()], closedRoute{maintenance: m}
		if name := after[model.RouteKey(route)]; name != "" && o.mayInherit(m.GetRoute(), name) {
			c.successors = append(c.successors, name)
		}
		if added[m.GetRoute()] != nil {
			c.successors = append(c.successors, m.GetRoute())
		}
		if c.successors == nil { // a generated name also changes with the hosts and conditions
			for name, other := range added {
				if overlaps(route, other) && o.mayInherit(m.GetRoute(), name) {
					c.successors = append(c.successors, name)
				}
			}
		}
		all = append(all, c)
	}
	return all, nil
}

// mayInherit reports whether maintenance can pass from one route to another. It never leaves a team, which could
// otherwise close another owner's route.
func (o *OutOfService) mayInherit(from, to string) bool {
	team := o.revisions.teams.Owner(from)
	return team == "" || teams.Owns(team, to)
}

func routeNamesByKey(r *model.Resources) map[string]string {
	names := make(map[string]string, len(r.Routes))
	for name, route := range r.Routes {
		names[model.RouteKey(route)] = name
	}
	return names
}

// overlaps reports whether route b can be the renamed successor of route a, which requires the same path and a
// common host. A catch-all route is never the successor of a host-specific route, because that would put every
// host into maintenance.
func overlaps(a, b *resourcev1.Route) bool {
	if a.GetTcp() != nil {
		return false // identified by its name
	}
	if a.GetPath() != b.GetPath() {
		return false
	}
	shared := func(host string) bool { return slices.Contains(b.GetHosts(), host) }
	return len(a.GetHosts()) == 0 || len(b.GetHosts()) == 0 && b.GetPath() != "/" || slices.ContainsFunc(a.GetHosts(), shared)
}

// closeSuccessors copies the maintenance entries of renamed routes to their names in next, and waits for the
// nodes to acknowledge the copies. It returns the former names, to be passed to ReleaseNames once next is
// active.
func (o *OutOfService) closeSuccessors(ctx context.Context, next *model.Resources) (obsolete []string, err error) {
	closed, err := o.closedRoutes(next)
	if err != nil {
		return nil, err
	}
	needed, lastKey := map[string]bool{}, ""
	for _, c := range closed {
		if len(c.successors) > 0 { // a removed route keeps its entry, so that a rollback does not open it
			obsolete = append(obsolete, c.maintenance.GetRoute())
		}
		for _, name := range c.successors {
			needed[name] = true
			if name == c.maintenance.GetRoute() {
				continue
			}
			m := proto.CloneOf(c.maintenance)
			m.Route, lastKey = name, MaintenancePrefix+name
			if err := o.put(audit.WithoutNote(ctx), lastKey, m); err != nil {
				return nil, fmt.Errorf("cannot keep renamed route %q in maintenance: %w", name, err)
			}
		}
	}
	for _, m := range o.storedMaintenance() { // next may reuse a closed route's former name for another route
		name := m.GetRoute()
		isCopy := func(c closedRoute) bool {
			return proto.Equal(c.maintenance.GetSince(), m.GetSince()) && o.mayInherit(c.maintenance.GetRoute(), name)
		}
		if next.Routes[name] != nil && !needed[name] && !hasRoute(o.store.Active(), name) && slices.ContainsFunc(closed, isCopy) {
			lastKey = MaintenancePrefix + name
			if err := o.put(audit.WithoutNote(ctx), lastKey, nil); err != nil {
				return nil, fmt.Errorf("cannot end maintenance of route %q: %w", name, err)
			}
		}
	}
	obsolete = slices.DeleteFunc(obsolete, func(name string) bool { return needed[name] })
	for _, m := range o.newParts(next, closed, obsolete) {
		lastKey = MaintenancePrefix + m.GetRoute()
		if err := o.put(audit.WithoutNote(ctx), lastKey, m); err != nil {
			return nil, fmt.Errorf("cannot keep route %q in maintenance: %w", m.GetRoute(), err)
		}
	}
	if lastKey != "" {
		o.awaitNodes(ctx, lastKey)
	}
	return obsolete, nil
}

// newParts returns maintenance entries for the parts of the team routes that will be closed in next. It omits the
// existing parts of a route that is already closed, since an operator may have opened them.
func (o *OutOfService) newParts(next *model.Resources, closed []closedRoute, obsolete []string) (entries []*fleetv1.Maintenance) {
	parts := teams.Parts(next)
	for _, m := range o.storedMaintenance() {
		for _, part := range parts[m.GetRoute()] {
			wasClosed := slices.ContainsFunc(closed, func(c closedRoute) bool { return c.maintenance.GetRoute() == m.GetRoute() })
			if !slices.Contains(obsolete, m.GetRoute()) && (!wasClosed || !hasRoute(o.store.Active(), part)) {
				entry := proto.CloneOf(m)
				entry.Route, entries = part, append(entries, entry)
			}
		}
	}
	return entries
}

// checkWaves rejects a wave rollout of next if a route is in maintenance and its name would refer to different
// routes on different nodes during the rollout.
func (o *OutOfService) checkWaves(next *model.Resources) error {
	closed, err := o.closedRoutes(next)
	for _, c := range closed {
		name := c.maintenance.GetRoute()
		takenOver := next.Routes[name] != nil && !slices.Contains(c.successors, name)
		takesOver := slices.ContainsFunc(c.successors, func(s string) bool { return s != name && hasRoute(o.store.Active(), s) })
		if takenOver || takesOver {
			return fmt.Errorf("%w: route %q is in maintenance and this config swaps its name with another route's: "+
				"end the maintenance, or use --strategy all", store.ErrInvalid, name)
		}
	}
	return err
}

// closeInRollout copies the maintenance entries of routes that the running wave rollout renames, if there is
// such a rollout. See closeSuccessors.
func (o *OutOfService) closeInRollout(ctx context.Context) error {
	r := o.waves.Running()
	if r == nil {
		return nil
	}
	target, _, err := o.waves.Content(r)
	if err != nil {
		return err
	}
	_, err = o.CloseSuccessorsIn(ctx, target.Bundle)
	return err
}

// CloseSuccessorsIn is like closeSuccessors, but takes a bundle, which may be nil.
func (o *OutOfService) CloseSuccessorsIn(ctx context.Context, b *bundle.Bundle) (obsolete []string, err error) {
	if b == nil || len(o.storedMaintenance()) == 0 {
		return nil, nil
	}
	next, err := b.Decode()
	if err != nil {
		return nil, err
	}
	return o.closeSuccessors(ctx, next)
}

// ReleaseNames removes the maintenance entry for each former route name that a different active route now uses.
// Other former names keep their entries for nodes that still serve the previous revision; those entries are not
// listed and are removed when the maintenance ends.
func (o *OutOfService) ReleaseNames(ctx context.Context, names []string) error {
	for _, name := range names {
		if !hasRoute(o.store.Active(), name) {
			continue
		}
		if err := o.put(audit.WithoutNote(ctx), MaintenancePrefix+name, nil); err != nil {
			return err
		}
	}
	return nil
}

// removeCopies removes the copies of a route's maintenance entry that are stored under route names not in the
// active config.
func (o *OutOfService) removeCopies(ctx context.Context, route string) error {
	all, active := o.storedMaintenance(), o.store.Active()
	at := slices.IndexFunc(all, func(m *fleetv1.Maintenance) bool { return m.GetRoute() == route })
	for i, m := range all {
		if at >= 0 && i != at && proto.Equal(m.GetSince(), all[at].GetSince()) && !hasRoute(active, m.GetRoute()) {
			if err := o.put(audit.WithoutNote(ctx), MaintenancePrefix+m.GetRoute(), nil); err != nil {
				return err
			}
		}
	}
	return nil
}

// warnOfRemovedRoutes emits a warning for each route in maintenance that next removes.
func (op *operation) warnOfRemovedRoutes(next *model.Resources) error {
	closed, err := op.outOfService.closedRoutes(next)
	for _, c := range closed {
		if len(c.successors) == 0 {
			op.warn(fmt.Sprintf("route %q is in maintenance and this config removes it: "+
				"its requests go to other routes or get 404", c.maintenance.GetRoute()))
		}
	}
	return err
}
