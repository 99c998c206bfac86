package nodes

import (
	"context"
	"errors"
	"fmt"

	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/store"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// ErrInvalidQuery is returned for a query that does not describe a valid request.
var ErrInvalidQuery = errors.New("invalid request")

// ErrNoServingNode is returned when no connected node is serving a config.
var ErrNoServingNode = errors.New("no connected node serves a config")

// ErrCommandFailed is returned when a node fails to execute a command.
var ErrCommandFailed = errors.New("did not execute the command")

// Commands sends commands to individual nodes. Its errors distinguish unregistered nodes from disconnected
// ones.
type Commands struct {
	fleet *fleet.Fleet
	store *store.Store
}

// NewCommands returns a Commands.
func NewCommands(o Options) Commands { return Commands{fleet: o.Fleet, store: o.Store} }

// Send sends a command and returns the node's result. It returns the same errors as
// [fleet.Fleet.SendCommand].
func (c Commands) Send(ctx context.Context, name string, command *fleetv1.NodeCommand) (*fleetv1.NodeResult, error) {
	result, err := c.fleet.SendCommand(ctx, name, command)
	return result, c.withReason(name, err)
}

// withReason adds a hint to [fleet.ErrNotConnected]: either the node is not registered, or the user should
// retry, since nodes take a few seconds to reconnect after a control node restarts.
func (c Commands) withReason(name string, err error) error {
	if !errors.Is(err, fleet.ErrNotConnected) {
		return err
	}
	if _, enrolled := c.store.Node(name); !enrolled {
		return fmt.Errorf("%w and is not enrolled", err)
	}
	return fmt.Errorf("%w: start it, or try again when pyservectl status shows it as ready", err)
}
