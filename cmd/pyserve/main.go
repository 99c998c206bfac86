// Command pyserve runs a control node, a node, both in one process, or a whole test cluster.
//
// It owns flags, signals, the logger, and the wiring between packages control, node and cluster.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"google.golang.org/grpc/grpclog"

	"github.com/pyserve/pyserve/cmd/internal/arguments"
	"github.com/pyserve/pyserve/cmd/internal/daemon/logging"
	"github.com/pyserve/pyserve/cmd/internal/daemon/memory"
	"github.com/pyserve/pyserve/cmd/internal/daemon/systemd"
	"github.com/pyserve/pyserve/cmd/internal/manual"
	"github.com/pyserve/pyserve/cmd/internal/release"
	"github.com/pyserve/pyserve/cmd/internal/terminal"
)

const pprofUsage = "serve Go profiles at /debug/pprof/ on the --admin address, without authentication"

// version is set by the linker. If it is empty, main fills it in.
var version string

// Exit codes.
const (
	exitNegative = 1 // for a negativeError
	exitFailure  = 2 // for every other error
)

// negativeError is a negative result, as opposed to a failure to run.
type negativeError struct{ error }

// errReported is a negative result whose reason the command has printed.
var errReported = errors.New("negative result")

func main() {
	version = release.Version(version)
	// Make writes to a closed log pipe fail instead of killing the process.
	signal.Ignore(syscall.SIGPIPE)
	holdSignals()
	memory.SetRuntimeLimit(os.DirFS("/"))
	if os.Getenv("GRPC_GO_LOG_SEVERITY_LEVEL") == "" {
		grpclog.SetLoggerV2(grpclog.NewLoggerV2(io.Discard, io.Discard, logging.Stderr)) // the default writes errors to os.Stderr
	}
	ctx, stop := signalContext()
	root := newRoot()
	root.SetErr(logging.Stderr)
	err := root.ExecuteContext(ctx)
	stop()
	if errors.Is(err, errReported) {
		logging.Stderr.Flush("")
		os.Exit(exitNegative)
	}
	if err != nil {
		code := exitFailure
		if errors.As(err, new(negativeError)) {
			code = exitNegative
		}
		err = arguments.Hide(suggestCtl(err, os.Args[1:]), os.Args[1:])
		logging.Stderr.Flush(logging.FailureText(err))
		systemd.NotifyFailure(err)
		os.Exit(code)
	}
	logging.Stderr.Flush("")
}

// signalContext returns a context that is canceled by the first SIGINT or SIGTERM. A second signal exits the
// process.
func signalContext() (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(context.Background())
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM)
	go func() {
		<-signals
		cancel()
		<-signals
		logging.Stderr.Flush("pyserve: second signal, exiting immediately\n")
		os.Exit(exitFailure)
	}()
	return ctx, cancel
}

// stoppedDuringStart reports whether startup failed only because a signal canceled ctx.
func stoppedDuringStart(ctx context.Context, err error) bool {
	return ctx.Err() != nil && errors.Is(err, context.Canceled)
}

// paths lists the flags and positional arguments that take a path.
var paths = arguments.Paths{
	"--config": arguments.Input, "--filename": arguments.Input, "--var-file": arguments.Input,
	"--dns-hook": arguments.Input, "pyserve up": arguments.Input, "pyserve run": arguments.Input,
	"--token-file": arguments.Input, "--join-token-file": arguments.Input, "--control-token-file": arguments.Input,
	"--consul-token-file": arguments.Input, "--consul-ca-file": arguments.Input, "--kubernetes": arguments.Input,
	"--consul-cert-file": arguments.Input, "--consul-key-file": arguments.Input, "--allow-files": arguments.Input,
	"--data-dir": arguments.Output, "--access-log": arguments.Output, "pyserve man": arguments.Output,
}

func newRoot() *cobra.Command {
	logs := &logging.Options{}
	root := &cobra.Command{
		Use:   "pyserve",
		Short: "Run a reverse-proxy cluster",
		Long: `PyServe is a clustered reverse proxy and load balancer for HTTP, gRPC, WebSocket and TCP. Control
nodes distribute one config to all nodes, and the nodes proxy the traffic. "pyserve run" starts both
on one machine.

Every flag can also be set by an environment variable: PYSERVE_ followed by the flag's name in
uppercase, with _ for -. For example, PYSERVE_DATA_DIR sets --data-dir.`,
		Example: `  pyserve run config.yaml                       # everything on this machine
  pyserve run --from shop.example.com --to 127.0.0.1:3000
  pyserve up                                    # a test cluster on this machine
  pyserve control                               # a control node
  pyserve node --control 10.0.0.1:7400 --token-file join-token
  pyservectl apply config.yaml`,
		Version:       version,
		SilenceUsage:  true,
		SilenceErrors: true,
		PersistentPreRunE: func(cmd *cobra.Command, _ []string) error {
			err := setFromEnvironment(cmd.Flags(), os.LookupEnv)
			trimLists(cmd.Flags())
			return err
		},
	}
	root.SetVersionTemplate("{{.Name}} {{.Version}}\n")
	root.PersistentFlags().StringVar(&logs.Format, "log-format", "text", "log format: text or json")
	root.PersistentFlags().StringVar(&logs.Level, "log-level", "info", "minimum log level: debug, info, warn or error")
	root.AddCommand(
		groupFlags(newRunCommand(logs), runFlagGroups),
		groupFlags(newControlCommand(logs), controlFlagGroups),
		groupFlags(newNodeCommand(logs), nodeFlagGroups),
		newUpCommand(logs), newReloadCommand(), newVersionCommand(), manual.NewCommand())
	arguments.Check(root)
	paths.Guard(root)
	terminal.FitHelp(root)
	return root
}

func newVersionCommand() *cobra.Command {
	return &cobra.Command{
		Use: "version", Short: "Print the version", Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			_, err := fmt.Fprintln(cmd.OutOrStdout(), "pyserve", version)
			return err
		},
	}
}

// trimLists trims the spaces around list items, as in "10.0.0.1:7400, 10.0.0.2:7400".
func trimLists(flags *pflag.FlagSet) {
	flags.Visit(func(f *pflag.Flag) {
		if list, ok := f.Value.(pflag.SliceValue); ok {
			items := list.GetSlice()
			for i, item := range items {
				items[i] = strings.TrimSpace(item)
			}
			_ = list.Replace(items) // cannot fail for string lists
		}
	})
}

// defaultName returns the host name. On error it returns "", which --name validation rejects.
func defaultName() string {
	name, err := os.Hostname()
	if err != nil {
		return ""
	}
	return name
}
