package main

import (
	"context"
	"errors"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func newExplainCommand(s *settings) *cobra.Command {
	request := &operatorv1.ExplainRequest{}
	cmd := &cobra.Command{
		Use:   "explain [METHOD] URL",
		Short: "Show how a request would be routed, and why",
		Long: `Show how a request would be routed, and why: the matching route, the request that a backend would
receive, the backends and the route's policies. A serving node evaluates the request against its
live config without contacting a backend.

METHOD defaults to GET. URL is the public URL, such as https://host/path; its scheme and port select
the listener. A bare path means a request to the main listener without a host. Set X-Forwarded-For
to simulate a client address, and Content-Length to simulate a body size. For TCP routes, use
tcp://HOST:PORT, where HOST is the TLS server name, if any.

Exit code 1 means that no route matches; the output then names the closest route.`,
		Example: `  pyservectl explain http://shop.example.com/api/users?x=1
  pyservectl explain POST /api/users -H 'Host: shop.example.com'
  pyservectl explain GET /admin -H 'X-Forwarded-For: 192.0.2.7'
  pyservectl explain tcp://db.example.com:5432
  pyservectl explain GET https://shop.example.com/ --node n1 -o json`,
		Args: cobra.RangeArgs(1, 2),
		RunE: func(cmd *cobra.Command, args []string) error {
			request.Method, request.Url = "GET", args[len(args)-1]
			if len(args) == 2 {
				request.Method = args[0]
			} else if !strings.ContainsAny(request.Url, "/.:") {
				return errors.New("missing URL: pass a URL such as https://host/path, or a path")
			}
			return s.withClient(cmd, func(ctx context.Context, c *client.Conn) error {
				return report.Explain(ctx, s.output, c, request, cmd.OutOrStdout())
			})
		},
	}
	f := cmd.Flags()
	f.StringArrayVarP(&request.Headers, "header", "H", nil, `request header, as "Name: value"; can be repeated`)
	f.StringVar(&request.Node, "node", "", "evaluate the request on this `NODE` (default: any serving node)")
	s.completeFlag(cmd, "node", nodeNames)
	return cmd
}
