package main

import (
	"errors"
	"os"

	"github.com/spf13/cobra"

	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
	"github.com/pyserve/pyserve/cmd/internal/run"
	"github.com/pyserve/pyserve/cmd/internal/terminal"
)

func newReloadCommand() *cobra.Command {
	var dataDir string
	var o run.ReloadOptions
	cmd := &cobra.Command{
		Use:   "reload",
		Short: "Make pyserve run apply its config file",
		Long: `Make the running "pyserve run" apply its config file, as SIGHUP does, and wait for the result. The
process reads the file, with its own flags and environment. The command needs access to --data-dir.

The output and the exit codes are those of "pyservectl apply": 1 if the file is invalid, refused or
rolled back, and 2 if the reload could not run. The stored config keeps serving in both cases.`,
		Example: `  pyserve reload
  pyserve reload --yes
  pyserve reload --detach --data-dir /var/lib/pyserve/run`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			errs := cmd.ErrOrStderr() // a queue in front of os.Stderr
			if width := terminal.Width(terminal.Fit(os.Stderr)); width > 0 {
				errs = terminal.Fixed(errs, width)
			}

			err := run.Reload(cmd.Context(), dataDir, o, terminal.Fit(cmd.OutOrStdout()), errs)
			if errors.Is(err, report.ErrNegative) {
				return errReported
			}
			return err
		},
	}
	f := cmd.Flags()
	f.StringVar(&dataDir, "data-dir", "./data", "data directory of the running process")
	f.BoolVar(&o.Yes, "yes", false, "override a refusal, as pyservectl apply --yes does")
	f.BoolVar(&o.Detach, "detach", false, "do not wait for waves, or for the watch of the safe strategy")
	return cmd
}
