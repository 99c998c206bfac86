package judge

import "fmt"

// unrouted is the route name under which nodes count unmatched requests.
const unrouted = "none"

// finding converts a suspected regression to a Result. If only the aggregate of all routes is suspect, the
// Result names the route that contributes most to the regression.
func (c *Comparison) finding(s *suspicion) Result {
	if s.name == allRequests {
		s = c.contributor(s)
	}
	if s.name == unrouted {
		if name := c.missingRoute(); name != "" {
			return c.lost(name)
		}
	}
	r := Result{Route: s.name, Metric: s.measure, Updated: s.updated.share(s.measure), Others: s.others.share(s.measure)}
	r.Reason = s.message(&r)
	return r
}

// contributor returns the route with the most failed or slow requests in excess of its baseline. If no route
// exceeds its baseline, contributor returns its argument unchanged.
func (c *Comparison) contributor(all *suspicion) *suspicion {
	found, most := all, 0.0
	for name, r := range c.routes {
		if more := r.updated.bad[all.measure] - r.usual.bad[all.measure]; name != allRequests && more > most {
			found, most = &suspicion{r, name, all.measure}, more
		}
	}
	return found
}

// missingRoute returns the busiest route that gets no requests on updated nodes, or "".
func (c *Comparison) missingRoute() (found string) {
	most := 0.0
	for name, r := range c.routes {
		if name != allRequests && name != unrouted && r.start.updated.requests == 0 && r.start.others.requests > most {
			found, most = name, r.start.others.requests
		}
	}
	return found
}

// lostRoute returns a Worse result for a route that no longer matches on the updated nodes, which now reject its
// requests. A removed or renamed route is ignored if another route serves its requests successfully.
func (c *Comparison) lostRoute() (worst Result, ok bool) {
	route, missing, elsewhere, most := "", 0.0, 0.0, 0.0
	for name, r := range c.routes {
		switch {
		case name == allRequests || name == unrouted:
		case r.start.others.requests == 0 && r.start.usual.requests == 0: // a new route
			elsewhere += r.start.updated.good(ClientErrors)
		case r.abandoned():
			missing += r.start.expected.good(ClientErrors)
			if r.start.expected.requests > most {
				route, most = name, r.start.expected.requests
			}
		}
	}
	rejected := 0.0
	for _, name := range []string{allRequests, unrouted} {
		if r := c.routes[name]; r != nil && r.start.persists(ClientErrors) {
			rejected = max(rejected, r.start.additional(ClientErrors))
		}
	}
	if missing < fewRequests || elsewhere > missing/5 || rejected < missing/2 {
		return worst, false
	}
	worst = c.lost(route)
	worst.Verdict = Worse
	return worst, true
}

// lost describes a route that no longer matches on the updated nodes.
func (c *Comparison) lost(route string) Result {
	all := c.routes[allRequests]
	r := Result{
		Route: route, Metric: Lost, Updated: all.start.updated.share(ClientErrors),
		Others: all.start.others.share(ClientErrors),
	}
	r.Reason = fmt.Sprintf("%s gets no requests on nodes with the new revision; "+
		"instead, %s of all %d requests there got a 4xx status, %s of %d on the others",
		nameOf(route), percent(r.Updated), r.Updated.Requests, percent(r.Others), r.Others.Requests)
	return r
}

// nameOf returns the message prefix for a route.
func nameOf(route string) string {
	switch route {
	case allRequests:
		return "all routes combined"
	case unrouted:
		return "requests without a route"
	}
	return "route " + route
}

// message returns a description of r that compares the rates on the updated nodes and the other nodes.
func (s *suspicion) message(r *Result) string {
	return fmt.Sprintf("%s: %s of %d requests %s on nodes with the new revision, %s of %d on the others", nameOf(r.Route),
		percent(r.Updated), r.Updated.Requests, symptom(r.Metric, &s.updated), percent(r.Others), r.Others.Requests)
}

func symptom(m Metric, t *tally) string {
	if m == Errors && t.noResponse > t.bad[Errors]/2 {
		return "failed without a backend response"
	}
	return [measures]string{Errors: "failed", ClientErrors: "got a 4xx status", Slow: "were slow"}[m]
}

func percent(s Share) string {
	return fmt.Sprintf("%.3g%%", 100*float64(s.Bad)/max(float64(s.Requests), 1))
}
