package api

import (
	"context"
	"errors"
	"fmt"

	"google.golang.org/grpc"

	"github.com/pyserve/pyserve/control"
	"github.com/pyserve/pyserve/control/audit"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/nodes"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

type enrollment struct {
	fleetv1.UnimplementedEnrollmentServer
	control *control.Control
}

func (e *enrollment) Enroll(ctx context.Context, m *fleetv1.EnrollRequest) (*fleetv1.EnrollResponse, error) {
	id, err := e.control.Nodes.Enroll(ctx, m.GetToken(), m.GetName(), m.GetCertificateRequest())
	if err != nil {
		return nil, err
	}
	return &fleetv1.EnrollResponse{Identity: id}, nil
}

type fleetService struct {
	fleetv1.UnimplementedFleetServer
	control *control.Control
}

func (f *fleetService) Connect(stream grpc.BidiStreamingServer[fleetv1.FromNode, fleetv1.ToNode]) error {
	return f.control.Nodes.Serve(caller(stream.Context()), stream)
}

func (f *fleetService) Renew(ctx context.Context, m *fleetv1.RenewRequest) (*fleetv1.RenewResponse, error) {
	id, err := f.control.Nodes.Renew(caller(ctx), m.GetCertificateRequest())
	if err != nil {
		return nil, err
	}
	return &fleetv1.RenewResponse{Identity: id}, nil
}

func (f *fleetService) CheckNode(_ context.Context, m *fleetv1.CheckNodeRequest) (*fleetv1.CheckNodeResponse, error) {
	node := identity.Peer{Name: m.GetName()}
	copy(node.KeyHash[:], m.GetKeyHash())
	err := f.control.Nodes.CheckRegistered(node)
	if errors.Is(err, nodes.ErrRevoked) || errors.Is(err, nodes.ErrNotRegistered) {
		err = fmt.Errorf("%.80q: %w", node.Name, nodes.ErrNodeNotFound) // the caller itself is accepted
	}
	return &fleetv1.CheckNodeResponse{}, err
}

// Drain moves a node's clients to other nodes.
func (o *operator) Drain(request *operatorv1.DrainRequest, stream grpc.ServerStreamingServer[operatorv1.DrainEvent]) error {
	audit.Describe(stream.Context(), "node %s", request.GetNode())
	return o.control.Drains.Start(stream.Context(), request, stream.Send)
}

// Undrain makes a draining node accept clients again.
func (o *operator) Undrain(ctx context.Context, request *operatorv1.UndrainRequest) (*operatorv1.UndrainResponse, error) {
	audit.Describe(ctx, "node %s", request.GetNode())
	if err := o.control.Drains.End(ctx, request.GetNode()); err != nil {
		return nil, err
	}
	return &operatorv1.UndrainResponse{}, nil
}
