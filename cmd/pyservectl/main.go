// Command pyservectl validates and applies configs, and inspects and operates a cluster.
//
// It owns flags, command output and exit codes. Package config defines what a config means, and control
// nodes execute the commands.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/pyserve/pyserve/cluster/dialer"
	"github.com/pyserve/pyserve/cmd/internal/arguments"
	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
	"github.com/pyserve/pyserve/cmd/internal/manual"
	"github.com/pyserve/pyserve/cmd/internal/release"
	"github.com/pyserve/pyserve/cmd/internal/terminal"
	"github.com/pyserve/pyserve/config/visible"
)

// version is set by the linker. If it is empty, main fills it in.
var version string

// Exit codes.
const (
	exitOK       = 0
	exitNegative = 1 // differences found, not converged, config rejected
	exitFailure  = 2 // usage error, no connection
	exitChanges  = 3 // plan --detailed-exitcode found changes
)

func main() {
	version = release.Version(version)
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	err := execute(ctx, newRoot())
	stop()
	switch {
	case err == nil:
		os.Exit(exitOK)
	case errors.Is(err, errChanges):
		os.Exit(exitChanges)
	case errors.Is(err, report.ErrNegative):
		os.Exit(exitNegative)
	}
	fmt.Fprintln(terminal.Fit(os.Stderr), "pyservectl:", visible.Text(arguments.Hide(err, os.Args[1:]).Error()))
	os.Exit(exitFailure)
}

// execute runs the command line. If the server refuses a call, the error names the command.
func execute(ctx context.Context, root *cobra.Command) error {
	cmd, err := root.ExecuteContextC(ctx)
	if errors.As(err, new(client.RefusedError)) {
		return fmt.Errorf("%s: %w", commandName(cmd), err)
	}
	return err
}

// settings holds the global flags.
type settings struct {
	dialer client.Dialer
	output output.Format
}

// readOnlyCommands is the set of commands that a node can serve from its own state and from gossip.
var readOnlyCommands = map[string]bool{
	"pyservectl status": true, "pyservectl get routes": true, "pyservectl get backends": true, "pyservectl get nodes": true,
	"pyservectl get controls": true, "pyservectl get listeners": true, "pyservectl get certificates": true,
	"pyservectl why": true, "pyservectl top": true,
}

// paths lists the flags and positional arguments that take a path. The client checks PYSERVE_CONTEXT itself.
var paths = arguments.Paths{
	"--context": arguments.Input, "--filename": arguments.Input, "--seal-key": arguments.Input,
	"--var-file":          arguments.Input,
	"pyservectl validate": arguments.Input, "pyservectl diff": arguments.Input, "pyservectl plan": arguments.Input,
	"pyservectl apply": arguments.Input, "pyservectl convert": arguments.Input, "pyservectl restore": arguments.Input,
	"pyservectl test": arguments.Input, "pyservectl backup": arguments.Output,
	"pyservectl man": arguments.Output,
}

func newRoot() *cobra.Command {
	s := &settings{}
	root := &cobra.Command{
		Use:   "pyservectl",
		Short: "Configure and inspect a PyServe cluster",
		Long: `Configure and inspect a PyServe cluster.

Exit codes:
  0  success
  1  negative result: differences found, not converged, config rejected
  2  failure: usage error, no connection`,
		Example: `  pyservectl validate config.yaml
  pyservectl apply config.yaml
  pyservectl status -w
  pyservectl get backends -o json`,
		Version:       version,
		SilenceUsage:  true,
		SilenceErrors: true,
		PersistentPreRunE: func(cmd *cobra.Command, _ []string) error {
			s.fitOutput(cmd)
			for _, name := range arguments.Repeated(cmd) {
				fmt.Fprintf(cmd.ErrOrStderr(), "warning: %s is given more than once; using the last value\n", name)
			}
			s.dialer.ReadOnly = readOnlyCommands[cmd.CommandPath()]
			return s.validate(cmd)
		},
	}
	root.SetVersionTemplate("{{.Name}} {{.Version}}\n")
	f := root.PersistentFlags()
	f.StringVar(&s.dialer.ContextFile, "context", "", "context `FILE` with the cluster's address and your "+
		"credentials (default: the content of $PYSERVE_CONTEXT_DATA, then $PYSERVE_CONTEXT, then ~/.pyserve/admin.yaml, "+
		"then ./data/control/admin.yaml, then the packaged service's or the container's admin.yaml)")
	f.StringSliceVar(&s.dialer.Controls, "control", nil, "control node addresses, `HOST:PORT[,...]`, overriding the context")
	f.StringVarP((*string)(&s.output), "output", "o", "table", "output `FORMAT`: table, wide, json, yaml, name, or markdown for plan")
	f.DurationVar(&s.dialer.Timeout, "timeout", 60*time.Second, "maximum time to wait for the cluster")
	root.AddCommand(requireOutput(newValidateCommand(s)), newSchemaCommand(), newConvertCommand(s),
		newApplyCommand(s), requireOutput(newDiffCommand(s)), requireOutput(newPlanCommand(s)), newStatusCommand(s),
		newGetCommand(s), newControlCommand(s), newBackupCommand(s), newRestoreCommand(s), newVersionCommand(s))
	root.AddCommand(newHistoryCommand(s), newRollbackCommand(s), newRolloutCommand(s),
		requireOutput(newExplainCommand(s)), requireOutput(newWhyCommand(s)), newEventsCommand(s))
	root.AddCommand(newPurgeCommand(s), newCertificateCommand(s), newClusterCommand(s))
	root.AddCommand(newBackendCommand(s), newMaintenanceCommand(s), newTopCommand(s), newDashboardCommand(s))
	root.AddCommand(newTestCommand(s), newDeployCommand(s), newServiceCommand(s))
	root.AddCommand(newTokenCommand(s), newNodeCommand(s), newContextCommand(s), newAuditCommand(s),
		newKeysCommand(s), newWhoamiCommand(s), manual.NewCommand())
	root.AddCommand(newTeamCommand(s))
	s.registerTeamFlags(root, "")
	groupCommands(root)
	addAliases(root, s)
	arguments.Check(root)
	paths.Guard(root)
	terminal.FitHelp(root)
	return root
}

func (s *settings) validate(cmd *cobra.Command) error {
	switch s.output {
	case "table", "wide", "json", "yaml", "name":
	case report.Markdown:
		if cmd.CommandPath() != "pyservectl plan" {
			return errors.New("--output must be table, wide, json, yaml or name; only plan supports markdown")
		}
	default:
		return fmt.Errorf("--output must be table, wide, json, yaml or name, not %q", s.output)
	}
	var controls []string
	for _, address := range s.dialer.Controls {
		if address = strings.TrimSpace(address); address == "" {
			continue // trailing comma
		}
		if err := dialer.CheckAddress(address); err != nil {
			return fmt.Errorf("--control: %w", err)
		}
		controls = append(controls, address)
	}
	s.dialer.Controls = controls
	if s.dialer.Timeout <= 0 {
		return fmt.Errorf("--timeout must be positive, not %s", s.dialer.Timeout)
	}
	return nil
}

func newVersionCommand(s *settings) *cobra.Command {
	return &cobra.Command{
		Use: "version", Short: "Print the version", Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if s.output.Structured() {
				return s.output.Print(cmd.OutOrStdout(), map[string]string{"version": version})
			}
			_, err := fmt.Fprintln(cmd.OutOrStdout(), "pyservectl", version)
			return err
		},
	}
}
