package deploy

import (
	"context"
	"fmt"
	"time"

	"github.com/pyserve/pyserve/config/visible"
	"github.com/pyserve/pyserve/control/assertion"
	"github.com/pyserve/pyserve/control/counts"
	"github.com/pyserve/pyserve/control/discovery/catalog"
	"github.com/pyserve/pyserve/control/replication"
	"github.com/pyserve/pyserve/control/traffic"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

const (
	// roundInterval is the pause between the rounds of a watch. A burst of errors within a few rounds
	// must not decide.
	roundInterval = 300 * time.Millisecond
	// roundTimeout limits a round, so that one hung node cannot delay the verdict.
	roundTimeout = time.Second
)

// watchMembers gives the new members a percentage of the requests and then all of them, and compares
// them with the old ones. It returns the reason to withdraw them, or "".
func (d *deployment) watchMembers(ctx context.Context, percent uint32) (reason string, err error) {
	members := d.Stage(d.List(d.Key).GetMembers(), d.Now())
	pending, active := catalog.Canaries(catalog.EndpointsOf(members), d.Addresses)
	if len(pending) == 0 || active == 0 {
		d.progress("skipping the watch: there are not both old and new members to compare")
		return "", nil
	}
	query := &fleetv1.EndpointQuery{Key: d.Key, Addresses: pending, Traffic: true}
	names, length := catalog.Abbreviate(pending), visible.Duration(d.watch)

	first := d.Ledger.Sample(ctx)
	past, err := d.baseline(first, first)
	if err != nil {
		return "", err
	}
	line, hasLatency := fmt.Sprintf("sending 100%% of the requests to %s for %s", names, length), false
	var served counts.Counts
	d.oldFailing = mostlyFails(past)
	if percent < 100 {
		line = fmt.Sprintf("switching to %s; the old members can take over for up to %s", names, length)
		canary := newCanaryWatch(d.watch, percent, d.queryNodes(ctx, query))
		if !d.oldFailing {
			text := fmt.Sprintf("sending %d%% of the requests to %s for %s", percent, names, length)
			if reason, err = d.runPhase(ctx, percent, text, query, canary.observe); reason != "" || err != nil {
				return reason, err
			}
		}
		if d.oldFailing = d.oldFailing || canary.oldFail; d.oldFailing {
			d.progress("skipping the canary: most requests to the old members fail")
		}
		served, _ = canary.pair.Counts()
		hasLatency = canary.pair.HasLatency() && !canary.oldFail
	}

	last := d.Ledger.Sample(ctx)
	if past, err = d.baseline(first, last); err != nil {
		return "", err
	}
	w := newFullWatch(d.watch, hasLatency, past, d.queryNodes(ctx, query))
	w.canary, d.switching = served, percent < 100
	reason, err = d.runPhase(ctx, 100, line, query,
		func(elapsed time.Duration, results reports) (bool, string) {
			round, cancel := context.WithTimeout(ctx, roundTimeout+time.Duration(len(results))*10*time.Millisecond)
			defer cancel()
			for _, closed := range d.Maintenance() {
				delete(w.routes, closed.GetRoute())
			}
			return w.observe(elapsed, results, d.Ledger.Sample(round))
		})
	if reason == "" && err == nil {
		d.reportEvidence(w)
	}
	return reason, err
}

// baseline returns the recent traffic of the routes that use the service. The traffic between two
// samples replaces it if that mostly failed.
func (d *deployment) baseline(first, last traffic.Samples) (traffic.ByRoute, error) {
	routes, err := d.routes()
	recent, past := d.Ledger.Baseline(nil, nil), traffic.ByRoute{}
	recent.UpdateFailing(first, last)
	for _, name := range routes {
		past[name] = recent[name]
	}
	for _, closed := range d.Maintenance() {
		delete(past, closed.GetRoute())
	}
	return past, err
}

func mostlyFails(routes traffic.ByRoute) bool {
	var sum counts.Counts
	for _, u := range routes {
		sum.Add(u.Counts)
	}
	return isFailing(sum)
}

// runPhase gives the new members a percentage of the requests until observe reports that it is done.
func (d *deployment) runPhase(
	ctx context.Context, percent uint32, line string, query *fleetv1.EndpointQuery,
	observe func(elapsed time.Duration, results reports) (done bool, reason string),
) (reason string, err error) {
	err = d.advance(unaudited(), storev1.Deploy_PHASE_WATCHING, func(list *storev1.MemberList) error {
		list.Members = d.Stage(list.Members, d.Now().Add(d.watch+pendingMargin))
		list.Deploys[0].CanaryPercent, list.Deploys[0].OldFailing = percent, d.oldFailing
		return nil
	})
	if err != nil {
		return "", err
	}
	d.progress(line)
	d.AddEvent(d.Key, d.record.GetAuthor(), line)
	if percent == 100 {
		d.AwaitNodes(ctx)
		if err := d.purge(); err != nil {
			return "", err
		}
	}

	for began, done := time.Now(), false; !done; {
		if err := d.pause(ctx, roundInterval); err != nil {
			return "", err
		}
		round, cancel := context.WithTimeout(ctx,
			roundTimeout+time.Duration(len(d.Fleet.Nodes()))*10*time.Millisecond)
		results := d.queryNodes(round, query)
		cancel()
		if !d.Store.IsLeader() {
			return "", replication.ErrNotLeader
		}
		done, reason = observe(time.Since(began), results)
	}
	return reason, context.Cause(ctx)
}

func (d *deployment) reportEvidence(w *fullWatch) {
	d.warnings = append(d.warnings, w.doubts()...)
	served, proven := w.evidence()
	if proven {
		d.progress("no regression: " + served)
	} else {
		d.warnings = append(d.warnings, "unproven: too little traffic to judge: "+served+assertion.Hint)
	}
}

// sampleTraffic derives the queried endpoints' traffic from the general counters of a 0.3.0 node, which
// cover only the busiest endpoints.
func (s *Deploys) sampleTraffic(
	ctx context.Context, node string, q *fleetv1.EndpointQuery,
) (*fleetv1.EndpointTraffic, error) {
	result, err := s.Fleet.SendCommand(ctx, node, &fleetv1.NodeCommand{Take: &fleetv1.TakeSample{Routes: 1000}})
	var queried, others counts.Counts
	for _, b := range result.GetSample().GetBackends() {
		for _, e := range b.GetEndpoints() {
			switch {
			case b.GetAddress() != q.GetKey():
			case catalog.Change{Addresses: q.GetAddresses()}.Has(e.GetAddress()):
				queried.Add(counts.Of(e.GetCounts()))
			default:
				others.Add(counts.Of(e.GetCounts()))
			}
		}
	}
	return &fleetv1.EndpointTraffic{Queried: queried.Message(), Others: others.Message()}, err
}
