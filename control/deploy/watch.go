package deploy

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/pyserve/pyserve/config/visible"
	"github.com/pyserve/pyserve/control/counts"
	"github.com/pyserve/pyserve/control/discovery/catalog"
	"github.com/pyserve/pyserve/control/judge"
	"github.com/pyserve/pyserve/control/traffic"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// This file decides from the nodes' reports whether new members are worse than the old ones. It has no
// clock.

const (
	// unreadyLimit is how long a new member may be unhealthy, ejected or unconfirmed on a node.
	unreadyLimit = 5 * time.Second
	// hangLimit is how long a canary may accumulate requests without a success.
	hangLimit = 10 * time.Second
	// pageLoadTime is how long a page of the old version may go on requesting its assets.
	pageLoadTime = 5 * time.Second
	// minFullWatch is how long the new members get all requests, at least, before they count as proven.
	minFullWatch = 10 * time.Second
	// fewRequests is the number of pending or failed requests that is suspicious, and enoughSuccesses the
	// number of successes that proves a deploy.
	fewRequests, enoughSuccesses = 3, 10
)

// isFailing reports whether most requests fail, not counting those that are rejected.
func isFailing(c counts.Counts) bool {
	return c.Errors >= fewRequests && c.Errors > c.Successes+c.Redirects
}

// attempts follows the attempts and the health of a service's members.
type attempts struct {
	last    map[string]*fleetv1.EndpointTraffic // by node
	elapsed time.Duration
	// unready is why some node cannot use the new members, and since is when that began.
	unready       string
	since         time.Duration
	open, oldOpen uint64 // in flight now, and the most that the old members had
}

// newAttempts takes the reports from before the members' shares change.
func newAttempts(results reports) attempts {
	a := attempts{last: map[string]*fleetv1.EndpointTraffic{}}
	a.count(0, results)
	a.unready = ""
	return a
}

// count returns the attempts since each node's previous report.
func (a *attempts) count(elapsed time.Duration, results reports) judge.Interval {
	i := judge.Interval{Length: elapsed - a.elapsed}
	var open, oldOpen uint64
	for node, r := range results {
		if r.err != nil {
			continue
		}
		if was := a.last[node]; was != nil {
			i.Candidate.Add(counts.Of(r.traffic.GetQueried()).Since(counts.Of(was.GetQueried())))
			i.Baseline.Add(counts.Of(r.traffic.GetOthers()).Since(counts.Of(was.GetOthers())))
		}
		a.last[node] = r.traffic
		open += r.progress.GetOpen()
		oldOpen += r.traffic.GetOthersOpen()
	}
	a.elapsed, a.open, a.oldOpen = elapsed, open, max(a.oldOpen, oldOpen)

	unready := unreadyReason(results)
	if unready == "" || a.unready == "" {
		a.since = elapsed
	}
	a.unready = unready
	return i
}

// verdict returns the reason to withdraw the new members, given a comparison with the old ones, or "".
func (a *attempts) verdict(r judge.Result) string {
	switch {
	case r.Verdict == judge.Worse:
		return r.Reason + " on the old members"
	case a.elapsed-a.since >= unreadyLimit:
		return "the new members did not stay healthy (" + a.unready + ")"
	}
	return ""
}

// canaryWatch compares the attempts of the new and the old members while both get requests.
type canaryWatch struct {
	attempts
	pair    *judge.Pair
	oldFail bool // waiting would only prolong an outage
}

func newCanaryWatch(length time.Duration, percent uint32, results reports) *canaryWatch {
	return &canaryWatch{
		attempts: newAttempts(results),
		pair:     judge.NewPair(judge.Options{Share: float64(percent) / 100, Length: length}),
	}
}

// observe takes the reports at a time since the watch began. It reports whether the watch is over, and
// any reason to withdraw the new members.
func (w *canaryWatch) observe(elapsed time.Duration, results reports) (done bool, reason string) {
	w.pair.Observe(w.count(elapsed, results))
	if reason := w.verdict(w.pair.Judge(1, judge.Excess{})); reason != "" {
		return true, reason
	}

	added, old := w.pair.Counts()
	switch {
	case elapsed >= min(w.pair.Length, hangLimit) && added.Successes == 0 && old.Successes > 0 &&
		w.open >= max(fewRequests, 2*w.oldOpen):
		return true, fmt.Sprintf("the new members responded to none of %d requests", w.open)
	case isFailing(old) && added.Successes > added.Errors:
		w.oldFail = true
		return true, ""
	case elapsed < w.pair.Length || w.unready != "" || w.pair.Confirming():
		return false, ""
	// Too few requests for a proof, but nothing suggests that the new members work.
	case w.pair.Successes() == 0 && added.Errors >= fewRequests && !isFailing(old):
		return true, fmt.Sprintf("none of %d requests succeeded, compared with %d of %d on the old members",
			added.Requests, old.Good(), old.Requests)
	}
	return true, ""
}

// fullWatch compares each of a service's routes with its past while the new members get all requests.
type fullWatch struct {
	attempts
	// rescued holds the new members' failures that the old members have hidden from the routes.
	rescued  *judge.Pair
	routes   map[string]*judge.Pair
	previous traffic.Samples
	// late counts the successes of each version once the pages of the old one should have loaded.
	late struct{ added, old uint64 }
	// canary holds the new members' attempts before the watch.
	canary counts.Counts
	// hasLatency is set if the canary has compared latency, so that the watch may end early.
	hasLatency bool
}

func newFullWatch(length time.Duration, hasLatency bool, past traffic.ByRoute, results reports) *fullWatch {
	w := &fullWatch{attempts: newAttempts(results), routes: map[string]*judge.Pair{}, hasLatency: hasLatency}
	for name, u := range past {
		w.routes[name] = judge.NewPair(judge.Options{Past: u.Counts, Seconds: u.Seconds, Length: length})
	}

	var old counts.Counts
	for _, t := range w.last {
		old.Add(counts.Of(t.GetOthers()))
	}
	w.rescued = judge.NewPair(judge.Options{
		Past: counts.Counts{Successes: old.Successes + old.Redirects, Errors: old.Errors,
			KnownFailed: old.Errors},
		Length: length,
	})
	return w
}

// observe is like [canaryWatch.observe].
func (w *fullWatch) observe(
	elapsed time.Duration, results reports, samples traffic.Samples,
) (done bool, reason string) {
	i := w.count(elapsed, results)
	failed := min(i.Candidate.Errors, i.Baseline.Successes)
	missed := min(i.Candidate.Rejected, i.Baseline.Successes-failed)
	w.rescued.Observe(judge.Interval{Length: i.Length, Candidate: counts.Counts{
		Successes: i.Candidate.Successes + i.Candidate.Redirects, Errors: failed, KnownFailed: failed,
		Rejected: missed, ClientErrors: missed, KnownRejected: missed,
	}})
	if reason := w.verdict(w.rescued.Judge(1, judge.Excess{})); reason != "" {
		return true, reason
	}

	if elapsed > min(w.rescued.Length/2, pageLoadTime) {
		w.late.added += i.Candidate.Successes + i.Candidate.Redirects
		w.late.old += i.Baseline.Successes - failed - missed
	}

	latest, length := traffic.Between(w.previous, samples, 0)
	if samples != nil {
		w.previous = samples
	}
	proven, confirming := w.hasLatency && w.rescued.Proven() && !w.needsOld(0.1), w.rescued.Confirming()
	for _, name := range slices.Sorted(maps.Keys(w.routes)) {
		p := w.routes[name]
		p.Observe(judge.Interval{Length: length, Candidate: latest[name].Counts})
		result := p.Judge(len(w.routes), judge.Excess{})
		if result.Verdict != judge.Worse {
			result = p.Outage(judge.Excess{}, 0)
		}
		if result.Verdict == judge.Worse {
			return true, "route " + name + ": " + w.verdict(result)
		}
		proven = proven && (p.Proven() || p.Past.Good() == 0 && p.Successes() == 0)
		confirming = confirming || p.Confirming()
	}

	if w.unready != "" || confirming || elapsed < w.rescued.Length && (!proven || elapsed < minFullWatch) {
		return false, ""
	}
	if w.needsOld(0.5) {
		return true, fmt.Sprintf("the old members had to serve %d of %d requests, which the new ones lack",
			w.late.old, w.late.old+w.late.added)
	}
	return true, w.noSuccess()
}

// needsOld reports whether the old members still serve a share of the requests, apart from those that
// they had in flight.
func (w *fullWatch) needsOld(share float64) bool {
	rescued := float64(w.late.old) - float64(w.oldOpen)
	return rescued >= fewRequests && rescued > share*float64(w.late.old+w.late.added)
}

// noSuccess returns a reason if there were too few requests for a proof, but nothing suggests that the
// new members work.
func (w *fullWatch) noSuccess() string {
	var sum, past counts.Counts
	for _, p := range w.routes {
		now, _ := p.Counts()
		sum.Add(now)
		past.Add(p.Past)
	}
	hidden, _ := w.rescued.Counts()
	failed := sum.Errors + sum.KnownRejected + hidden.Errors + hidden.Rejected + w.canary.Errors

	if w.canary.Successes+w.rescued.Successes() > min(sum.Redirects, sum.KnownRejected) || failed == 0 ||
		isFailing(past) && failed < fewRequests {
		return ""
	}
	return fmt.Sprintf("none of %d requests succeeded, compared with %d of %d on the old members",
		sum.Requests+w.canary.Requests, past.Good(), past.Requests)
}

// evidence describes the new members' requests, and reports whether they prove the deploy.
func (w *fullWatch) evidence() (text string, proven bool) {
	var sum counts.Counts
	var successes uint64
	var idle []string
	for _, name := range slices.Sorted(maps.Keys(w.routes)) {
		p := w.routes[name]
		now, _ := p.Counts()
		sum.Add(now)
		successes += p.Successes()
		if p.Successes() == 0 && p.Past.Good() > 0 {
			idle = append(idle, name)
		}
	}

	text = fmt.Sprintf("the new members served %s (%d failed)",
		visible.Count(int(sum.Requests), "request"), sum.Errors)
	if successes < enoughSuccesses && sum.Requests > successes+sum.Errors {
		text += fmt.Sprintf(", of which %d succeeded", successes)
	}
	if successes >= enoughSuccesses && len(idle) > 0 {
		text += ", but had no success on route " + catalog.Abbreviate(idle)
	}
	return text, successes >= enoughSuccesses && len(idle) == 0
}

// doubts describes what may be harm, but could not be told from a scanner or from old pages.
func (w *fullWatch) doubts() (warnings []string) {
	if w.needsOld(0.1) {
		warnings = append(warnings,
			fmt.Sprintf("%d requests were for assets that only the old members have", w.late.old))
	}
	for _, name := range slices.Sorted(maps.Keys(w.routes)) {
		p := w.routes[name]
		now, _ := p.Counts()
		if more := p.Excess()[judge.ClientErrors]; more >= 0.25 && now.Requests >= 2*enoughSuccesses {
			return append(warnings, fmt.Sprintf("route %s: %d of %d requests were rejected or redirected, "+
				"far more than before; unless that is a scanner, run deploy --rollback",
				name, now.Rejected+now.Redirects, now.Requests))
		}
	}
	return warnings
}
