package client

import (
	"context"
	"fmt"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// teamMetadata adds the team, if any, to every call. It implements credentials.PerRPCCredentials.
type teamMetadata string

func (t teamMetadata) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	if t == "" {
		return nil, nil
	}
	return map[string]string{operatorv1.TeamKey: string(t)}, nil
}

func (teamMetadata) RequireTransportSecurity() bool { return true }

// checkTeam verifies that the server knows the selected team. An older control node would ignore --team and
// replace the whole cluster's config with the team's.
func (d *Dialer) checkTeam(ctx context.Context, c *Conn) error {
	if d.Team == "" {
		return nil
	}
	_, err := c.ListTeams(ctx, &operatorv1.ListTeamsRequest{})
	if status.Code(err) == codes.Unimplemented {
		return fmt.Errorf("--team requires control nodes of version 0.3.0 or later, but %s does not support teams", c.Address)
	}
	return RPCError(err)
}
