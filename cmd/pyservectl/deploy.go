package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// watchOverrun is how much longer than --watch each of a deploy's two watches may take.
const watchOverrun = 20 * time.Second

func newDeployCommand(s *settings) *cobra.Command {
	request := &operatorv1.DeployRequest{}
	var watch, wait, drain time.Duration
	var strict bool
	cmd := &cobra.Command{
		Use: "deploy SERVICE HOST:PORT...", ValidArgsFunction: s.completeOne(serviceNames),
		Short: "Switch a service to a new version, unless it is worse",
		Long: `Switch a service to a new version, unless it is worse. The command:
  1. waits until the new members pass the health checks of the service's routes on every node;
  2. sends them --canary percent of the requests for --watch, and withdraws them if they fail more
     often than the old members or are much slower;
  3. purges the cache of the service's routes, and sends them all requests for at most another
     --watch, during which it can still withdraw them;
  4. waits until the old members have finished their requests and connections.
Members from Docker are not affected. Ctrl-C before the last step withdraws the new members.

Exit code 0 means that you can stop the old version. Exit code 1 means that the old members serve
everything, or that no route uses the service. After exit code 2, keep both versions running and
repeat the command.`,
		Example: `  pyservectl deploy api 10.0.0.3:8001 && systemctl stop api-blue
  pyservectl deploy api 10.0.0.3:8001,10.0.0.4:8001 --canary 25 --watch 2m
  pyservectl deploy api 10.0.0.3:8001 -m v1.8.2
  pyservectl deploy api --rollback`,
		Args: cobra.MinimumNArgs(1),
		RunE: withMembers(func(cmd *cobra.Command, args []string) error {
			switch {
			case request.GetRollback() == (len(args) > 1):
				return errors.New("deploy requires either the new members, as HOST:PORT, or --rollback")
			case request.GetCanaryPercent() > 100:
				return fmt.Errorf("--canary must be between 0 and 100, not %d", request.GetCanaryPercent())
			case min(watch, wait, drain) < 0:
				return fmt.Errorf("--watch, --wait and --drain must not be negative: %s", min(watch, wait, drain))
			}
			request.Service, request.Addresses = args[0], args[1:]
			request.Watch, request.Wait, request.Drain = durationpb.New(watch), durationpb.New(wait), durationpb.New(drain)
			return s.withClient(cmd, func(_ context.Context, c *client.Conn) error {
				ctx, cancel := context.WithTimeout(cmd.Context(),
					s.dialer.Timeout+2*(watch+watchOverrun)+wait+drain)
				defer cancel()
				return s.deploy(ctx, cmd, c, request, strict)
			})
		}),
	}
	f := cmd.Flags()
	f.Uint32Var(&request.CanaryPercent, "canary", 10,
		"`PERCENT` of the requests that the new members get during --watch; 0 switches at once and then watches")
	f.DurationVar(&watch, "watch", 30*time.Second, "how long to compare the new members with the old ones; 0s skips this")
	f.DurationVar(&wait, "wait", time.Minute, "timeout for the new members to become healthy")
	f.DurationVar(&drain, "drain", 30*time.Second, "timeout for the old members to finish their requests and connections")
	f.StringVarP(&request.Message, "message", "m", "", "message to record in the service's history")
	f.BoolVar(&request.Rollback, "rollback", false, "deploy the previous members, without a canary or a watch")
	f.BoolVar(&strict, "strict", false, "exit 2 if a node is disconnected, since it may still use the old members")
	return cmd
}

// deploy runs a deploy, and prints its progress to stderr and its result to stdout.
func (s *settings) deploy(
	ctx context.Context, cmd *cobra.Command, c *client.Conn, request *operatorv1.DeployRequest, strict bool,
) error {
	var event *operatorv1.DeployEvent
	started := false
	stream, err := c.Deploy(ctx, request)
	for err == nil && event.GetDeploy() == nil {
		if event, err = stream.Recv(); event.GetProgress() != "" {
			started = true
			fmt.Fprintln(cmd.ErrOrStderr(), output.Printable(event.GetProgress()))
		}
	}
	switch code := status.Code(err); {
	case err == nil:
		return s.printDeploy(cmd, event, strict)
	case code == codes.Unimplemented:
		return report.ErrNoDeploys
	case code == codes.FailedPrecondition:
		fmt.Fprintln(cmd.ErrOrStderr(), "pyservectl:", output.Printable(client.RPCError(err).Error()))
		return report.ErrNegative
	case cmd.Context().Err() != nil:
		err = errors.New("interrupted")
	case !started:
		return client.RPCError(err)
	}
	return fmt.Errorf("%w; keep both versions running, and repeat the command", client.RPCError(err))
}

func (s *settings) printDeploy(cmd *cobra.Command, event *operatorv1.DeployEvent, strict bool) error {
	d, change := report.DeployOf(event.GetDeploy()), event.GetChange()
	members, nodes := output.JoinList(d.Members, s.output.Wide()), change.GetDelivery().GetNodes()
	line, removed := fmt.Sprintf("%s: deployed %s, on %s", d.Service, members, output.Count(int(nodes), "node")), "old"
	if event.GetDeploy().GetRolledBack() {
		line, removed = fmt.Sprintf("%s: rolled back %s: %s", d.Service, members, d.Reason), "withdrawn"
	}
	printChangeWarnings(cmd, change, removed)
	late := change.GetDelivery().GetWaiting()
	if strict {
		late = slices.Concat(late, change.GetDelivery().GetDisconnected())
	}
	if len(late) > 0 {
		return fmt.Errorf("no confirmation from %s yet; keep both versions running, and repeat the command",
			strings.Join(late, ", "))
	}
	err := s.output.Show(cmd.OutOrStdout(), output.View{
		Value: struct {
			report.Deploy
			Removed []string `json:"removed"`
			Open    uint64   `json:"open"`
			Nodes   uint32   `json:"nodes"`
		}{d, output.OrEmpty(change.GetRemoved()), change.GetOpen(), nodes},
		Names: d.Members, Table: output.Lines(output.Printable(line)),
	})
	if err == nil && event.GetDeploy().GetRolledBack() {
		return report.ErrNegative
	}
	return err
}
