package main

import (
	"errors"

	"github.com/spf13/cobra"

	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
	"github.com/pyserve/pyserve/cmd/internal/terminal"
)

// fitOutput makes cmd wrap its text on a terminal. Formats for programs, such as JSON, are never wrapped.
func (s *settings) fitOutput(cmd *cobra.Command) {
	cmd.SetErr(terminal.Fit(cmd.ErrOrStderr()))
	if s.output == "table" || s.output.Wide() {
		cmd.SetOut(terminal.Fit(cmd.OutOrStdout()))
	}
}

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
