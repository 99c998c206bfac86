package api

import (
	"context"

	"github.com/pyserve/pyserve/control"
	"github.com/pyserve/pyserve/control/apply"
	"github.com/pyserve/pyserve/control/audit"
	"github.com/pyserve/pyserve/control/teams"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

type operator struct {
	operatorv1.UnimplementedOperatorServer
	control *control.Control
}

// GetCluster returns the cluster's name.
func (o *operator) GetCluster(context.Context, *operatorv1.GetClusterRequest) (*operatorv1.GetClusterResponse, error) {
	return &operatorv1.GetClusterResponse{Name: o.control.ClusterName.Get()}, nil
}

// RenameCluster sets the cluster's name.
func (o *operator) RenameCluster(
	ctx context.Context, m *operatorv1.RenameClusterRequest,
) (*operatorv1.RenameClusterResponse, error) {
	audit.Describe(ctx, "cluster name %.80q", m.GetName())
	if err := o.control.ClusterName.Rename(ctx, m.GetName()); err != nil {
		return nil, err
	}
	return &operatorv1.RenameClusterResponse{}, nil
}

// DrainBackend takes a backend out of rotation on every node.
func (o *operator) DrainBackend(
	ctx context.Context, request *operatorv1.DrainBackendRequest,
) (*operatorv1.DrainBackendResponse, error) {
	audit.Describe(ctx, "backend %.300q", request.GetAddress())
	delivery, err := o.control.OutOfService.DrainBackend(ctx, request, caller(ctx).Name)
	if err != nil {
		return nil, err
	}
	return &operatorv1.DrainBackendResponse{Delivery: delivery}, nil
}

// UndrainBackend returns a backend to rotation.
func (o *operator) UndrainBackend(
	ctx context.Context, request *operatorv1.UndrainBackendRequest,
) (*operatorv1.UndrainBackendResponse, error) {
	audit.Describe(ctx, "backend %.300q", request.GetAddress())
	delivery, err := o.control.OutOfService.UndrainBackend(ctx, request.GetAddress(), caller(ctx).Name)
	if err != nil {
		return nil, err
	}
	return &operatorv1.UndrainBackendResponse{Delivery: delivery}, nil
}

// BeginMaintenance temporarily puts a route into maintenance on every node.
func (o *operator) BeginMaintenance(
	ctx context.Context, request *operatorv1.BeginMaintenanceRequest,
) (*operatorv1.BeginMaintenanceResponse, error) {
	audit.Describe(ctx, "route %.300q for %s", request.GetRoute(), request.GetLasts().AsDuration())
	if err := o.confineRoute(ctx, &request.Route); err != nil {
		return nil, err
	}
	return o.control.OutOfService.BeginMaintenanceFor(ctx, teamOf(ctx), request, caller(ctx).Name)
}

// EndMaintenance takes a route out of maintenance.
func (o *operator) EndMaintenance(
	ctx context.Context, request *operatorv1.EndMaintenanceRequest,
) (*operatorv1.EndMaintenanceResponse, error) {
	audit.Describe(ctx, "route %.300q", request.GetRoute())
	if err := o.confineRoute(ctx, &request.Route); err != nil {
		return nil, err
	}
	delivery, err := o.control.OutOfService.EndMaintenance(ctx, request.GetRoute(), caller(ctx).Name)
	if err != nil {
		return nil, err
	}
	return &operatorv1.EndMaintenanceResponse{Delivery: delivery}, nil
}

// ListMaintenance returns the routes in maintenance.
func (o *operator) ListMaintenance(
	context.Context, *operatorv1.ListMaintenanceRequest,
) (*operatorv1.ListMaintenanceResponse, error) {
	return &operatorv1.ListMaintenanceResponse{Routes: o.control.OutOfService.InMaintenance()}, nil
}

// Purge removes cached responses from every node.
func (o *operator) Purge(ctx context.Context, request *operatorv1.PurgeRequest) (*operatorv1.PurgeResponse, error) {
	audit.Describe(ctx, "%s", apply.DescribePurge(request))
	return o.control.Purges.Purge(ctx, request, teams.Qualify(teamOf(ctx), ""), caller(ctx).Name)
}

// RenewCertificate starts a new ACME order for a name.
func (o *operator) RenewCertificate(
	ctx context.Context, request *operatorv1.RenewCertificateRequest,
) (*operatorv1.RenewCertificateResponse, error) {
	audit.Describe(ctx, "certificate %.300q", request.GetName())
	if err := o.control.Issuer.Renew(ctx, request.GetName()); err != nil {
		return nil, err
	}
	return &operatorv1.RenewCertificateResponse{}, nil
}

// GetLocalCa returns the local CA's certificate.
func (o *operator) GetLocalCa(
	context.Context, *operatorv1.GetLocalCaRequest,
) (*operatorv1.GetLocalCaResponse, error) {
	certificate, err := o.control.Issuer.LocalCA()
	if err != nil {
		return nil, err
	}
	return &operatorv1.GetLocalCaResponse{Certificate: certificate}, nil
}
