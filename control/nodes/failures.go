package nodes

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// ErrFailureNotFound is returned when no node has a record of the request ID.
var ErrFailureNotFound = errors.New("nodes keep the last 1,000 failed requests until they restart")

// maxRequestID is an upper bound on the length of a request ID, in bytes.
const maxRequestID = 200

// maxListedFailures limits ListFailures so that its response fits in one message.
const maxListedFailures = 100

// ListFailures returns the most recent failed requests across all connected nodes. It omits nodes that time
// out or are too old to keep such a list. Only routes whose names start with routePrefix are listed.
func (c Commands) ListFailures(
	ctx context.Context, request *operatorv1.ListFailuresRequest, routePrefix string,
) *operatorv1.ListFailuresResponse {
	ctx, cancel := context.WithTimeout(ctx, sampleTimeout)
	defer cancel()
	limit := min(max(request.GetLimit(), 1), maxListedFailures)
	ofRoute := func(all []*fleetv1.FailedRequest) []*fleetv1.FailedRequest { // older nodes do not filter
		return slices.DeleteFunc(all, func(r *fleetv1.FailedRequest) bool {
			return request.GetRoute() != "" && r.GetRoute() != request.GetRoute() || !strings.HasPrefix(r.GetRoute(), routePrefix)
		})
	}
	m := &operatorv1.ListFailuresResponse{}
	var mu sync.Mutex // guards m
	var group sync.WaitGroup
	for _, n := range c.fleet.Nodes() {
		if !n.Connected {
			continue
		}
		group.Go(func() {
			result, err := c.fleet.SendCommand(ctx, n.Name, &fleetv1.NodeCommand{
				LatestFailures: limit, FailureRoute: request.GetRoute(), FailureRoutePrefix: routePrefix,
			})
			if err != nil {
				return
			}
			mu.Lock()
			defer mu.Unlock()
			m.Failed = latestOf(m.GetFailed(), n.Name, ofRoute(result.GetFailure().GetFailed()), limit)
			m.Refused = latestOf(m.GetRefused(), n.Name, ofRoute(result.GetFailure().GetRefused()), limit)
		})
	}
	group.Wait()
	return m
}

// latestOf merges a node's failures into all and keeps the newest limit entries.
func latestOf(
	all []*operatorv1.ListedFailure, node string, more []*fleetv1.FailedRequest, limit uint32,
) []*operatorv1.ListedFailure {
	for _, r := range more {
		all = append(all, &operatorv1.ListedFailure{Node: node, Request: r})
	}
	slices.SortStableFunc(all, func(a, b *operatorv1.ListedFailure) int {
		return b.GetRequest().GetBegun().AsTime().Compare(a.GetRequest().GetBegun().AsTime())
	})
	return all[:min(len(all), int(limit))]
}

// ExplainFailure looks up a failed request on all connected nodes. It returns [ErrFailureNotFound] if none
// has it.
func (c Commands) ExplainFailure(ctx context.Context, id string) (*operatorv1.ExplainFailureResponse, error) {
	if id == "" || len(id) > maxRequestID {
		return nil, fmt.Errorf("%w: request ID must be 1 to %d characters", ErrInvalidQuery, maxRequestID)
	}
	ctx, cancel := context.WithTimeout(ctx, sampleTimeout)
	defer cancel()
	type outcome struct {
		node   string
		result *fleetv1.NodeResult
		err    error
	}
	outcomes, asked := make(chan outcome), 0
	for _, n := range c.fleet.Nodes() {
		if n.Connected {
			asked++
			go func() {
				result, err := c.fleet.SendCommand(ctx, n.Name, &fleetv1.NodeCommand{FailedRequest: id})
				outcomes <- outcome{n.Name, result, err}
			}()
		}
	}
	var found *operatorv1.ExplainFailureResponse
	var silent []string
	for range asked { // receive every result so that no goroutine leaks
		switch o := <-outcomes; {
		case o.err != nil || o.result.GetFailure() == nil:
			if found == nil {
				silent = append(silent, o.node)
			}
		case o.result.GetFailure().GetRequest() != nil:
			found = &operatorv1.ExplainFailureResponse{Node: o.node, Request: o.result.GetFailure().GetRequest()}
			cancel()
		}
	}
	if found != nil {
		return found, nil
	}
	also := ""
	if len(silent) > 0 {
		slices.Sort(silent)
		also = "; no response from: " + strings.Join(silent, ", ")
	}
	return nil, fmt.Errorf("no node has a record of request %q%s: %w", id, also, ErrFailureNotFound)
}
