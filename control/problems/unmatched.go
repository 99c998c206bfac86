package problems

import (
	"cmp"
	"fmt"
	"maps"
	"net"
	"net/url"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/diff"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/visible"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// lostToNarrowing returns the successful requests per second that routes have lost since a snapshot. It considers only
// routes whose requests may no longer match, and not those that were renamed or extended.
func (u *update) lostToNarrowing(s snapshot) map[string]float32 {
	lost := map[string]float32{}
	if u.Config == nil || s.revision == u.Status.GetRevision() && !u.rollingOut() {
		return lost
	}
	covered := func(old string) bool {
		if u.routes[old] != nil {
			return diff.Covers(u.Config, old, s.config, old)
		}
		for name := range u.Traffic.GetRoutes() {
			if u.routes[name] != nil && s.config.Routes[name] == nil && diff.Covers(u.Config, name, s.config, old) {
				return true
			}
		}
		return false
	}
	for name := range s.config.Routes {
		before, now := succeeded(s.rates[name]), succeeded(u.Traffic.GetRoutes()[name])
		if now < 0.9*before && (u.rollingOut() || !covered(name)) { // the routes of a running rollout are unknown
			lost[name] = before - now
		}
	}
	return lost
}

// shifted reports whether a route's refused requests have risen since a change of routes, by about as many as the
// changed routes have lost. It returns the rise, and those routes with the largest loss first. If
// confirm is set, only the routes that it accepts count.
func (u *update) shifted(
	history []snapshot, route string, confirm func(config *model.Resources, route string) bool,
) (rise float32, from []string) {
	for i, s := range slices.Backward(history) {
		if i+1 < len(history) && history[i+1].revision == s.revision && !u.rollingOut() {
			continue // only the last snapshot of each revision is a baseline
		}
		before, now := refused(s.rates[route]), refused(u.Traffic.GetRoutes()[route])
		if !u.exceeds(now, before) {
			continue
		}
		lost := u.lostToNarrowing(s)
		if confirm != nil {
			maps.DeleteFunc(lost, func(name string, _ float32) bool { return !confirm(s.config, name) })
		}
		var sum, had float32
		for name, n := range lost {
			sum, had = sum+n, had+succeeded(s.rates[name])
		}
		// Clients that wait for each response send many more requests once these are refused.
		if sum >= (now-before)/2 || u.exceeds(sum, 0) && sum >= had/2 {
			return now - before, largestFirst(lost)
		}
	}
	return 0, nil
}

// checkUnmatched reports requests that had a route before a recent apply, and now get the proxy's 404.
func (u *update) checkUnmatched() bool {
	history, confirm, c := u.history, u.wouldMatchSample, u.open[key{UnmatchedRequests, ""}]
	if c != nil {
		history, confirm = c.before, nil
	}
	rise, from := u.shifted(history, model.NoRoute, confirm)
	if from == nil {
		return false
	}
	f := u.unmatched(rise, from, "they had a route before the config changed")
	if c != nil && u.Now.Sub(c.since) > trendLifetime { // the routes were probably removed on purpose
		f.Severity, f.Notice = Warning, true
	}
	u.add(f)
	return true
}

// sampleUnmatched returns the latest requests without a route on the node that has refused the most, with canonical hosts.
func (u *update) sampleUnmatched() []*fleetv1.FailedRequest {
	if u.sampled || u.Ask == nil {
		return u.sample
	}
	u.sampled = true
	all := u.Ask(u.topNode(refused), &fleetv1.NodeCommand{LatestFailures: 100, FailureRoute: model.NoRoute}).
		GetFailure().GetRefused()
	for _, r := range all {
		age := all[0].GetBegun().AsTime().Sub(r.GetBegun().AsTime()) // by the node's clock
		if r.GetRoute() == model.NoRoute && age.Seconds() <= float64(u.Traffic.GetSeconds()) {
			host := strings.TrimSuffix(strings.ToLower((&url.URL{Host: r.GetHost()}).Hostname()), ".")
			u.sample = append(u.sample, &fleetv1.FailedRequest{Host: host, Path: r.GetPath()})
		}
	}
	return u.sample
}

// wouldMatchSample reports whether a route matches the host and path of a sampled request. This tells a scan from an
// outage. Without a sample, or for a TCP route, the counts must suffice.
func (u *update) wouldMatchSample(config *model.Resources, name string) bool {
	sample, request := u.sampleUnmatched(), proto.CloneOf(config.Routes[name])
	one := &model.Resources{Routes: map[string]*resourcev1.Route{name: request}}
	return len(sample) == 0 || request.GetTcp() != nil || slices.ContainsFunc(sample, func(r *fleetv1.FailedRequest) bool {
		request.Hosts, request.Path, request.Match = []string{r.GetHost()}, r.GetPath(), resourcev1.PathMatch_PATH_MATCH_EXACT
		return diff.Covers(config, name, one, name)
	})
}

func (u *update) unmatched(rate float32, routes []string, why string) *Finding {
	return &Finding{
		Kind: UnmatchedRequests, Severity: Critical, Routes: routes, Requests: rate,
		Title:    formatShare(rate, u.Traffic.GetTotal().GetRequests()) + " of requests match no route",
		Evidence: why, Command: "pyservectl get failures --route " + model.NoRoute,
	}
}

// checkMistypedHost reports unmatched requests for a host that almost equals the host of an idle route. It needs
// no history, so it also covers a new route and a new leader.
func (u *update) checkMistypedHost() bool {
	rate := refused(u.Traffic.GetRoutes()[model.NoRoute])
	if !u.exceeds(rate, 0) || !u.Traffic.GetAllRoutes() {
		return false
	}
	sample, rates := u.sampleUnmatched(), map[string]float32{}
	for _, r := range sample {
		if net.ParseIP(r.GetHost()) == nil {
			rates[r.GetHost()] += rate / float32(len(sample))
		}
	}
	if len(rates) == 0 {
		return false
	}
	host, idle := largestFirst(rates)[0], map[string]string{}
	if !u.exceeds(rates[host], 0) {
		return false
	}
	for name, r := range u.routes {
		for _, h := range r.GetHosts() {
			if h == host {
				return false
			}
			if requests(u.Traffic.GetRoutes()[name]) == 0 && isTypo(host, h) {
				idle[h] = cmp.Or(min(idle[h], name), name)
			}
		}
	}
	if len(idle) == 0 {
		return false
	}
	near := slices.Min(slices.Collect(maps.Keys(idle)))
	u.add(u.unmatched(rates[host], []string{idle[near]},
		fmt.Sprintf("they are for %q, and route %s, which gets no requests, has the host %s", host, idle[near], near)))
	return true
}

// isTypo reports whether two hosts differ by one edit.
func isTypo(a, b string) bool {
	return len(a) <= len(b)+1 && len(b) <= len(a)+1 && visible.Distance(a, b) == 1
}
