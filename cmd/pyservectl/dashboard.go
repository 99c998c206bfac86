package main

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/dashboard"
)

func newDashboardCommand(s *settings) *cobra.Command {
	port, open := 0, true
	cmd := &cobra.Command{
		Use:   "dashboard",
		Short: "Open a live dashboard in the browser",
		Long: `Open a live dashboard in the browser. It shows the cluster's problems, the last day of traffic,
and pages for routes, backends, nodes, certificates, revisions, failed requests and events.

The page is served only on 127.0.0.1 and requires the key in the printed URL. Its data is fetched
from a control node using your context.`,
		Example: `  pyservectl dashboard
  pyservectl dashboard --port 7480 --browser=false   # then: ssh -L 7480:127.0.0.1:7480 HOST`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := s.withClient(cmd, func(context.Context, *client.Conn) error { return nil }); err != nil {
				return err // fail here rather than in the browser
			}
			return dashboard.Serve(cmd.Context(), s.dialer, port, open, cmd.OutOrStdout())
		},
	}
	cmd.Flags().IntVar(&port, "port", 0, "loopback port to listen on; 0 selects a free port")
	cmd.Flags().BoolVar(&open, "browser", true, "open the page in your browser")
	return cmd
}
