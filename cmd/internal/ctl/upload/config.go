package upload

import (
	"context"
	"errors"
	"io"
	"slices"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// Parts splits a config for upload. Referenced files come first, so that the control node has them when it parses
// the config.
func Parts(document []byte, files map[string][]byte) []*operatorv1.FilePart {
	const partBytes = 1 << 20
	var out []*operatorv1.FilePart
	for name, data := range files {
		for part := range slices.Chunk(data, partBytes) {
			out = append(out, &operatorv1.FilePart{Name: name, Data: part})
		}
	}
	for part := range slices.Chunk(document, partBytes) {
		out = append(out, &operatorv1.FilePart{Data: part})
	}
	return out
}

// Config starts an Apply call for a config and the files that it references, and returns the call's stream.
func Config(
	ctx context.Context, c *client.Conn, o *operatorv1.ApplyOptions, document []byte, files map[string][]byte,
) (operatorv1.Operator_ApplyClient, error) {
	if o.GetStrategy() == operatorv1.RolloutStrategy_ROLLOUT_STRATEGY_SAFE {
		// An older control node would ignore the strategy.
		if m, err := c.GetRollout(ctx, &operatorv1.GetRolloutRequest{}); err != nil {
			return nil, client.RPCError(err)
		} else if !m.GetSupportsSafe() {
			return nil, errors.New("--strategy safe requires version 0.4.0 on every control node")
		}
	}
	stream, err := c.Apply(ctx)
	if err != nil {
		return nil, client.RPCError(err)
	}
	return stream, Send(stream, o, document, files)
}

// Send sends the options, a config and its files, and closes the stream for sending.
func Send(
	stream operatorv1.Operator_ApplyClient, o *operatorv1.ApplyOptions, document []byte,
	files map[string][]byte,
) error {
	requests := []*operatorv1.ApplyRequest{{Message: &operatorv1.ApplyRequest_Options{Options: o}}}
	for _, part := range Parts(document, files) {
		requests = append(requests, &operatorv1.ApplyRequest{Message: &operatorv1.ApplyRequest_Part{Part: part}})
	}
	for _, request := range requests {
		// On io.EOF the server has closed the stream, and Recv returns the reason.
		if err := stream.Send(request); err != nil && !errors.Is(err, io.EOF) {
			return client.RPCError(err)
		}
	}
	return client.RPCError(stream.CloseSend())
}
