package dashboard

import (
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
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
	Time         time.Time                `json:"time"`
	Control      string                   `json:"control"`
	Status       report.Status            `json:"status"`
	Top          report.Top               `json:"top"`
	Backends     []report.RatedBackend    `json:"backends"`
	MoreBackends int                      `json:"more_backends"`
	Certificates []report.Certificate     `json:"certificates"`
	Revisions    []report.RevisionSummary `json:"revisions"`
	Maintenance  []report.Maintenance     `json:"maintenance"`
	Events       []report.Event           `json:"events"`
	// Rollout describes the last rollout in waves, if any.
	Rollout string                 `json:"rollout"`
	Failed  []report.FailedRequest `json:"failed"`
	Refused []report.FailedRequest `json:"refused"`
}

// liveView polls the cluster's state and computes rates between consecutive polls.
type liveView struct {
	dialer *client.Dialer
	client *client.Conn
	before map[string]*operatorv1.NodeSample
}

func (v *liveView) next(ctx context.Context) (*liveState, error) {
	ctx, cancel := v.dialer.WithTimeout(ctx)
	defer cancel()
	c, state := v.client, &liveState{Time: time.Now().UTC(), Control: v.client.Address, Events: []report.Event{}}
	nodes, err := c.GetStatus(ctx, &operatorv1.GetStatusRequest{})
	if err != nil {
		return nil, err
	}
	state.Status = report.StatusOf(nodes)
	var failures *operatorv1.ListFailuresResponse
	var failed error
	var group sync.WaitGroup
	group.Go(func() { state.Status.AddProblems(ctx, c) })
	group.Go(func() { // run concurrently, since each call waits seconds for a hung node
		failures, failed = c.ListFailures(ctx, &operatorv1.ListFailuresRequest{Limit: liveFailures})
	})
	samples, err := c.ListSamples(ctx, &operatorv1.ListSamplesRequest{Routes: report.SampledRoutes})
	if group.Wait(); err != nil {
		return nil, err
	}
	if err := ifSupported(failed); err != nil {
		return nil, err
	}
	state.Failed, state.Refused = failuresOf(failures.GetFailed()), failuresOf(failures.GetRefused())
	before, after := v.before, report.SamplesByNode(samples)
	state.Top, v.before = report.TopOf(before, after, report.SampledRoutes), after
	backends, err := report.ListBackends(ctx, c)
	if err != nil {
		return nil, err
	}
	state.Backends = report.WithRates(backends, state.Top.Backends, before, after, liveBackends)
	state.MoreBackends = len(backends) - len(state.Backends)
	state.Top.Routes, state.Top.Backends = state.Top.Routes[:min(len(state.Top.Routes), liveRoutes)], nil
	if state.Certificates, err = report.ListCertificates(ctx, c); err != nil {
		return nil, err
	}
	history, err := report.ListRevisions(ctx, c, liveRevisions)
	if err != nil {
		return nil, err
	}
	state.Revisions = history.Revisions
	closed, err := c.ListMaintenance(ctx, &operatorv1.ListMaintenanceRequest{})
	if err := ifSupported(err); err != nil {
		return nil, err
	}
	state.Maintenance = report.MaintenanceRows(closed)
	waves, err := c.GetRollout(ctx, &operatorv1.GetRolloutRequest{})
	if err := ifSupported(err); err != nil {
		return nil, err
	}
	if waves.GetRollout().GetState() != "" {
		state.Rollout = report.DescribeRollout(waves.GetRollout())
	}
	events, err := c.WatchEvents(ctx, &operatorv1.WatchEventsRequest{Limit: liveEvents})
	err = client.ReceiveAll(events, err, func(m *operatorv1.WatchEventsResponse) {
		for _, e := range m.GetEvents() {
			state.Events = append(state.Events, report.EventOf(e))
		}
	})
	slices.Reverse(state.Events)
	return state, err
}

// ifSupported ignores the Unimplemented error of an older control node. The page omits that section.
func ifSupported(err error) error {
	if status.Code(err) == codes.Unimplemented {
		return nil
	}
	return err
}

func failuresOf(all []*operatorv1.ListedFailure) []report.FailedRequest {
	out := []report.FailedRequest{}
	for _, f := range all {
		out = append(out, report.FailedRequestOf(f.GetNode(), f.GetRequest()))
	}
	return out
}
