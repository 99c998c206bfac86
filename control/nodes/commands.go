package nodes

import (
	"context"
	"errors"
	"fmt"

	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/store"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// ErrInvalidQuery is returned for a query about a request that no client could send.
var ErrInvalidQuery = errors.New("not a request")

// ErrNoServingNode is returned when no connected node serves a configuration.
var ErrNoServingNode = errors.New("no connected node serves a configuration")

// ErrCommandFailed is returned when a node did not carry out a command.
var ErrCommandFailed = errors.New("did not carry out the command")

// Commands sends commands to single nodes. For a name that is not registered, its errors say so.
type Commands struct {
	fleet *fleet.Fleet
	store *store.Store
}

// NewCommands returns a Commands.
func NewCommands(o Options) Commands { return Commands{fleet: o.Fleet, store: o.Store} }

// Send sends a command and returns the node's result. It fails as [fleet.Fleet.SendCommand] does.
func (c Commands) Send(ctx context.Context, name string, command *fleetv1.NodeCommand) (*fleetv1.NodeResult, error) {
	result, err := c.fleet.SendCommand(ctx, name, command)
	return result, c.withReason(name, err)
}

// withReason adds to [fleet.ErrNotConnected] that no node of that name is registered, or else what to do. After a restart of control, nodes
// need some seconds to connect.
func (c Commands) withReason(name string, err error) error {
	if !errors.Is(err, fleet.ErrNotConnected) {
		return err
	}
	if _, enrolled := c.store.Node(name); !enrolled {
		return fmt.Errorf("%w, and no node of that name is enrolled", err)
	}
	return fmt.Errorf("%w: start it, or try again when pyservectl status shows it as ready", err)
}
