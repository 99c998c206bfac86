package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
	"github.com/pyserve/pyserve/config/endpointlist"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

const ttlUsage = "time after which the members expire unless added again (default: never)"

func newServiceCommand(s *settings) *cobra.Command {
	return group("service", "Change the members of a service without a new revision", `  pyservectl service add api 10.0.0.3:8000
  pyservectl service replace api 10.0.0.4:8000
  pyservectl get services`,
		newServiceAddCommand(s), newServiceRemoveCommand(s), newServiceReplaceCommand(s))
}

func newServiceAddCommand(s *settings) *cobra.Command {
	var ttl time.Duration
	cmd := &cobra.Command{
		Use: "add NAME HOST:PORT...", ValidArgsFunction: s.completeOne(serviceNames),
		Short: "Add members to a service",
		Long: `Add members to a service. Routes use a service with "backends: [{service: NAME}]". The members persist
across applies and restarts, and the config is unchanged. Adding a member again replaces its TTL.

Exit code 1 means that not every connected node has confirmed the change yet.`,
		Example: `  pyservectl service add api 10.0.0.3:8000,10.0.0.4:8000
  pyservectl service add api 10.0.0.5:8000 --ttl 30s`,
		Args: cobra.MinimumNArgs(2),
		RunE: withMembers(func(cmd *cobra.Command, args []string) error {
			request := &operatorv1.AddMembersRequest{Service: args[0], Addresses: args[1:], Ttl: durationpb.New(ttl)}
			call := func(ctx context.Context, c *client.Conn) (*operatorv1.ChangeMembersResponse, error) {
				return c.AddMembers(ctx, request)
			}
			return s.changeMembers(cmd, args, 0, call)
		}),
	}
	cmd.Flags().DurationVar(&ttl, "ttl", 0, ttlUsage)
	return cmd
}

func newServiceRemoveCommand(s *settings) *cobra.Command {
	return &cobra.Command{
		Use: "remove NAME HOST:PORT...", ValidArgsFunction: s.completeOne(serviceNames),
		Short: "Remove members from a service",
		Long: `Remove members from a service. In-flight requests finish, and WebSockets are closed gradually.

Exit code 1 means that an address is not a member, or that not every connected node has confirmed
the change yet.`,
		Example: `  pyservectl service remove api 10.0.0.3:8000`,
		Args:    cobra.MinimumNArgs(2),
		RunE: withMembers(func(cmd *cobra.Command, args []string) error {
			call := func(ctx context.Context, c *client.Conn) (*operatorv1.ChangeMembersResponse, error) {
				return c.RemoveMembers(ctx, &operatorv1.RemoveMembersRequest{Service: args[0], Addresses: args[1:]})
			}
			return s.changeMembers(cmd, args, 0, call)
		}),
	}
}

func newServiceReplaceCommand(s *settings) *cobra.Command {
	var ttl, wait, drain time.Duration
	cmd := &cobra.Command{
		Use: "replace NAME HOST:PORT...", ValidArgsFunction: s.completeOne(serviceNames),
		Short: "Switch a service to new members without downtime",
		Long: `Switch a service to new members without downtime. The command:
  1. waits until the new members pass the health checks of the service's routes on every node;
  2. switches every node to them;
  3. waits until the old members have finished their requests and WebSockets.
You can then stop the old members. Members from Docker are not affected. Unlike deploy, this command
does not compare the versions or purge the cache.

Exit code 1 means that the new members stayed unhealthy and nothing was changed, or that not every
connected node has confirmed the switch. Keep the old members running in either case.`,
		Example: `  pyservectl service replace api 10.0.0.3:8001 && systemctl stop api-blue
  pyservectl service replace api 10.0.0.3:8001,10.0.0.4:8001 --wait 5m`,
		Args: cobra.MinimumNArgs(2),
		RunE: withMembers(func(cmd *cobra.Command, args []string) error {
			if wait < 0 || drain < 0 {
				return fmt.Errorf("--wait and --drain must not be negative: %s", min(wait, drain))
			}
			request := &operatorv1.ReplaceMembersRequest{
				Service: args[0], Addresses: args[1:], Ttl: durationpb.New(ttl), Wait: durationpb.New(wait),
				Drain: durationpb.New(drain),
			}
			replace := func(ctx context.Context, c *client.Conn) (*operatorv1.ChangeMembersResponse, error) {
				return c.ReplaceMembers(ctx, request)
			}
			return s.changeMembers(cmd, args, wait+drain, replace)
		}),
	}
	f := cmd.Flags()
	f.DurationVar(&wait, "wait", time.Minute, "timeout for the new members to become healthy")
	f.DurationVar(&drain, "drain", 30*time.Second, "timeout for the old members to finish their requests and WebSockets")
	f.DurationVar(&ttl, "ttl", 0, ttlUsage)
	return cmd
}

// withMembers validates the arguments "NAME HOST:PORT...", and calls run with the name and the canonical
// addresses. An argument may list several members, separated by commas as in the output.
func withMembers(run func(*cobra.Command, []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		if err := endpointlist.CheckService(args[0]); err != nil {
			return err
		}

		parsed := []string{args[0]}
		for _, list := range args[1:] {
			for member := range strings.SplitSeq(strings.TrimSuffix(list, ","), ",") {
				address, err := endpointlist.ParseAddress(strings.TrimSpace(member))
				if err != nil {
					return err
				}
				parsed = append(parsed, address)
			}
		}
		return run(cmd, parsed)
	}
}

// changeMembers runs call, which changes a service's members, with a timeout of --timeout plus extra, and prints
// the outcome.
func (s *settings) changeMembers(
	cmd *cobra.Command, args []string, extra time.Duration,
	call func(context.Context, *client.Conn) (*operatorv1.ChangeMembersResponse, error),
) error {
	return s.withClient(cmd, func(_ context.Context, c *client.Conn) error {
		ctx, cancel := context.WithTimeout(cmd.Context(), s.dialer.Timeout+extra)
		defer cancel()
		m, err := call(ctx, c)
		if status.Code(err) == codes.Unimplemented {
			return report.ErrNoServices
		}
		printChangeWarnings(cmd, m, "old")
		var added, changes []string
		if cmd.Name() != "remove" {
			added = args[1:]
			changes = append(changes, "added "+output.JoinList(added, s.output.Wide()))
		}
		if len(m.GetRemoved()) > 0 {
			changes = append(changes, "removed "+output.JoinList(m.GetRemoved(), s.output.Wide()))
		}
		value := map[string]any{
			"service": args[0], "added": output.OrEmpty(added), "removed": output.OrEmpty(m.GetRemoved()), "open": m.GetOpen(),
		}
		return s.printDelivery(cmd, value, []string{args[0] + ": " + strings.Join(changes, "; ")}, m.GetDelivery(), err)
	})
}

// printChangeWarnings prints the warnings of a change. removed is the adjective for the members that it removed.
func printChangeWarnings(cmd *cobra.Command, m *operatorv1.ChangeMembersResponse, removed string) {
	for _, warning := range m.GetWarnings() {
		fmt.Fprintln(cmd.ErrOrStderr(), "warning:", output.Printable(warning))
	}
	if m.GetOpen() > 0 {
		fmt.Fprintf(cmd.ErrOrStderr(), "warning: the %s members still have %s after --drain\n",
			removed, output.Count(int(m.GetOpen()), "open request"))
	}
}

func serviceNames(ctx context.Context, c *client.Conn) ([]string, error) {
	v, err := report.GetServices(ctx, "", c, nil)
	return v.Names, err
}
