package main

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// Maximum list lengths on the page. The corresponding commands show everything.
const (
	liveRoutes    = 50
	liveBackends  = 200
	liveRevisions = 15
	liveEvents    = 40
	liveFailures  = 50
	liveProgress  = 50
)

// liveState is the page's data. Each field uses the JSON format of the corresponding command.
type liveState struct {
	Time         time.Time           `json:"time"`
	Control      string              `json:"control"`
	Status       statusOutput        `json:"status"`
	Top          topOutput           `json:"top"`
	Backends     []liveBackend       `json:"backends"`
	MoreBackends int                 `json:"more_backends"`
	Certificates []certificateOutput `json:"certificates"`
	Revisions    []revisionOutput    `json:"revisions"`
	Maintenance  []maintenanceRow    `json:"maintenance"`
	Events       []eventOutput       `json:"events"`
	// Rollout describes the last rollout in waves, if any.
	Rollout string          `json:"rollout"`
	Failed  []failedRequest `json:"failed"`
	Refused []failedRequest `json:"refused"`
}

// liveBackend is a backend of one route. Its rates cover all routes.
type liveBackend struct {
	backendOutput
	Rates *backendRates `json:"rates"` // nil if unknown
}

// liveView polls the cluster's state and computes rates between consecutive polls.
type liveView struct {
	dialer *connector
	client *client
	before map[string]*operatorv1.NodeSample
}

func (v *liveView) next(ctx context.Context) (*liveState, error) {
	ctx, cancel := v.dialer.withTimeout(ctx)
	defer cancel()
	c, state := v.client, &liveState{Time: time.Now().UTC(), Control: v.client.address, Events: []eventOutput{}}
	nodes, err := c.GetStatus(ctx, &operatorv1.GetStatusRequest{})
	if err != nil {
		return nil, err
	}
	state.Status = statusOf(nodes)
	var failures *operatorv1.ListFailuresResponse
	var failed error
	var group sync.WaitGroup
	group.Go(func() { state.Status.addProblems(ctx, c) })
	group.Go(func() { // run concurrently, since each call waits seconds for a hung node
		failures, failed = c.ListFailures(ctx, &operatorv1.ListFailuresRequest{Limit: liveFailures})
	})
	samples, err := c.ListSamples(ctx, &operatorv1.ListSamplesRequest{Routes: sampledRoutes})
	if group.Wait(); err != nil {
		return nil, err
	}
	if err := ifSupported(failed); err != nil {
		return nil, err
	}
	state.Failed, state.Refused = failuresOf(failures.GetFailed()), failuresOf(failures.GetRefused())
	before, after := v.before, samplesByNode(samples)
	state.Top, v.before = topOf(before, after, sampledRoutes), after
	backends, err := listBackends(ctx, c)
	if err != nil {
		return nil, err
	}
	state.Backends = withRates(backends, state.Top.Backends, before, after, liveBackends)
	state.MoreBackends = len(backends) - len(state.Backends)
	state.Top.Routes, state.Top.Backends = state.Top.Routes[:min(len(state.Top.Routes), liveRoutes)], nil
	if state.Certificates, err = listCertificates(ctx, c); err != nil {
		return nil, err
	}
	history, err := listRevisions(ctx, c, liveRevisions)
	if err != nil {
		return nil, err
	}
	state.Revisions = history.Revisions
	closed, err := c.ListMaintenance(ctx, &operatorv1.ListMaintenanceRequest{})
	if err := ifSupported(err); err != nil {
		return nil, err
	}
	state.Maintenance = maintenanceRows(closed)
	waves, err := c.GetRollout(ctx, &operatorv1.GetRolloutRequest{})
	if err := ifSupported(err); err != nil {
		return nil, err
	}
	if waves.GetRollout().GetState() != "" {
		state.Rollout = describeRollout(waves.GetRollout())
	}
	events, err := c.WatchEvents(ctx, &operatorv1.WatchEventsRequest{Limit: liveEvents})
	err = receiveAll(events, err, func(m *operatorv1.WatchEventsResponse) {
		for _, e := range m.GetEvents() {
			state.Events = append(state.Events, eventOf(e))
		}
	})
	slices.Reverse(state.Events)
	return state, err
}

// withRates returns up to limit backends with their rates, least healthy first.
func withRates(backends []backendOutput, busy []topBackend, before, after map[string]*operatorv1.NodeSample, limit int) []liveBackend {
	slices.SortStableFunc(backends, func(a, b backendOutput) int { return cmp.Compare(severity(a.State), severity(b.State)) })
	rates := map[string]*backendRates{}
	for i := range busy {
		rates[busy[i].Backend] = &busy[i].backendRates
	}
	idle := new(backendRates)
	for name, n := range after {
		if s := n.GetSample(); s != nil && (before[name].GetSample() == nil || !hasAllBackends(s)) {
			idle = nil // unlisted backends may have traffic
		}
	}
	out := []liveBackend{}
	for _, b := range backends[:min(len(backends), limit)] {
		out = append(out, liveBackend{b, cmp.Or(rates[b.Address], idle)})
	}
	return out
}

// severity ranks backend states, worst first.
func severity(state string) int {
	return slices.Index([]string{"unhealthy", "ejected", "draining", "unknown", "healthy"}, state)
}

// ifSupported ignores the Unimplemented error of an older control node. The page omits that section.
func ifSupported(err error) error {
	if status.Code(err) == codes.Unimplemented {
		return nil
	}
	return err
}

func failuresOf(all []*operatorv1.ListedFailure) []failedRequest {
	out := []failedRequest{}
	for _, f := range all {
		out = append(out, failedRequestOf(f.GetNode(), f.GetRequest()))
	}
	return out
}
