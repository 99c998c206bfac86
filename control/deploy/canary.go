package deploy

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/pyserve/pyserve/config/visible"
	"github.com/pyserve/pyserve/control/discovery/catalog"
	"github.com/pyserve/pyserve/control/judge"
	"github.com/pyserve/pyserve/control/replication"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

const (
	// roundTimeout limits a round of node queries during a watch, so that one hung node cannot delay the verdict.
	roundTimeout = time.Second
	// unreadyLimit is how long a canary may be unhealthy, ejected or unconfirmed on a node.
	unreadyLimit = 5 * time.Second
	// maxWarmUp limits the first half of the watch, during which the new members may be slow.
	maxWarmUp = 15 * time.Second
	// hangLimit is how long the new members may accumulate requests without completing any.
	hangLimit = 10 * time.Second
	// fewRequests is the number of pending or rejected requests that is suspicious if no request has succeeded.
	fewRequests = 3
)

// watchCanary sends the new members a percentage of the requests, and compares them with the other members. It returns
// the reason to withdraw them, or "".
func (d *deployment) watchCanary(ctx context.Context, percent uint32) (reason string, err error) {
	members := d.Stage(d.List(d.Key).GetMembers(), d.Now())
	pending, active := catalog.Canaries(catalog.EndpointsOf(members), d.Addresses)
	if len(pending) == 0 || active == 0 {
		d.progress("skipping the watch: there are not both old and new members to compare")
		return "", nil
	}
	query := &fleetv1.EndpointQuery{Key: d.Key, Addresses: pending, Traffic: true}
	w := newCanaryWatch(d.watch, d.servesHTTP())
	w.begin(d.queryNodes(ctx, query), percent == 100)
	err = d.advance(unaudited(), storev1.Deploy_PHASE_WATCHING, func(list *storev1.MemberList) error {
		list.Members = d.Stage(list.Members, d.Now().Add(d.watch+pendingMargin))
		list.Deploys[0].CanaryPercent = percent
		return nil
	})
	if err != nil {
		return "", err
	}
	line := fmt.Sprintf("sending %d%% of the requests to %s for %s", percent, catalog.Abbreviate(pending), visible.Duration(d.watch))
	d.progress(line)
	d.AddEvent(d.Key, d.record.GetAuthor(), line)
	if percent == 100 {
		d.AwaitNodes(ctx)
		if err := d.purge(); err != nil {
			return "", err
		}
	}
	for began, done := time.Now(), false; !done; {
		if err := d.pause(ctx); err != nil {
			return "", err
		}
		round, cancel := context.WithTimeout(ctx, roundTimeout+time.Duration(len(w.last))*10*time.Millisecond)
		results := d.queryNodes(round, query)
		if cancel(); !d.Store.IsLeader() {
			return "", replication.ErrNotLeader
		}
		done, reason = w.observe(time.Since(began), results)
	}
	if added, old := w.pair.Counts(); reason == "" && percent < 100 && added.Requests == 0 && old.Requests > 0 {
		d.progress("no request reached the new members, for example because all clients are sticky")
		return d.watchCanary(ctx, 100)
	}
	if reason == "" {
		d.reportEvidence(w.pair)
	}
	return reason, context.Cause(ctx)
}

func (d *deployment) reportEvidence(pair *judge.Pair) {
	added, old := pair.Counts()
	counts := fmt.Sprintf("the new members served %d requests (%d failed), the old members %d (%d failed)",
		added.Requests, added.Errors, old.Requests, old.Errors)
	if pair.Judge(1, judge.Excess{}).Verdict == judge.Inconclusive {
		d.warnings = append(d.warnings, "too little traffic to judge: "+counts)
	} else {
		d.progress("no regression: " + counts)
	}
}

// servesHTTP reports whether any route other than a TCP route uses the service.
func (d *deployment) servesHTTP() bool {
	active, err := d.Active()
	if err != nil {
		return true
	}
	for _, route := range active.Routes {
		if route.GetTcp() == nil && slices.Contains(catalog.ServicesOf(active, route), catalog.ServiceName(d.Key)) {
			return true
		}
	}
	return false
}

// sampleTraffic derives the queried endpoints' traffic from the general counters of a 0.3.0 node, which cover only
// the busiest endpoints.
func (s *Deploys) sampleTraffic(ctx context.Context, node string, q *fleetv1.EndpointQuery) (*fleetv1.EndpointTraffic, error) {
	result, err := s.Fleet.SendCommand(ctx, node, &fleetv1.NodeCommand{Take: &fleetv1.TakeSample{Routes: 1000}})
	var queried, others judge.Counts
	for _, b := range result.GetSample().GetBackends() {
		for _, e := range b.GetEndpoints() {
			switch {
			case b.GetAddress() != q.GetKey():
			case catalog.Change{Addresses: q.GetAddresses()}.Has(e.GetAddress()):
				queried.Add(judge.CountsOf(e.GetCounts()))
			default:
				others.Add(judge.CountsOf(e.GetCounts()))
			}
		}
	}
	message := func(c judge.Counts) *fleetv1.Counts {
		return &fleetv1.Counts{Requests: c.Requests, Errors: c.Errors, Refused: c.ClientErrors, Buckets: c.Durations}
	}
	return &fleetv1.EndpointTraffic{Queried: message(queried), Others: message(others)}, err
}

// canaryWatch decides from the nodes' reports whether new members are worse than the old ones. It has no clock.
type canaryWatch struct {
	length       time.Duration
	judgeLatency bool
	pair         *judge.Pair
	last         map[string]*fleetv1.EndpointTraffic // by node
	unready      bool                                // some node cannot use the new members
	since        time.Duration                       // when unready was set
	oldOpen      uint64                              // the most requests that the old members had in flight
}

func newCanaryWatch(length time.Duration, judgeLatency bool) *canaryWatch {
	return &canaryWatch{
		length: length, judgeLatency: judgeLatency, pair: judge.NewPair(), last: map[string]*fleetv1.EndpointTraffic{},
	}
}

// begin takes the reports from before the new members get requests. With usePast, the old members' earlier requests
// are the baseline.
func (w *canaryWatch) begin(results map[string]queryResult, usePast bool) {
	w.count(results)
	if usePast {
		for _, t := range w.last {
			w.pair.Observe(judge.Counts{}, judge.CountsOf(t.GetOthers()))
		}
	}
}

// count adds the attempts since each node's previous report, and returns the new members' requests in flight.
func (w *canaryWatch) count(results map[string]queryResult) (open uint64) {
	var added, old judge.Counts
	var oldOpen uint64
	for node, r := range results {
		if r.err != nil {
			continue
		}
		if was := w.last[node]; was != nil {
			added.Add(judge.CountsOf(r.traffic.GetQueried()).Since(judge.CountsOf(was.GetQueried())))
			old.Add(judge.CountsOf(r.traffic.GetOthers()).Since(judge.CountsOf(was.GetOthers())))
		}
		w.last[node] = r.traffic
		open, oldOpen = open+r.progress.GetOpen(), oldOpen+r.traffic.GetOthersOpen()
	}
	w.pair.Observe(added, old)
	w.oldOpen = max(w.oldOpen, oldOpen)
	return open
}

// observe takes the reports at a time since the watch began. It reports whether the watch is over, and any reason to
// withdraw the new members.
func (w *canaryWatch) observe(elapsed time.Duration, results map[string]queryResult) (done bool, reason string) {
	open, unready := w.count(results), unreadyReason(results)
	if unready == "" || !w.unready {
		w.since = elapsed
	}
	w.unready = unready != ""
	var ignored judge.Excess
	if !w.judgeLatency || elapsed < min(w.length/2, maxWarmUp) {
		ignored[judge.Slow] = judge.Ignored
	}
	added, old := w.pair.Counts()
	switch r := w.pair.Judge(1, ignored); {
	case r.Verdict == judge.Worse:
		return true, r.Reason + " on the old members"
	case elapsed-w.since >= unreadyLimit:
		return true, "the new members did not stay healthy (" + unready + ")"
	case elapsed >= min(w.length, hangLimit) && added.Requests == 0 && old.Requests > 0 && open >= max(fewRequests, 2*w.oldOpen):
		return true, fmt.Sprintf("the new members responded to none of %d requests", open)
	case elapsed < w.length || unready != "":
		return false, ""
	// Too few requests for a proof, but nothing suggests that the new members work.
	case added.Good() == 0 && (added.Errors > 0 || added.Requests >= fewRequests) && 2*old.Good() > old.Requests:
		return true, fmt.Sprintf("none of %d requests succeeded, compared with %d of %d on the old members",
			added.Requests, old.Good(), old.Requests)
	}
	return true, ""
}
