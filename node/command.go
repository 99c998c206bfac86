package node

import (
	"bytes"
	"context"
	"errors"
	"iter"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/node/assertion"
	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/report"
	"github.com/pyserve/pyserve/node/telemetry/meter"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// Execute runs a command from the control node and returns its result. For assertions, which
// take long, use [Node.RunAssertions].
func (n *Node) Execute(command *fleetv1.NodeCommand) *fleetv1.NodeResult {
	switch {
	case command.GetDrain() != nil:
		return n.drainCommand(command)
	case command.GetAnnounceSites() != nil:
		n.announceSites(command.GetAnnounceSites())
		return &fleetv1.NodeResult{Id: command.GetId()}
	case command.GetTake() != nil:
		by := meter.Busiest
		if command.GetTake().GetRecent() {
			by = meter.Recent
		}
		return &fleetv1.NodeResult{Id: command.GetId(), Sample: n.sample(int(command.GetTake().GetRoutes()), by)}
	case command.GetReplay() != nil:
		replay, err := n.Replay(command.GetReplay())
		if err != nil {
			return &fleetv1.NodeResult{Id: command.GetId(), Reason: err.Error()}
		}
		return &fleetv1.NodeResult{Id: command.GetId(), Replay: replay}
	case command.GetProbe() != nil:
		return &fleetv1.NodeResult{Id: command.GetId(), Unreachable: n.probePools(command.GetProbe())}
	case command.GetFailedRequest() != "":
		record := &fleetv1.FailureRecord{Request: n.FailedRequest(command.GetFailedRequest())}
		return &fleetv1.NodeResult{Id: command.GetId(), Failure: record}
	case command.GetLatestFailures() != 0:
		return &fleetv1.NodeResult{Id: command.GetId(), Failure: report.LatestFailures(n.proxy, command)}
	case command.GetEndpointQuery() != nil:
		result := &fleetv1.NodeResult{Id: command.GetId(), EndpointProgress: n.EndpointProgress(command.GetEndpointQuery())}
		if command.GetEndpointQuery().GetTraffic() {
			result.EndpointTraffic = report.EndpointTraffic(n.registry, command.GetEndpointQuery())
		}
		return result
	case command.GetBackend() != "":
		return &fleetv1.NodeResult{Id: command.GetId(), Verdicts: n.Evidence(command.GetBackend()), Revision: n.Applied().GetRevision()}
	}
	return n.Explain(command)
}

func (n *Node) drainCommand(command *fleetv1.NodeCommand) *fleetv1.NodeResult {
	var err error
	switch command.GetDrain().GetWhat() {
	case fleetv1.Drain_WHAT_BEGIN:
		err = n.Drain(command.GetDrain().GetOver().AsDuration())
	case fleetv1.Drain_WHAT_END:
		err = n.Undrain()
	}
	if err != nil {
		return &fleetv1.NodeResult{Id: command.GetId(), Reason: err.Error()}
	}
	return &fleetv1.NodeResult{Id: command.GetId(), Load: n.Load()}
}

// view returns the generation as package report reads it, or nil if g is nil.
func (g *Generation) view() *report.Generation {
	if g == nil {
		return nil
	}
	v := &report.Generation{Revision: g.release.GetRevision(), Route: g.route, Decode: g.decode, Backends: g.distinctBackends}
	for _, s := range g.services {
		v.Listeners = append(v.Listeners, &report.Listener{
			Name: s.name, Port: s.port, ConfiguredPort: s.number, BoundPort: uint32(s.port.number()), TLS: s.tls != nil,
			Table: s.table, TCP: s.tcp, Sampled: s.sampled, Certificates: s.tls,
		})
	}
	return v
}

// Explain reports how the live generation would handle a request, and why.
func (n *Node) Explain(q *fleetv1.NodeCommand) *fleetv1.NodeResult {
	x := report.Explainer{Proxy: n.proxy, TCP: &n.tcp.server, Logger: n.logger, Unconfigured: &port{}}
	return x.Explain(n.live.Load().view(), q)
}

// errNotPrepared is returned if another apply has superseded the generation to be compared.
var errNotPrepared = errors.New("revision is not prepared on this node")

// Replay compares how the live and prepared releases route the sampled requests. The only possible error is
// errNotPrepared.
func (n *Node) Replay(release *fleetv1.Release) (*fleetv1.Replay, error) {
	n.mu.Lock()
	next, live := n.prepared, n.live.Load()
	n.mu.Unlock()
	if next == nil || !proto.Equal(next.release, release) || !next.pin() {
		return nil, errNotPrepared
	}
	defer next.unpin()
	if live == nil || !live.pin() {
		return &fleetv1.Replay{}, nil
	}
	defer live.unpin()
	return report.Replay(live.view(), next.view(), n.recent), nil
}

// RunAssertions runs a command's assertions and calls respond with the result. It may return later, since
// it waits for the requests that have timed out.
func (n *Node) RunAssertions(
	ctx context.Context, command *fleetv1.NodeCommand, respond func(*fleetv1.NodeResult),
) {
	m := command.GetAssertions()
	result := &fleetv1.NodeResult{Id: command.GetId(), Assertions: &fleetv1.AssertionOutcomes{}}
	n.mu.Lock()
	g := n.live.Load()
	if digest := m.GetPrepared(); len(digest) > 0 && !g.hasDigest(digest) {
		if g = n.prepared; !g.hasDigest(digest) {
			g = nil
		}
	}
	pinned := g != nil && g.pin()
	n.mu.Unlock()
	if !pinned {
		respond(result)
		return
	}

	defer g.unpin()
	assertion.Run(ctx, n.proxy, g.view().Listeners, m, func(outcomes []*fleetv1.AssertionOutcome) {
		result.Assertions.Outcomes = outcomes
		respond(result)
	})
}

func (g *Generation) hasDigest(digest []byte) bool {
	return g != nil && bytes.Equal(g.release.GetDigest(), digest)
}

// Sample returns the node's cumulative counters, in total and for the given number of busiest routes.
func (n *Node) Sample(routes int) *fleetv1.Sample { return n.sample(routes, meter.Busiest) }

func (n *Node) sample(routes int, by meter.Selection) *fleetv1.Sample {
	m := report.Sample(n.live.Load().view(), n.meter, routes, by)
	m.At, m.Load = durationpb.New(time.Since(n.created)), n.Load()
	_, invalidHeaders := n.proxyHeaders.Counts()
	m.FailedHandshakes = n.handshakes.total() + invalidHeaders
	return m
}

// FailedRequest returns the record of a request that failed on this node, or nil if it is unknown or expired.
func (n *Node) FailedRequest(id string) *fleetv1.FailedRequest {
	return report.FailedRequest(n.proxy.Failed(id))
}

// Evidence explains the health state of the live backends or endpoints that have the given address.
func (n *Node) Evidence(address string) *fleetv1.Verdicts {
	return report.Evidence(n.Routes(), n.prober, address)
}

// EndpointProgress sets the drain time if the query has one, and reports the state of the queried endpoints.
func (n *Node) EndpointProgress(q *fleetv1.EndpointQuery) *fleetv1.EndpointProgress {
	if q.GetDrain() != nil {
		n.registry.SetDrainTime(q.GetKey(), q.GetDrain().AsDuration())
	}
	return report.EndpointProgress(n.registry, q)
}

// SetMaintenance replaces the set of routes in maintenance mode, keyed by name. The caller must not modify
// the map afterwards.
func (n *Node) SetMaintenance(routes map[string]proxy.Maintenance) {
	n.proxy.SetMaintenance(routes)
	n.maintenance.Store(&routes)
}

// InMaintenance yields the live routes that are in maintenance, sorted by name.
func (n *Node) InMaintenance() iter.Seq2[string, proxy.Maintenance] {
	return func(yield func(string, proxy.Maintenance) bool) {
		g, closed, now := n.live.Load(), n.maintenance.Load(), time.Now()
		if g == nil || closed == nil {
			return
		}
		for _, r := range g.routes {
			if m := (*closed)[r.Name()]; now.Before(m.Until) && !yield(r.Name(), m) {
				return
			}
		}
	}
}
