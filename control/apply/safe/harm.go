package safe

import (
	"cmp"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/diff"
	"github.com/pyserve/pyserve/config/model"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

const (
	// Lost requests are noticeable from noticeableShare of the owner's successful requests, if there are at least
	// fewRequests, and from manyRequests regardless of their share.
	noticeableShare = 0.01
	fewRequests     = 5
	manyRequests    = 100
	// maxProbed is the maximum number of pools to probe in each revision, busiest first.
	maxProbed = 100
	// maxNamed is the maximum number of routes that a message describes.
	maxNamed = 5
)

// A flow is the successful requests that one route serves before a change, and another or the same one afterwards.
type flow struct {
	from, to        string
	requests, share float64
	// harm completes the phrase "requests would". It is empty for a harmless flow.
	harm string
	// retires is set if the harm is expected when an unused route is removed.
	retires bool
}

// Prediction is the expected effect of a change on recent requests.
type Prediction struct {
	harmed []flow // busiest first
	// predecessors maps each route that takes over requests to the route from which it takes the most.
	predecessors map[string]string
}

// Probe reports which of the given pools, of the active and the prepared revision, have no reachable backend.
// It returns nil if that is unknown.
type Probe func(live, prepared []string) *fleetv1.UnreachablePools

// Predict finds the recent successful requests that the change would harm.
func (c *Change) Predict(replay *fleetv1.Replay, past Traffic, probe Probe) *Prediction {
	p, flows := &Prediction{predecessors: map[string]string{}}, c.flows(replay, past)
	var live, prepared []string
	for _, f := range flows {
		if f.from != f.to && f.to != Unrouted && p.predecessors[f.to] == "" {
			p.predecessors[f.to] = f.from
		}
	}
	flows = slices.DeleteFunc(flows, func(f flow) bool { return f.requests < 0.5 })
	for _, f := range flows {
		if (f.harm != "" || !c.keepsBackends(f.from, f.to)) && max(len(live), len(prepared)) < maxProbed {
			live, prepared = append(live, poolsOf(c.before.Routes[f.from])...), append(prepared, poolsOf(c.after.Routes[f.to])...)
		}
	}
	var unreachable *fleetv1.UnreachablePools
	if len(live)+len(prepared) > 0 {
		unreachable = probe(live, prepared)
	}
	var retired flow
	for _, f := range flows {
		if failure := failureOf(poolsOf(c.after.Routes[f.to]), unreachable.GetPrepared()); failure != "" && f.harm == "" {
			f.harm = "have no reachable backend (" + failure + ")"
		}
		if f.harm == "" || failureOf(poolsOf(c.before.Routes[f.from]), unreachable.GetLive()) != "" {
			continue
		}
		if p.harmed = append(p.harmed, f); f.retires {
			retired.requests, retired.share = retired.requests+f.requests, retired.share+f.share
		}
	}
	if retired.requests < fewRequests || retired.requests < manyRequests && retired.share < noticeableShare {
		p.harmed = slices.DeleteFunc(p.harmed, func(f flow) bool { return f.retires })
	}
	return p
}

// failureOf returns one of the pools' errors if all of them are unreachable, or else "".
func failureOf(pools []string, unreachable map[string]string) (failure string) {
	for _, pool := range pools {
		if failure = unreachable[pool]; failure == "" {
			break
		}
	}
	return failure
}

// flows returns the flows that the change affects, busiest first.
func (c *Change) flows(replay *fleetv1.Replay, past Traffic) (flows []flow) {
	var all, own float64
	for route, u := range past {
		if all += float64(u.Requests); c.owns(route) {
			own += float64(u.Good())
		}
	}
	sampled := float64(replay.GetWeight())
	if own > 0 {
		sampled *= own / all
	}
	at, replayed := map[flow]int{}, map[string]bool{}
	for _, m := range replay.GetMoved() {
		f := flow{from: cmp.Or(m.GetFrom(), Unrouted), to: cmp.Or(m.GetTo(), Unrouted)}
		f.harm, f.retires = c.harmOf(f, m.GetEffect())
		requests, u := float64(m.GetWeight()), past[f.from]
		if f.from == Unrouted && (u.Requests == 0 || f.to != Unrouted) {
			continue // only redirects to HTTPS succeed without a route
		}
		if u.Requests > 0 { // the replay does not know the responses
			requests *= float64(u.Good()) / float64(u.Requests)
		}
		if _, known := at[f]; !known {
			at[f], flows = len(flows), append(flows, f)
		}
		flows[at[f]].requests += requests
		flows[at[f]].share += requests / max(sampled, 1)
		replayed[f.from] = replayed[f.from] || f.from == f.to || f.harm != ""
	}
	// The replay omits TCP routes, and routes that are only renamed, keep some backends or gain an access rule.
	for route, u := range past {
		if replayed[route] || c.before.Routes[route] == nil || !c.affects(route) {
			continue
		}
		f := flow{from: route, to: route, requests: float64(u.Good()), share: float64(u.Good()) / max(own, 1)}
		f.to = cmp.Or(c.afterNames[model.RouteKey(c.before.Routes[route])], route)
		if c.before.Routes[route].GetTcp() != nil {
			if f.to = c.tcpSuccessor(route); f.to == Unrouted {
				f.harm, f.retires = "lose their listener", true
			}
		}
		flows = append(flows, f)
	}
	slices.SortFunc(flows, func(a, b flow) int {
		return cmp.Or(cmp.Compare(b.share, a.share), cmp.Compare(a.from, b.from), cmp.Compare(a.to, b.to))
	})
	return flows
}

func (c *Change) harmOf(f flow, effect fleetv1.ReplayEffect) (harm string, retires bool) {
	switch effect {
	case fleetv1.ReplayEffect_REPLAY_EFFECT_UNROUTED:
		return "get 404", true
	case fleetv1.ReplayEffect_REPLAY_EFFECT_UNREACHABLE:
		return "lose their listener", true
	case fleetv1.ReplayEffect_REPLAY_EFFECT_WRONG_PROTOCOL:
		return "reach a port that switches between HTTP and HTTPS", true
	case fleetv1.ReplayEffect_REPLAY_EFFECT_UNCERTIFIED:
		return "lose their certificate", false
	}
	to := c.after.Routes[f.to]
	switch status := to.GetRespond().GetStatus(); {
	case to == nil, denies(to):
	case status >= http.StatusBadRequest && effect == fleetv1.ReplayEffect_REPLAY_EFFECT_RESPONDED:
		return fmt.Sprint("get ", status), true
	case c.removes(f.from) && c.beforeByKey[model.RouteKey(to)] != nil &&
		!intersect(backendsOf(c.before, f.from), backendsOf(c.after, f.to)):
		return "fall through to route " + f.to, true // as after a typo, if there is a catch-all route
	}
	return "", false
}

// tcpSuccessor returns the route that accepts a TCP route's connections after the change, or Unrouted.
func (c *Change) tcpSuccessor(route string) string {
	covers := func(name string) bool {
		return c.after.Routes[name].GetTcp() != nil && diff.Covers(c.after, name, c.before, route)
	}
	if covers(route) {
		return route
	}
	for name := range c.after.Routes {
		if covers(name) {
			return name
		}
	}
	return Unrouted
}

// Harm describes the predicted harm, or returns "" if there is none.
func (p *Prediction) Harm() string {
	var parts []string
	share := 0.0
	for i, f := range p.harmed {
		if share += f.share; i < maxNamed {
			subject := "requests to route " + f.from
			if f.from == Unrouted {
				subject = "redirected requests"
			}
			parts = append(parts, subject+" would "+f.harm)
		}
	}
	if parts == nil {
		return ""
	}
	if more := len(p.harmed) - maxNamed; more > 0 {
		parts = append(parts, fmt.Sprintf("and %d more", more))
	}
	percent := fmt.Sprintf("%.0f%%", 100*min(share, 1))
	if share < 0.01 {
		percent = fmt.Sprintf("%.2g%%", 100*share)
	}
	return fmt.Sprintf("this would harm %s of the recent successful requests: %s", percent, strings.Join(parts, ", "))
}

// Accepted returns the routes that would receive the harmed requests. If the user accepts the harm, these routes
// are not compared.
func (p *Prediction) Accepted() []string {
	routes := map[string]bool{}
	for _, f := range p.harmed {
		routes[f.to] = true
	}
	return slices.Sorted(maps.Keys(routes))
}
