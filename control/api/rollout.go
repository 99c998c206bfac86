package api

import (
	"context"
	"fmt"

	"github.com/pyserve/pyserve/control/teams"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func (o *operator) GetRollout(context.Context, *operatorv1.GetRolloutRequest) (*operatorv1.GetRolloutResponse, error) {
	return &operatorv1.GetRolloutResponse{Rollout: o.control.Waves.Status()}, nil
}

// mayAbort reports whether a call can abort a wave rollout. request is nil for streaming calls.
func mayAbort(method string, request any) bool {
	change, _ := request.(*operatorv1.ChangeRolloutRequest)
	return method == operatorv1.Operator_Rollback_FullMethodName ||
		change.GetAction() == operatorv1.RolloutAction_ROLLOUT_ACTION_ABORT
}

func (o *operator) ChangeRollout(
	ctx context.Context, m *operatorv1.ChangeRolloutRequest,
) (*operatorv1.ChangeRolloutResponse, error) {
	if caller(ctx).Team != "" && m.GetAction() == operatorv1.RolloutAction_ROLLOUT_ACTION_PAUSE {
		return nil, fmt.Errorf("pausing a rollout is %w, because it blocks all other config owners", teams.ErrOutsideGrant)
	}
	status, err := o.control.Waves.ChangeFor(ctx, teamOf(ctx), m.GetAction(), nil)
	if err != nil {
		return nil, err
	}
	return &operatorv1.ChangeRolloutResponse{Rollout: status}, nil
}
