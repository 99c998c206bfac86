package api

import (
	"context"
	"strings"

	"github.com/pyserve/pyserve/config/endpointlist"
	"github.com/pyserve/pyserve/control/teams"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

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
