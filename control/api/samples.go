package api

import (
	"context"

	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// ListSamples returns a sample of each node's traffic counters.
func (o *operator) ListSamples(
	ctx context.Context, request *operatorv1.ListSamplesRequest,
) (*operatorv1.ListSamplesResponse, error) {
	return o.control.Commands.Samples(ctx, request), nil
}
