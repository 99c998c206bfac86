package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/pyserve/pyserve/cmd/internal/configsource"
	"github.com/pyserve/pyserve/cmd/internal/daemon"
	"github.com/pyserve/pyserve/cmd/internal/daemon/logging"
	"github.com/pyserve/pyserve/cmd/internal/daemon/systemd"
	"github.com/pyserve/pyserve/cmd/internal/quickconfig"
	"github.com/pyserve/pyserve/cmd/internal/run"
)

type runOptions struct {
	node        nodeOptions
	control     controlOptions
	config      configsource.Source
	quick       quickconfig.Options
	dataDir     string
	printConfig bool
}

func newRunCommand(log *logging.Options) *cobra.Command {
	o := runOptions{}
	cmd := &cobra.Command{
		Use:   "run [CONFIG]",
		Short: "Run PyServe on this machine",
		Long: `Run a control node and a node in one process. They serve CONFIG, or the routes of --from and --to.
Certificates and the history are kept in --data-dir. pyservectl needs no flags in the same directory.

"pyserve reload" or SIGHUP applies CONFIG again, with the strategy safe unless the file names another.
At startup, the file is applied if it, or a file or variable that it reads, has changed since the last
attempt. If it is invalid, the stored config keeps serving; without a stored config, the exit code is 1.

SIGUSR2 upgrades the process in place, without closing a port. With --control-listen, other
machines can join.`,
		Example: `  pyserve run config.yaml
  pyserve run --from shop.example.com --to 127.0.0.1:3000   # HTTPS, with a certificate from Let's Encrypt
  pyserve run --from localhost:8443 --to 127.0.0.1:3000     # HTTPS, with a self-signed certificate
  pyserve run --from :8080 --to 127.0.0.1:3000              # plain HTTP
  pyserve run --from wiki.internal --to 127.0.0.1:3000 --local-ca
  pyserve run --from :8080 --to 127.0.0.1:3000 --print-config > config.yaml
  pyserve run --control-listen 10.0.0.1:7400 config.yaml`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 1 {
				o.config.Main = args[0]
			}
			err := o.run(cmd, *log)
			switch {
			case errors.As(err, new(*configsource.InvalidError)):
				return negativeError{err}
			case errors.Is(err, syscall.EADDRINUSE):
				return fmt.Errorf("%w; stop the process that uses the port, or choose another port", err)
			}
			return err
		},
	}
	f := cmd.Flags()
	f.StringSliceVar(&o.quick.From, "from", nil,
		"address to serve: NAME[:PORT] for HTTPS, or [IP]:PORT or http://NAME[:PORT] for HTTP; repeatable, in pairs with --to")
	f.StringSliceVar(&o.quick.To, "to", nil, "backend for the preceding --from: HOST:PORT, unix:PATH or a URL")
	f.StringVar(&o.quick.Email, "email", "", "contact address of the ACME account; used with --from")
	f.BoolVar(&o.quick.LocalCA, "local-ca", false,
		"certify the private names of --from with the local CA, instead of self-signed certificates")
	f.BoolVar(&o.printConfig, "print-config", false, "print the config file that is equivalent to --from and --to, and exit")
	f.StringVar(&o.config.Main, "config", "", "config file or directory, if CONFIG is not given")
	f.StringArrayVarP(&o.config.Paths, "filename", "f", nil,
		"like --config, but can be repeated to merge files")
	o.config.RegisterVariables(f)
	f.StringVar(&o.dataDir, "data-dir", "./data", "directory for certificates, keys and the history")
	f.StringVar(&o.node.name, "name", "", "name of this machine in the cluster (default: the host name at the first start)")
	o.node.addServingFlags(f)
	f.StringVar(&o.control.listen, "control-listen", "127.0.0.1:7400", "gRPC address for pyservectl and for other machines")
	f.StringVar(&o.control.admin, "control-admin", "127.0.0.1:7401",
		"HTTP address for the dashboard and the control node's metrics")
	f.StringVar(&o.control.gossip, "control-gossip", "127.0.0.1:7402",
		"gossip address of the control node; if unset, gossip also listens on the host of --control-listen")
	f.StringVar(&o.control.raft, "raft", "",
		"replication address; used only with more than one control node (default: port 7403 on the host of --control-listen)")
	f.StringVar(&o.control.advertise, "advertise", "",
		"HOST or HOST:PORT to advertise to other machines (default: the --control-listen address)")
	f.StringVar(&o.control.dashboard, "dashboard", dashboardOpen,
		"dashboard access: open (on --control-admin, without authentication) or login (through pyservectl dashboard)")
	o.control.addServiceFlags(f)
	return cmd
}

func (o runOptions) run(cmd *cobra.Command, log logging.Options) error {
	logger, err := loggerFor(cmd, &log)
	if err != nil {
		return err
	}
	if err := o.validate(logger); err != nil {
		return err
	}
	o.quick.Dir, o.quick.Editable = o.dataDir, o.printConfig
	if !o.config.IsSet() {
		c, err := quickconfig.New(o.quick, time.Now()) // unlike an invalid file, an invalid flag is always fatal
		if err != nil {
			return err
		}
		if o.quick.LocalCA && !c.LocalCA {
			logger.Warn("--local-ca has no effect: no --from is HTTPS for a name such as localhost or wiki.internal")
		}
		if o.printConfig {
			run.PrintSelfSigned(cmd.ErrOrStderr(), c)
			if len(c.SelfSigned) > 0 {
				fmt.Fprintf(cmd.ErrOrStderr(),
					"warning: the config names a key in --data-dir %s, which other users, "+
						"such as the systemd service, cannot read; --local-ca avoids this for names such as wiki.internal\n",
					o.dataDir)
			}
			_, err = cmd.OutOrStdout().Write(c.Data)
			return err
		}
	}
	if err := o.node.readEnvironment(cmd, logger); err != nil {
		return err
	}
	o.control.deriveGossip, o.control.pprof = !cmd.Flags().Changed("control-gossip"), o.node.pprof
	admin, _, _ := net.SplitHostPort(o.control.admin)
	o.control.checkHost = !cmd.Flags().Changed("dashboard") &&
		(admin == "localhost" || net.ParseIP(admin).IsLoopback())
	host, _, _ := net.SplitHostPort(o.control.listen) // listening reports an error
	o.control.raft = cmp.Or(o.control.raft, net.JoinHostPort(host, "7403"))
	if !cmd.Flags().Changed("log-level") {
		log.Level = "warn" // the components' progress would bury the few lines that matter
	}
	components, err := log.Logger(cmd.ErrOrStderr())
	if err != nil {
		return err
	}
	out := logging.NewQueue(cmd.OutOrStdout()) // may be the same pipe as the log
	defer out.Flush("")
	return o.serve(cmd.Context(), out, logger, components)
}

// serve runs the node and the control node until ctx is done. They log to components.
func (o runOptions) serve(ctx context.Context, out io.Writer, logger, components *slog.Logger) error {
	signals := newSignalHandler(logger)
	options := run.Options{
		DataDir: o.dataDir, Name: o.node.name, DefaultName: defaultName(), Config: o.config, Quick: o.quick,
		ControlListen: o.control.listen, ControlAdmin: o.control.admin, ControlGossip: o.control.gossip,
		OpenDashboard: o.control.dashboard == dashboardOpen, Pyservectl: pyservectl(),
		Predecessor: o.node.predecessor, Out: out, Logger: logger, CheckListeners: o.node.checkListeners,
	}
	o.node.dataDir, o.control.dataDir = options.NodeDir(), options.ControlDir()
	options.StartControl = func(
		ctx context.Context, name string, l run.ControlListeners,
	) (*run.Control, error) {
		return o.startControl(ctx, name, l, components)
	}
	var node *nodeProcess
	options.StartNode = func(ctx context.Context, settings run.NodeOptions) (_ *run.Node, err error) {
		if node, err = o.startNode(ctx, settings, components); err != nil {
			return nil, err
		}
		return &run.Node{Node: node.node, Agent: node.handover.Agent, AccessLog: node.accessLog}, nil
	}

	p, err := run.Start(ctx, options)
	if stoppedDuringStart(ctx, err) {
		return nil
	}
	if err != nil {
		return err
	}

	node.handover.Listeners = p.Listeners
	node.onRelease.Add(p.Stop) // the new process opens the store next
	upgrader := node.newUpgrader(ctx, o.node, logger)
	signals.accessLog, signals.upgrade, signals.reload = node.accessLog, upgrader.Start,
		upgrader.WrapReload(p.Reload)
	defer daemon.RunInBackground(signals.run)(ctx)

	err = p.AwaitServing(ctx)
	if err == nil {
		systemd.NotifyReady(logger)
		upgrader.Wait()
	} else if stoppedDuringStart(ctx, err) {
		err = nil
	}
	return errors.Join(err, node.stop(logger), p.Stop(ctx))
}

func (o runOptions) startNode(
	ctx context.Context, settings run.NodeOptions, logger *slog.Logger,
) (*nodeProcess, error) {
	host, port, err := net.SplitHostPort(settings.Control)
	if ip := net.ParseIP(cmp.Or(host, "::")); err == nil && ip != nil {
		host, err = reachableAddress(ip)
	}
	if err != nil {
		return nil, err
	}

	o.node.controls = []string{net.JoinHostPort(host, port)}
	o.node.ownToken, o.node.deferGossip = settings.OwnToken, settings.DeferGossip
	o.node.name, o.node.token, o.node.configFile = settings.Name, settings.Token, settings.ConfigFile
	return startNode(ctx, o.node, logger)
}

func (o runOptions) startControl(
	ctx context.Context, name string, l run.ControlListeners, logger *slog.Logger,
) (*run.Control, error) {
	o.control.name, o.control.withNode = name, true
	o.control.listeners = controlListeners{grpc: l.GRPC, admin: l.Admin}
	c, err := startControl(ctx, o.control, logger)
	if err != nil {
		return nil, err
	}
	return &run.Control{Control: c.control, Listeners: l, Failed: c.failed, Go: c.runUntilStop,
		Shutdown: c.stop}, nil
}

func (o runOptions) validate(logger *slog.Logger) error {
	switch quick := len(o.quick.From)+len(o.quick.To) > 0; {
	case quick && o.config.IsSet():
		return errors.New("--from and --to cannot be combined with a config file; --print-config converts them to one")
	case !quick && o.printConfig:
		return errors.New("--print-config requires --from and --to")
	case !quick && !o.config.IsSet():
		return errors.New("nothing to serve: pass a config file, or flags such as --from :8080 --to 127.0.0.1:3000")
	}
	if o.config.IsSet() && o.quick.Email != "" {
		logger.Warn("--email has no effect with a config file: set ssl.acme.email")
	}
	if o.config.IsSet() && o.quick.LocalCA {
		logger.Warn("--local-ca has no effect with a config file: set ssl.local_ca")
	}
	if o.dataDir == "" {
		return errors.New("--data-dir must not be empty")
	}
	if _, err := os.Stat(filepath.Join(o.dataDir, dataDirMarker)); err == nil {
		return fmt.Errorf("--data-dir %s was created by pyserve up, which may delete it; "+
			"stop pyserve up and remove the directory, or use another --data-dir", o.dataDir)
	}
	if _, err := o.control.services(); err != nil {
		return err
	}
	return o.control.validate()
}
