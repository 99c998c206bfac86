package node

import (
	"github.com/pyserve/pyserve/node/telemetry/meter"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// Execute runs a command from the control node and returns its result.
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
	case command.GetFailedRequest() != "":
		record := &fleetv1.FailureRecord{Request: n.FailedRequest(command.GetFailedRequest())}
		return &fleetv1.NodeResult{Id: command.GetId(), Failure: record}
	case command.GetLatestFailures() != 0:
		return &fleetv1.NodeResult{Id: command.GetId(), Failure: n.latestFailures(command)}
	case command.GetEndpointQuery() != nil:
		return &fleetv1.NodeResult{Id: command.GetId(), EndpointProgress: n.EndpointProgress(command.GetEndpointQuery())}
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
