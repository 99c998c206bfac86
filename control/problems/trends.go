package problems

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/pyserve/pyserve/config/model"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// The rules in this file compare the current traffic with the history. Each needs two independent signs, because
// scanners and the time of day move any single number. A condition keeps the history from before it began, so an
// outage does not become the new baseline.

const (
	// trendLifetime is the time after which a change of traffic counts as intended.
	trendLifetime = time.Hour
	// minShifted is the smallest number of requests that counts as a shift.
	minShifted = 5
	// minSteady is the number of requests per snapshot from which their absence is significant.
	minSteady = 15
	// dropWindow is how soon after an apply traffic must have stopped.
	dropWindow = 30 * time.Second
	// trendDelay outlasts the snapshots that include a single stall or burst.
	trendDelay = 12 * time.Second
	// Latency must rise by this factor and by this many milliseconds.
	latencyFactor, latencyRise = 4, 250
)

// baseline is a list of snapshots, oldest first.
type baseline []snapshot

// baseline returns the snapshots that ended before the current period began or, for an open condition, before
// the condition did.
func (u *update) baseline(kind, subject string) baseline {
	all, end := u.history, u.current().start()
	if c := u.open[key{kind, subject}]; c != nil {
		if u.Now.Sub(c.since) > trendLifetime {
			return nil
		}
		all, end = c.before, end.Add(-u.Now.Sub(c.since))
	}
	at := slices.IndexFunc(all, func(s snapshot) bool { return s.time.After(end) })
	if at < 0 {
		return all
	}
	return all[:at]
}

// values returns a route's values in ascending order, starting with its first request.
func (b baseline) values(route string, value func(*operatorv1.Rates) float32) (out []float32) {
	for _, s := range b {
		if r := s.rates[route]; len(out) > 0 || r.GetRequests() > 0 {
			out = append(out, value(r))
		}
	}
	slices.Sort(out)
	return out
}

// quantile returns the minimum (0), median (0.5) or maximum (1) of a route's values, or 0 if it had no requests.
func (b baseline) quantile(q float64, route string, value func(*operatorv1.Rates) float32) float32 {
	values := b.values(route, value)
	if len(values) == 0 {
		return 0
	}
	return values[int(q*float64(len(values)-1))]
}

var (
	requests  = (*operatorv1.Rates).GetRequests
	refused   = (*operatorv1.Rates).GetRefused
	redirects = (*operatorv1.Rates).GetRedirects
)

func succeeded(r *operatorv1.Rates) float32 {
	return r.GetRequests() - r.GetRefused() - r.GetErrors() - r.GetRedirects()
}

// exceeds reports whether the rate high is above low by more than chance explains: by three standard deviations
// of a Poisson process with the rate low.
func (u *update) exceeds(high, low float32) bool {
	seconds := float64(u.Traffic.GetSeconds())
	return float64(high-low)*seconds >= max(minShifted, 3*math.Sqrt(float64(max(low, 0))*seconds))
}

func (u *update) checkTrends() {
	if u.Traffic.GetTotal() == nil {
		return
	}
	unmatched := u.checkUnmatched() || u.checkMistypedHost()
	dropped := !unmatched && u.checkDrop("")
	for _, name := range slices.Sorted(maps.Keys(u.Traffic.GetRoutes())) {
		if name == model.NoRoute || u.hadOutage(name, u.current()) {
			continue
		}
		u.checkLatency(name)
		u.checkClientErrors(name)
		u.checkRedirects(name)
		if !unmatched && !dropped && u.routes[name] != nil {
			u.checkDrop(name)
		}
	}
}

// checkClientErrors reports a route whose requests now get a 4xx status instead of succeeding.
func (u *update) checkClientErrors(route string) {
	now, b := u.Traffic.GetRoutes()[route], u.baseline(ClientErrors, route)
	rise, usual := refused(now)-b.quantile(0.5, route, refused), b.quantile(0.5, route, succeeded)
	if !u.exceeds(refused(now), refused(now)-rise) || refused(now) < requests(now)/4 {
		return
	}
	if lost := usual - succeeded(now); lost < usual/2 || !u.exceeds(lost, 0) {
		if _, from := u.shifted(b, route, nil); from == nil {
			return
		}
	}
	u.addAfter(snapshotInterval, &Finding{
		Kind: ClientErrors, Subject: route, Routes: []string{route}, Severity: Warning, Notice: true, Requests: rise,
		Title:    formatShare(refused(now), requests(now)) + " of requests to " + route + " get a 4xx status",
		Evidence: "such requests used to succeed", Command: whyCommand(route),
	})
}

// checkRedirects reports a route whose successes have turned into redirects. In a loop, each request
// causes several; otherwise the application may have moved.
func (u *update) checkRedirects(route string) {
	now, b := u.Traffic.GetRoutes()[route], u.baseline(RouteFailing, route)
	usual, before := b.quantile(0.5, route, succeeded), b.quantile(0.5, route, redirects)
	if redirects(now) < 9*succeeded(now) || succeeded(now) > usual/2 || !u.exceeds(usual, succeeded(now)) ||
		!u.exceeds(redirects(now), before) || u.next[key{RouteFailing, route}] != nil {
		return
	}

	f := &Finding{
		Kind: RouteFailing, Subject: route, Routes: []string{route}, Severity: Critical, Requests: usual,
		Title:    formatShare(redirects(now), requests(now)) + " of requests to " + route + " are redirected",
		Evidence: "such requests used to succeed, so this may be a redirect loop",
		State:    stateRedirected,
	}
	if redirects(now) < 2*(usual+before) {
		f.Severity, f.Notice = Warning, true
	}
	u.add(f)
}

// matched returns the requests per second of a route, or of all routes if route is empty.
func (s snapshot) matched(route string) (rate float32) {
	if route != "" {
		return requests(s.rates[route])
	}
	for name, r := range s.rates {
		if name != model.NoRoute {
			rate += requests(r)
		}
	}
	return rate
}

// steady returns the last rate of a route, or of all routes, if it has had requests without interruption.
func (b baseline) steady(route string) float32 {
	b = b[max(0, slices.IndexFunc(b, func(s snapshot) bool { return s.matched(route) > 0 })):]
	if len(b) == 0 || slices.ContainsFunc(b, func(s snapshot) bool { return s.matched(route) == 0 }) {
		return 0
	}
	if last := b[len(b)-1]; last.matched(route)*last.seconds >= minSteady {
		return last.matched(route)
	}
	return 0
}

// checkDrop reports a route, or the cluster, whose steady traffic stopped with an apply.
func (u *update) checkDrop(route string) bool {
	history, began := u.history, u.Now
	if c := u.open[key{TrafficDrop, route}]; c != nil {
		history, began = c.before, c.since
	}
	for i, s := range slices.Backward(history) {
		if began.Sub(s.time) > dropWindow || u.Now.Sub(began) > trendLifetime {
			break
		}
		if s.revision == u.Status.GetRevision() || i+1 < len(history) && history[i+1].revision == s.revision {
			continue
		}
		before := baseline(history[:i+1]).steady(route)
		if now := u.current().matched(route); before > 0 && now <= before/20 {
			f := &Finding{
				Kind: TrafficDrop, Subject: route, Severity: Warning, Notice: true, Requests: before - now,
				Title:    "Traffic has stopped",
				Evidence: fmt.Sprintf("it fell from %.1f to %.1f requests per second", before, now),
			}
			if route != "" {
				f.Title, f.Routes = "Traffic to "+route+" has stopped", []string{route}
			}
			u.add(f)
			return true
		}
	}
	return false
}

// checkLatency reports a route whose responses have become much slower, or have stopped while requests pile up.
func (u *update) checkLatency(route string) {
	now, b := u.current(), u.baseline(Latency, route)
	r := now.rates[route]
	f := &Finding{Kind: Latency, Subject: route, Routes: []string{route}, Severity: Warning, Notice: true}
	p95, p99 := b.quantile(0.5, route, (*operatorv1.Rates).GetP95Ms), b.quantile(0.5, route, (*operatorv1.Rates).GetP99Ms)
	var inFlight uint32
	for _, s := range b {
		inFlight = max(inFlight, s.inFlight)
	}
	switch slow := r.GetP95Ms(); {
	case b.quantile(1, route, requests)*now.seconds < minSteady:
		return
	case p95 > 0 && slow > max(latencyFactor*p95, p95+latencyRise, 2*p99):
		f.Requests, f.Title = requests(r), "Requests to "+route+" have become slow"
		f.Evidence = fmt.Sprintf("p95 rose from %s to %s", formatMilliseconds(p95), formatMilliseconds(slow))
	case requests(r) == 0 && b.steady(route) > 0 && now.inFlight > inFlight+1:
		f.Requests, f.Title = b.steady(route), "Requests to "+route+" are not completing"
		f.Evidence = fmt.Sprintf("none has ended for %.0f s, and %d requests are in flight", now.seconds, now.inFlight)
	default:
		return
	}
	f.Command = whyCommand(route)
	u.addAfter(trendDelay, f)
}
