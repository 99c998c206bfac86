package main

import (
	"errors"

	"github.com/spf13/cobra"

	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
)

// requireOutput makes a report-only command fail if its output cannot be written, as on a full disk.
func requireOutput(cmd *cobra.Command) *cobra.Command {
	run := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		out := &output.CheckedWriter{To: cmd.OutOrStdout()}
		cmd.SetOut(out)
		err := run(cmd, args)
		if out.Err != nil && (err == nil || errors.Is(err, report.ErrNegative)) {
			return out.Err
		}
		return err
	}
	return cmd
}
