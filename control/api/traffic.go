package api

import (
	"context"
	"time"

	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func (o *operator) GetTraffic(context.Context, *operatorv1.GetTrafficRequest) (*operatorv1.GetTrafficResponse, error) {
	return o.control.Traffic.Watch(), nil
}

func (o *operator) GetTrafficHistory(
	_ context.Context, request *operatorv1.GetTrafficHistoryRequest,
) (*operatorv1.GetTrafficHistoryResponse, error) {
	return o.control.Traffic.History(time.Now(), request), nil
}

func (o *operator) GetRoutePolicies(
	_ context.Context, request *operatorv1.GetRoutePoliciesRequest,
) (*operatorv1.GetRoutePoliciesResponse, error) {
	policies, err := o.control.Revisions.Policies(request.GetRoute())
	return &operatorv1.GetRoutePoliciesResponse{Policies: policies}, err
}
