package judge

import (
	"fmt"
	"slices"
	"strings"
)

// namedRoutes is the maximum number of routes listed in a message.
const namedRoutes = 3

// coverage describes which routes had enough requests on updated nodes to be compared. sufficient reports
// whether the current wave has seen enough traffic.
func (c *Comparison) coverage(limit float64, sufficient bool) string {
	compared, few := 0, []string(nil)
	for name, r := range c.routes {
		switch {
		case name == allRequests || name == unrouted || r.start.updated.requests+r.start.others.requests == 0:
		case c.isForeign(name):
		case r.compared(limit):
			compared++
		default:
			few = append(few, name)
		}
	}
	requests := c.routes[allRequests].start.updated.requests
	served := fmt.Sprintf("%.0f requests on nodes with the new revision", requests)
	switch {
	case requests == 0:
		return "no requests on nodes with the new revision, so nothing was compared"
	case compared == 0:
		return served + "; no route had enough traffic to compare"
	case len(few) == 0 && !sufficient:
		return served + "; too few requests in this wave"
	case len(few) == 0:
		return fmt.Sprintf("%s; every route with traffic was compared", served)
	}
	slices.Sort(few)
	names := strings.Join(few[:min(len(few), namedRoutes)], ", ")
	if more := len(few) - namedRoutes; more > 0 {
		names += fmt.Sprintf(" and %d more", more)
	}
	return fmt.Sprintf("%s; %d of %d routes with traffic were compared; too few requests for %s", served, compared,
		compared+len(few), names)
}
