package api

import (
	"context"

	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func (o *operator) FindFiles(ctx context.Context, request *operatorv1.FindFilesRequest) (*operatorv1.FindFilesResponse, error) {
	owner := o.control.Revisions.Of(teamOf(ctx))
	return &operatorv1.FindFilesResponse{Names: owner.StoredFiles(request.GetNames())}, nil
}
