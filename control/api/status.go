package api

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/endpointlist"
	"github.com/pyserve/pyserve/control/apply"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/problems"
	"github.com/pyserve/pyserve/control/teams"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func (o *operator) GetStatus(_ context.Context, m *operatorv1.GetStatusRequest) (*operatorv1.GetStatusResponse, error) {
	if m.GetAll() {
		return o.control.Status.AllNodes(), nil
	}
	return o.control.Status.Nodes(), nil
}

// watchInterval is the interval at which WatchStatus polls for gossip changes, which are not signaled.
const watchInterval = time.Second

func (o *operator) WatchStatus(
	_ *operatorv1.GetStatusRequest, stream grpc.ServerStreamingServer[operatorv1.GetStatusResponse],
) error {
	changed, stop := o.control.Status.Watch()
	defer stop()
	ticker := time.NewTicker(watchInterval)
	defer ticker.Stop()
	var last *operatorv1.GetStatusResponse
	for {
		if now := o.control.Status.Nodes(); last == nil || !proto.Equal(now, last) {
			if err := stream.Send(now); err != nil {
				return err
			}
			last = now
		}
		select {
		case <-changed:
		case <-ticker.C:
		case <-o.control.StreamsEnded():
			return fleet.ErrClosed
		case <-stream.Context().Done():
			return context.Cause(stream.Context())
		}
	}
}

// partBytes is the target message size for long responses, well under gRPC's 4 MiB limit. A single row may
// exceed it, since one route can hold all of a config's backends.
const partBytes = 1 << 20

// sendRows sends a list in messages of about partBytes.
func sendRows[M proto.Message](rows []M, send func([]M) error) error {
	first, size := 0, 0
	for i, row := range rows {
		n := proto.Size(row) + 8 // allow for the tag and length prefix
		if i > first && size+n > partBytes {
			if err := send(rows[first:i]); err != nil {
				return err
			}
			first, size = i, 0
		}
		size += n
	}
	if first == len(rows) {
		return nil
	}
	return send(rows[first:])
}

func (o *operator) GetConfig(
	request *operatorv1.GetConfigRequest, stream grpc.ServerStreamingServer[operatorv1.GetConfigResponse],
) error {
	document, revision, digest, err := o.control.Revisions.Of(teamOf(stream.Context())).Document(request.GetRevision())
	if err != nil {
		return err
	}
	m := &operatorv1.GetConfigResponse{Revision: revision, Digest: digest}
	for part := range slices.Chunk(document, partBytes) {
		m.Data = part
		if err := stream.Send(m); err != nil {
			return err
		}
		m = &operatorv1.GetConfigResponse{}
	}
	if len(document) == 0 {
		return stream.Send(m)
	}
	return nil
}

func (o *operator) ListRoutes(
	_ *operatorv1.ListRoutesRequest, stream grpc.ServerStreamingServer[operatorv1.ListRoutesResponse],
) error {
	routes, err := o.control.Revisions.Routes()
	if err != nil {
		return err
	}
	return sendRows(routes, func(part []*operatorv1.RouteSummary) error {
		return stream.Send(&operatorv1.ListRoutesResponse{Routes: part})
	})
}

func (o *operator) ListBackends(
	_ *operatorv1.ListBackendsRequest, stream grpc.ServerStreamingServer[operatorv1.ListBackendsResponse],
) error {
	backends, err := o.control.Backends.List()
	if err != nil {
		return err
	}
	return sendRows(backends, func(part []*operatorv1.BackendSummary) error {
		return stream.Send(&operatorv1.ListBackendsResponse{Backends: part})
	})
}

func (o *operator) ListCertificates(
	_ *operatorv1.ListCertificatesRequest, stream grpc.ServerStreamingServer[operatorv1.ListCertificatesResponse],
) error {
	return sendRows(o.control.Certificates.List(), func(part []*operatorv1.CertificateSummary) error {
		return stream.Send(&operatorv1.ListCertificatesResponse{Certificates: part})
	})
}

func (o *operator) ListControls(context.Context, *operatorv1.ListControlsRequest) (*operatorv1.ListControlsResponse, error) {
	rows, reports := o.control.Status.Controls(), o.control.Sites.Reports()
	for _, row := range rows { // lag 0 tells operators that another control node may be stopped
		row.Lag += uint64(reports[row.GetName()].GetBacklog())
	}
	return &operatorv1.ListControlsResponse{Controls: rows}, nil
}

func (o *operator) ListProblems(
	ctx context.Context, request *operatorv1.ListProblemsRequest,
) (*operatorv1.ListProblemsResponse, error) {
	findings := o.control.Problems(ctx, o.control.Traffic.Watch())
	if name := teamOf(ctx); name != "" {
		t, err := o.control.Teams.Get(name)
		if err != nil {
			return nil, err
		}
		rollout := o.control.Rollouts.Watches.Status(t.Name)
		var ownRollout uint64
		if t.Made(rollout.GetTeam(), rollout.GetRevision()) {
			ownRollout = rollout.GetRevision()
		}
		revisions, err := o.control.Revisions.Of(t.Name).List(0)
		if err != nil {
			return nil, err
		}
		findings = ownFindings(t, findings, ownRollout)
		removeForeignUndo(findings, revisions, ownRollout)
	}
	limit := min(cmp.Or(request.GetLimit(), problems.MaxListed), problems.MaxListed)
	return problems.List(findings, int(limit)), nil
}

// ownFindings returns copies of the findings that a team may see: those about its routes, certificates and
// deploys, and the headlines of those about the cluster. Any other kind is hidden, since it may mention
// other owners' objects.
func ownFindings(t teams.Team, all []*problems.Finding, ownRollout uint64) (own []*problems.Finding) {
	for _, f := range all {
		f = proto.CloneOf(f)
		f.Routes = keep(f.Routes, func(route string) bool { return teams.Owns(t.Name, route) })
		switch kind := f.GetKind(); {
		case len(f.Routes) > 0, kind == problems.Certificate && coversOwnHost(t, f.GetSubject()):
		case kind == problems.Deploying && teams.Owns(t.Name, f.GetService()):
		case kind == problems.NoLeader, kind == problems.NoNodes, kind == problems.Gossip, kind == problems.Control:
		case kind == problems.Rollout && f.GetRevision() == ownRollout:
		case kind == problems.Node, kind == problems.NodeOutdated, kind == problems.Rollout,
			kind == problems.CheckFailed,
			kind == problems.SiteFilesMissing, kind == problems.SiteNotReplicated:
			f.Message, f.Detail, f.Evidence = f.GetTitle(), "", ""
			f.Advice, f.Command, f.Versions = "", "", nil
		default:
			continue
		}
		own = append(own, f)
	}
	return own
}

// removeForeignUndo removes the commands that undo a revision that is neither in own nor the team's rollout.
func removeForeignUndo(findings []*problems.Finding, own []*operatorv1.RevisionSummary, ownRollout uint64) {
	isOwn := map[uint64]bool{ownRollout: true}
	for _, r := range own {
		isOwn[r.GetRevision()] = true
	}
	for _, f := range findings {
		if f.GetRevision() != 0 && !isOwn[f.GetRevision()] {
			problems.RemoveUndo(f)
		}
	}
}

func (o *operator) Explain(ctx context.Context, request *operatorv1.ExplainRequest) (*operatorv1.ExplainResponse, error) {
	return o.control.Queries.Explain(ctx, request)
}

func (o *operator) ExplainBackend(
	ctx context.Context, request *operatorv1.ExplainBackendRequest,
) (*operatorv1.ExplainBackendResponse, error) {
	name, isService := strings.CutPrefix(request.GetAddress(), endpointlist.ServicePrefix)
	if team := teamOf(ctx); team != "" && isService && !strings.Contains(name, "/") {
		request.Address = endpointlist.ServicePrefix + team + "/" + name
	}
	return o.control.Queries.ExplainBackend(ctx, request)
}

func (o *operator) ExplainFailure(
	ctx context.Context, request *operatorv1.ExplainFailureRequest,
) (*operatorv1.ExplainFailureResponse, error) {
	return o.control.Commands.ExplainFailure(ctx, request.GetRequestId())
}

func (o *operator) ListFailures(
	ctx context.Context, request *operatorv1.ListFailuresRequest,
) (*operatorv1.ListFailuresResponse, error) {
	return o.control.Commands.ListFailures(ctx, request, teams.Qualify(teamOf(ctx), "")), nil
}

// ListSamples returns a sample of each node's traffic counters.
func (o *operator) ListSamples(
	ctx context.Context, request *operatorv1.ListSamplesRequest,
) (*operatorv1.ListSamplesResponse, error) {
	return o.control.Commands.Samples(ctx, request), nil
}

func (o *operator) GetTraffic(context.Context, *operatorv1.GetTrafficRequest) (*operatorv1.GetTrafficResponse, error) {
	return o.control.Traffic.Watch(), nil
}

func (o *operator) GetTrafficHistory(
	ctx context.Context, request *operatorv1.GetTrafficHistoryRequest,
) (*operatorv1.GetTrafficHistoryResponse, error) {
	m := o.control.Traffic.History(time.Now(), request)
	if team, route := teamOf(ctx), request.GetRoute(); team != "" && (route != "" || request.GetBackend() != "") {
		t, _ := o.control.Teams.Get(team) // only users outside teams can name an unknown team
		m.Points = keep(m.Points, func(p *operatorv1.TrafficPoint) bool {
			return request.GetBackend() == "" && teams.Owns(team, route) && t.ExistedAt(time.Unix(int64(p.GetTime()), 0))
		})
	}
	return m, nil
}

func (o *operator) GetRoutePolicies(
	ctx context.Context, request *operatorv1.GetRoutePoliciesRequest,
) (*operatorv1.GetRoutePoliciesResponse, error) {
	if team := teamOf(ctx); team != "" && !teams.Owns(team, request.GetRoute()) {
		return nil, fmt.Errorf("route %.200q %w of team %s", request.GetRoute(), apply.ErrUnknownRoute, team)
	}
	policies, err := o.control.Revisions.Policies(request.GetRoute())
	return &operatorv1.GetRoutePoliciesResponse{Policies: policies}, err
}

// ownTraffic removes the backend and endpoint rates from m, and the rates of routes that team t does not own.
func ownTraffic(t teams.Team, m *operatorv1.GetTrafficResponse) error {
	maps.DeleteFunc(m.Routes, func(name string, _ *operatorv1.Rates) bool { return !teams.Owns(t.Name, name) })
	m.Backends, m.Endpoints, m.AllBackends = nil, nil, false
	return nil
}
