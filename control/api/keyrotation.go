package api

import (
	"context"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/control/access"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func (a *accessServer) RotateAuthority(
	ctx context.Context, _ *operatorv1.RotateAuthorityRequest,
) (*operatorv1.RotateAuthorityResponse, error) {
	status, err := a.control.CARotation.Rotate(ctx)
	if err != nil {
		return nil, err
	}
	return &operatorv1.RotateAuthorityResponse{Authority: caSummary(status)}, nil
}

func (a *accessServer) FinishRotation(
	ctx context.Context, _ *operatorv1.FinishRotationRequest,
) (*operatorv1.FinishRotationResponse, error) {
	status, err := a.control.CARotation.Finish(ctx, caller(ctx))
	if err != nil {
		return nil, err
	}
	return &operatorv1.FinishRotationResponse{Authority: caSummary(status)}, nil
}

func (a *accessServer) GetAuthority(context.Context, *operatorv1.GetAuthorityRequest) (*operatorv1.GetAuthorityResponse, error) {
	return &operatorv1.GetAuthorityResponse{Authority: caSummary(a.control.CARotation.Status())}, nil
}

func caSummary(s access.CAStatus) *operatorv1.AuthoritySummary {
	return &operatorv1.AuthoritySummary{
		Sha256: s.Hash, Expires: timestamppb.New(s.Expires), OldSha256: s.Old, PendingNodes: s.Pending, AwayNodes: s.Disconnected,
	}
}

func (a *accessServer) RotateGossipKey(
	ctx context.Context, _ *operatorv1.RotateGossipKeyRequest,
) (*operatorv1.RotateGossipKeyResponse, error) {
	status, running, err := a.control.GossipKeys.Rotate(ctx)
	if err != nil {
		return nil, err
	}
	return &operatorv1.RotateGossipKeyResponse{Key: gossipKeySummary(status), Running: running}, nil
}

func (a *accessServer) CancelGossipKey(
	ctx context.Context, _ *operatorv1.CancelGossipKeyRequest,
) (*operatorv1.CancelGossipKeyResponse, error) {
	status, err := a.control.GossipKeys.Cancel(ctx)
	if err != nil {
		return nil, err
	}
	return &operatorv1.CancelGossipKeyResponse{Key: gossipKeySummary(status)}, nil
}

func (a *accessServer) GetGossipKey(context.Context, *operatorv1.GetGossipKeyRequest) (*operatorv1.GetGossipKeyResponse, error) {
	return &operatorv1.GetGossipKeyResponse{Key: gossipKeySummary(a.control.GossipKeys.Status())}, nil
}

func (a *accessServer) RotateSessionKey(
	ctx context.Context, _ *operatorv1.RotateSessionKeyRequest,
) (*operatorv1.RotateSessionKeyResponse, error) {
	delivery, err := a.control.OutOfService.RotateSessionKey(ctx)
	if err != nil {
		return nil, err
	}
	return &operatorv1.RotateSessionKeyResponse{Delivery: delivery}, nil
}

func (a *accessServer) RotateLocalCa(
	ctx context.Context, _ *operatorv1.RotateLocalCaRequest,
) (*operatorv1.RotateLocalCaResponse, error) {
	return a.control.Issuer.RotateLocalCA(ctx)
}

func gossipKeySummary(s access.KeyStatus) *operatorv1.GossipKeySummary {
	return &operatorv1.GossipKeySummary{
		Key: s.Key, OldKey: s.Old, NewKey: s.New, Stage: s.Stage.String(), Since: sinceOf(s),
		PendingNodes: s.PendingNodes, PendingControls: s.PendingControls, AwayNodes: s.DisconnectedNodes,
	}
}

func (a *accessServer) RotateReleaseKey(
	ctx context.Context, _ *operatorv1.RotateReleaseKeyRequest,
) (*operatorv1.RotateReleaseKeyResponse, error) {
	status, running, err := a.control.ReleaseKeys.Rotate(ctx)
	if err != nil {
		return nil, err
	}
	return &operatorv1.RotateReleaseKeyResponse{Key: releaseKeySummary(status), Running: running}, nil
}

func (a *accessServer) CancelReleaseKey(
	ctx context.Context, _ *operatorv1.CancelReleaseKeyRequest,
) (*operatorv1.CancelReleaseKeyResponse, error) {
	status, err := a.control.ReleaseKeys.Cancel(ctx)
	if err != nil {
		return nil, err
	}
	return &operatorv1.CancelReleaseKeyResponse{Key: releaseKeySummary(status)}, nil
}

func (a *accessServer) GetReleaseKey(
	context.Context, *operatorv1.GetReleaseKeyRequest,
) (*operatorv1.GetReleaseKeyResponse, error) {
	return &operatorv1.GetReleaseKeyResponse{Key: releaseKeySummary(a.control.ReleaseKeys.Status())}, nil
}

func releaseKeySummary(s access.KeyStatus) *operatorv1.ReleaseKeySummary {
	return &operatorv1.ReleaseKeySummary{
		Key: s.Key, OldKey: s.Old, NewKey: s.New, Stage: s.Stage.String(), Since: sinceOf(s),
		PendingNodes: s.PendingNodes, PendingControls: s.PendingControls, AwayNodes: s.DisconnectedNodes,
	}
}

func (a *accessServer) RotateSealKey(
	ctx context.Context, _ *operatorv1.RotateSealKeyRequest,
) (*operatorv1.RotateSealKeyResponse, error) {
	status, running, err := a.control.SealKeys.Rotate(ctx)
	if err != nil {
		return nil, err
	}
	return &operatorv1.RotateSealKeyResponse{Key: sealKeySummary(status), Running: running}, nil
}

func (a *accessServer) CancelSealKey(
	ctx context.Context, _ *operatorv1.CancelSealKeyRequest,
) (*operatorv1.CancelSealKeyResponse, error) {
	status, err := a.control.SealKeys.Cancel(ctx)
	if err != nil {
		return nil, err
	}
	return &operatorv1.CancelSealKeyResponse{Key: sealKeySummary(status)}, nil
}

func (a *accessServer) GetSealKey(context.Context, *operatorv1.GetSealKeyRequest) (*operatorv1.GetSealKeyResponse, error) {
	return &operatorv1.GetSealKeyResponse{Key: sealKeySummary(a.control.SealKeys.Status())}, nil
}

func sealKeySummary(s access.KeyStatus) *operatorv1.SealKeySummary {
	return &operatorv1.SealKeySummary{
		Key: s.Key, OldKey: s.Old, NewKey: s.New, Stage: s.Stage.String(), Since: sinceOf(s), PendingControls: s.PendingControls,
	}
}

// sinceOf returns the start time of the key's current stage, or nil for the cluster's initial key.
func sinceOf(s access.KeyStatus) *timestamppb.Timestamp {
	if s.Since.IsZero() {
		return nil
	}
	return timestamppb.New(s.Since)
}
