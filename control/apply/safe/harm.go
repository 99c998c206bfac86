package safe

import (
	"cmp"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/pyserve/pyserve/config/diff"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/site"
	"github.com/pyserve/pyserve/control/traffic"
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
	// unreachable is set if the harm is that no backend responds.
	unreachable bool
}

// Prediction is the expected effect of a change.
type Prediction struct {
	// Warnings describe what may be intended, or harms no known client.
	Warnings []string

	harmed  []flow // busiest first
	defects []defect
	// predecessors maps each route that takes over requests to the route from which it takes the most.
	predecessors map[string]string
	accepted     []string
}

// Probe reports which of the given pools, of the active and the prepared revision, have no reachable backend.
// It returns nil if that is unknown.
type Probe func(live, prepared []string) *fleetv1.UnreachablePools

// Facts are what is known besides the two configs.
type Facts struct {
	Now    time.Time
	Replay *fleetv1.Replay // may be nil
	Past   traffic.ByRoute
	Use    Use
	Probe  Probe
	// Manifest returns the files of a site, or nil.
	Manifest func(site.ID) *site.Manifest
}

func (f Facts) hasTraffic(route string) bool {
	return route != "" && (f.Past[route].Good() > 0 || f.Use.Used(route, f.Now))
}

// Predict finds the recent successful requests that the change would harm, and the routes that it would
// break.
func (c *Change) Predict(f Facts) *Prediction {
	p, flows := &Prediction{predecessors: map[string]string{}}, c.flows(f.Replay, f.Past)
	for _, one := range flows {
		if one.from != one.to && one.to != Unrouted && p.predecessors[one.to] == "" {
			p.predecessors[one.to] = one.from
		}
	}

	flows = slices.DeleteFunc(flows, func(one flow) bool { return one.requests < 0.5 })
	defects := c.addHarm(p, flows, f)
	c.addDefects(p, slices.Concat(defects, c.defects(f), c.lostMatches(f)), f)
	p.Warnings = append(p.Warnings, c.takeovers(f)...)
	return p
}

// PredictRollback is like Predict for an automatic rollback, which may take away what the change has
// added, but must break no remaining route.
func (c *Change) PredictRollback(f Facts) *Prediction {
	p := &Prediction{}
	c.addDefects(p, append(c.addHarm(p, nil, f), c.defects(f)...), f)
	return p
}

// addHarm probes the backends that change, and adds the harmed flows to p. It returns the remaining
// routes that lose their last reachable backend.
func (c *Change) addHarm(p *Prediction, flows []flow, f Facts) (defects []defect) {
	withTraffic := len(flows)
	for _, used := range []bool{true, false} {
		for _, name := range c.remaining {
			if to := c.successor(name); f.hasTraffic(name) == used && !c.keepsBackends(name, to) {
				flows = append(flows, flow{from: name, to: to})
			}
		}
	}

	live, prepared := map[string]bool{}, map[string]bool{}
	for _, one := range flows {
		if (one.harm != "" || !c.keepsBackends(one.from, one.to)) && max(len(live), len(prepared)) < maxProbed {
			addAll(live, poolsOf(c.before, one.from))
			addAll(prepared, poolsOf(c.after, one.to))
		}
	}
	var unreachable *fleetv1.UnreachablePools
	if len(prepared) > 0 || len(live) > 0 && withTraffic > 0 {
		unreachable = f.Probe(slices.Sorted(maps.Keys(live)), slices.Sorted(maps.Keys(prepared)))
	}

	var retired flow
	for i, one := range flows {
		if failure := failureOf(poolsOf(c.after, one.to), unreachable.GetPrepared()); failure != "" &&
			one.harm == "" {
			one.harm, one.unreachable = "have no reachable backend ("+failure+")", true
		}
		switch {
		case one.harm == "" || failureOf(poolsOf(c.before, one.from), unreachable.GetLive()) != "":
		case i >= withTraffic:
			defects = append(defects, defect{route: one.from, harm: one.harm, unreachable: one.unreachable})
		case one.retires:
			retired.requests, retired.share = retired.requests+one.requests, retired.share+one.share
			fallthrough
		default:
			p.harmed = append(p.harmed, one)
		}
	}
	if retired.requests < fewRequests || retired.requests < manyRequests && retired.share < noticeableShare {
		p.harmed = slices.DeleteFunc(p.harmed, func(one flow) bool { return one.retires })
	}
	return defects
}

func addAll(set map[string]bool, names []string) {
	for _, name := range names {
		set[name] = true
	}
}

// addDefects adds defects to p, as harm or as warnings. It skips the routes whose harm p already has.
func (c *Change) addDefects(p *Prediction, defects []defect, f Facts) {
	harmed := map[string]bool{}
	for _, one := range p.harmed {
		harmed[one.from] = true
		p.accepted = append(p.accepted, one.to)
	}

	for _, d := range defects {
		switch {
		case harmed[d.route]:
		case d.certain || f.hasTraffic(d.route):
			p.defects, p.accepted = append(p.defects, d), append(p.accepted, c.successor(d.route))
		case len(p.Warnings) < maxProbed:
			p.Warnings = append(p.Warnings,
				fmt.Sprintf("route %s, which has had no traffic for a day, would %s", d.route, d.harm))
		}
	}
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
func (c *Change) flows(replay *fleetv1.Replay, past traffic.ByRoute) (flows []flow) {
	var all, own float64
	for route, u := range past {
		if route == traffic.Handshakes {
			continue
		}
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
	for _, f := range p.harmed {
		subject := "requests to route " + f.from
		if f.from == Unrouted {
			subject = "redirected requests"
		}
		parts, share = append(parts, subject+" would "+f.harm), share+f.share
	}
	for _, d := range p.defects {
		parts = append(parts, "route "+d.route+" would "+d.harm)
	}

	switch {
	case parts == nil:
		return ""
	case len(p.defects) > 0:
		return "this would harm clients: " + abbreviate(parts)
	case share < 0.01:
		return fmt.Sprintf("this would harm %.2g%% of the recent successful requests: %s", 100*share,
			abbreviate(parts))
	}
	return fmt.Sprintf("this would harm %.0f%% of the recent successful requests: %s",
		100*min(share, 1), abbreviate(parts))
}

func abbreviate(parts []string) string {
	if more := len(parts) - maxNamed; more > 0 {
		parts = append(parts[:maxNamed:maxNamed], fmt.Sprintf("and %d more", more))
	}
	return strings.Join(parts, ", ")
}

// Accepted returns the routes that would receive the harmed requests. If the user accepts the harm, only errors
// from their backends count.
func (p *Prediction) Accepted() []string {
	return slices.Compact(slices.Sorted(slices.Values(p.accepted)))
}

// OnlyUnreachable reports whether unreachable backends cause all of the harm.
func (p *Prediction) OnlyUnreachable() bool {
	return !slices.ContainsFunc(p.harmed, func(f flow) bool { return !f.unreachable }) &&
		!slices.ContainsFunc(p.defects, func(d defect) bool { return !d.unreachable })
}
