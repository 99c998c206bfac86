package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
)

// getter fetches the named objects of one kind, or all of them if names is empty.
type getter func(ctx context.Context, f output.Format, c *client.Conn, names []string) (output.View, error)

func newGetCommand(s *settings) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "get KIND",
		Short: "Show the config, routes, backends, nodes and other objects",
		Example: `  pyservectl get config > running.yaml
  pyservectl get backends -w
  pyservectl get node n1
  pyservectl get routes -o json`,
		Args: cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			return errors.New("get requires a subcommand: config, routes, backends, services, " +
				"certificates, local-ca, nodes, controls, teams, tokens, contexts, listeners or failures")
		},
	}
	cmd.AddCommand(newGetConfigCommand(s), newGetFailuresCommand(s), newGetTokensCommand(s),
		newGetContextsCommand(s),
		newGetLocalCACommand(s))
	allNodes := false
	nodes := func(ctx context.Context, f output.Format, c *client.Conn, names []string) (output.View, error) {
		return report.GetNodes(ctx, f, c, names, allNodes)
	}
	for _, kind := range []struct {
		name, singular, short string
		get                   getter
		complete              completion
	}{
		{"routes", "route", "Show the active routes", report.GetRoutes, routeNames},
		{"backends", "backend", "Show the backends and their health", report.GetBackends, backendAddresses},
		{"services", "service", "Show the services and their members", report.GetServices, serviceNames},
		{"certificates", "certificate", "Show the TLS certificates", report.GetCertificates, certificateNames},
		{"nodes", "node", "Show the nodes", nodes, nodeNames},
		{"controls", "control", "Show the control nodes", report.GetControls, controlNames},
		{"teams", "team", "Show the teams and their grants", report.GetTeams, teamNames},
		{"listeners", "listener", "Show the nodes' listen addresses", report.GetListeners, listenerNames},
	} {
		sub := &cobra.Command{
			Use: kind.name + " [NAME...]", Aliases: []string{kind.singular}, Short: kind.short,
			Example:           fmt.Sprintf("  pyservectl get %s -w\n  pyservectl get %[1]s -o json", kind.name),
			ValidArgsFunction: s.completeMany(kind.complete),
		}
		s.runGetter(sub, kind.get)
		if kind.name == "nodes" {
			sub.Flags().BoolVar(&allNodes, "all", false,
				"include nodes disconnected for longer than the control node's --forget-after")
		}
		cmd.AddCommand(sub)
	}
	return cmd
}

func newGetConfigCommand(s *settings) *cobra.Command {
	revision := uint64(0)
	cmd := &cobra.Command{
		Use:   "config",
		Short: "Print the config of the active or an earlier revision",
		Example: `  pyservectl get config > running.yaml
  pyservectl get config --revision 7`,
		Args: cobra.NoArgs,
	}
	s.runGetter(cmd, func(ctx context.Context, _ output.Format, c *client.Conn, _ []string) (output.View, error) {
		return report.GetConfig(ctx, c, revision)
	})
	cmd.Flags().Uint64Var(&revision, "revision", 0, "revision to print (default: the active revision)")
	s.completeFlag(cmd, "revision", revisions)
	return cmd
}

func newGetFailuresCommand(s *settings) *cobra.Command {
	route, limit := "", uint32(0)
	cmd := &cobra.Command{
		Use:   "failures",
		Short: "Show the latest failed requests",
		Long: `Show the latest failed requests of all nodes, newest first: server-side failures, and requests that
the proxy rejected, such as those without a route. "pyservectl why ID" shows the details of one.`,
		Example: `  pyservectl get failures
  pyservectl get failures --route api -o json
  pyservectl get failures --route none`,
		Args: cobra.NoArgs,
	}
	s.runGetter(cmd, func(ctx context.Context, _ output.Format, c *client.Conn, _ []string) (output.View, error) {
		if limit < 1 || limit > 100 {
			return output.View{}, errors.New("--limit must be between 1 and 100")
		}
		return report.GetFailures(ctx, c, route, limit)
	})
	cmd.Flags().StringVar(&route, "route", "", "show only the route with this `NAME`, or with none, requests without a route")
	cmd.Flags().Uint32Var(&limit, "limit", 50, "maximum number of server-side failures, and of rejected requests")
	s.completeFlag(cmd, "route", routeNames)
	return cmd
}

// runGetter makes cmd print the result of get, once or, with -w, on every change.
func (s *settings) runGetter(cmd *cobra.Command, get getter) {
	watch := false
	cmd.Flags().BoolVarP(&watch, "watch", "w", false, "watch for changes until interrupted")
	cmd.RunE = func(cmd *cobra.Command, names []string) error {
		if watch {
			return s.watch(cmd, get, names)
		}
		return s.withClient(cmd, func(ctx context.Context, c *client.Conn) error {
			v, err := get(ctx, s.output, c, names)
			if errors.As(err, new(report.NotFoundError)) {
				fmt.Fprintln(cmd.ErrOrStderr(), "pyservectl:", err)
				return report.ErrNegative
			}
			if err != nil {
				return err
			}
			return s.output.Show(cmd.OutOrStdout(), v)
		})
	}
}

// watchInterval is how often get -w polls.
const watchInterval = time.Second

// watch prints the result of get whenever it changes. A terminal is redrawn on every poll to update ages.
func (s *settings) watch(cmd *cobra.Command, get getter, names []string) error {
	defer output.CancelOnClosedPipe(cmd)()
	var shown []byte
	out := cmd.OutOrStdout()
	return s.dialer.KeepConnected(cmd.Context(), cmd.ErrOrStderr(), func(c *client.Conn) error {
		for {
			ctx, cancel := s.dialer.WithTimeout(cmd.Context())
			v, err := get(ctx, s.output, c, names)
			cancel()
			if cmd.Context().Err() != nil {
				return nil
			}
			if err != nil {
				return err
			}
			value, err := json.Marshal(v.Value)
			if err != nil {
				return err
			}
			if output.CanRedraw(out) || !bytes.Equal(value, shown) {
				s.output.StartScreen(out, shown == nil)
				if err := s.output.Show(out, v); err != nil {
					return err
				}
				shown = value
			}
			select {
			case <-time.After(watchInterval):
			case <-cmd.Context().Done():
				return nil
			}
		}
	})
}

// withClient connects to a control node and calls run, all within --timeout.
func (s *settings) withClient(cmd *cobra.Command, run func(context.Context, *client.Conn) error) error {
	ctx, cancel := s.dialer.WithTimeout(cmd.Context())
	defer cancel()
	c, err := s.dialer.Connect(ctx, cmd.ErrOrStderr())
	if err != nil {
		return err
	}
	defer c.Close()
	return run(ctx, c)
}
