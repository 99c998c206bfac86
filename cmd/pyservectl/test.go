package main

import (
	"errors"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
	"github.com/pyserve/pyserve/cmd/internal/ctl/upload"
)

func newTestCommand(s *settings) *cobra.Command {
	var file sourceFlags
	cmd := &cobra.Command{
		Use:   "test [FILE]",
		Short: "Run a config's assertions",
		Long: `Run the assertions in server.assertions of the active config, or of FILE. Nothing is changed: the
nodes prepare FILE without serving it. One node passes each request through the config to the real
backend. A failed assertion is repeated twice.

The exit code is 1 if any assertion fails.`,
		Example: `  pyservectl test
  pyservectl test config.yaml -o json`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 && !cmd.Flags().Changed("filename") {
				unwrapped := func(stream report.ApplyStream) report.ApplyStream { return stream }
				return s.test(cmd, &document{name: "active config"}, unwrapped)
			}

			d, err := s.loadChecked(cmd, &file, args)
			if err != nil {
				return err
			}
			return s.withSites(cmd, d, func(wrap streamWrapper) error { return s.test(cmd, d, wrap) })
		},
	}
	file.register(cmd)
	return cmd
}

func (s *settings) test(cmd *cobra.Command, d *document, wrap streamWrapper) error {
	ctx, unlimited, cancel := s.withRolloutTimeout(cmd.Context())
	defer cancel()
	v := report.NewApplyView(s.output, cmd.OutOrStdout(), cmd.ErrOrStderr(), d.name, unlimited)
	if d.data != nil {
		v.SetSource(d.source)
	}

	err := s.dialer.Retry(ctx, cmd.ErrOrStderr(), func(c *client.Conn) error {
		v.Restart()
		stream, err := c.Test(ctx)
		if err != nil {
			return client.RPCError(err)
		}
		if err := upload.Send(stream, s.applyOptions(applyFlags{dryRun: true}), d.data, d.files); err != nil {
			return err
		}
		return report.FollowTest(s.output, wrap(stream), v)
	})
	if status.Code(err) == codes.Unimplemented {
		return errors.New("test requires version 0.5.0 on the control nodes")
	}
	return timeoutError(cmd, ctx, err)
}
