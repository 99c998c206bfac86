package main

import (
	"context"
	"net"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
	"github.com/pyserve/pyserve/config/model"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func newWhyCommand(s *settings) *cobra.Command {
	request := &operatorv1.ExplainBackendRequest{}
	cmd := &cobra.Command{
		Use: "why REQUEST_ID|BACKEND|ROUTE|URL", ValidArgsFunction: s.completeOne(backendAddresses),
		Short: "Show why a request or a route fails, or why a backend is healthy or unhealthy",
		Long: `With REQUEST_ID, show why a request failed: its route, the backend and duration of each attempt, the
cause and the relevant setting. The ID appears in the proxy's error responses, in X-Request-ID and
in the access log. Each node keeps its last 1,000 failed requests, without header values, queries or
bodies.

With BACKEND, a backend or endpoint from "get backends", show one node's view of the backend's health:
when it last changed, which nodes probe it, what each last reported and which reports counted. A
backend with several health checks is shown once per check. Its error rate covers all nodes.

With ROUTE, or a URL that it serves, show the route's traffic, errors, latency, problems, endpoints
and latest failed requests. A request ID or backend with the same spelling takes precedence.

Exit code 1 means that there is no such request, backend or route.`,
		Example: `  pyservectl why 01d4d24dafbb51723b77a4d3710e1532
  pyservectl why https://shop.example.com/cart
  pyservectl why 10.0.0.1:8000
  pyservectl why api.internal:443 --node n1 -o json`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			request.Address = args[0]
			return s.withClient(cmd, func(ctx context.Context, c *client.Conn) error {
				if !isBackend(args[0]) {
					return report.PrintFailureExplanation(ctx, s.output, c, args[0], cmd.OutOrStdout(), cmd.ErrOrStderr())
				}
				return report.PrintBackendExplanation(ctx, s.output, c, request, cmd.OutOrStdout(), cmd.ErrOrStderr())
			})
		},
	}
	cmd.Flags().StringVar(&request.Node, "node", "", "show the view of this `NODE` (default: any serving node)")
	s.completeFlag(cmd, "node", nodeNames)
	return cmd
}

// isBackend reports whether argument looks like a backend address rather than a request ID.
func isBackend(argument string) bool {
	_, port, err := net.SplitHostPort(argument)
	_, errPort := strconv.ParseUint(port, 10, 16)
	return err == nil && errPort == nil || model.IsBackendName(argument)
}
