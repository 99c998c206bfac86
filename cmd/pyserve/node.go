package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/pyserve/pyserve/cluster/dialer"
	"github.com/pyserve/pyserve/cmd/internal/configsource"
	"github.com/pyserve/pyserve/cmd/internal/daemon"
	"github.com/pyserve/pyserve/cmd/internal/daemon/logging"
	"github.com/pyserve/pyserve/cmd/internal/daemon/systemd"
	"github.com/pyserve/pyserve/cmd/internal/daemon/upgrade"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/wire/batch"
)

type nodeOptions struct {
	controls                                        []string
	tokenFile, name, dataDir, listen, admin, gossip string
	config                                          configsource.Source
	join                                            []string
	accessLog, accessLogFormat, advertiseGossip     string
	accessLogFields                                 []string
	accessLogMaxSize, accessLogKeep                 uint
	maxMemory, writeBatching, eventLoops            string
	allowFiles                                      []string
	publicAddresses                                 []string
	ephemeral, pprof                                bool
	handoverTimeout                                 time.Duration
	docker                                          string
	sources                                         sourceOptions // used only with --config
	deriveGossip                                    bool          // whether --gossip is unset
	// ownPort returns the address for an additional listener that --listen does not specify. Only pyserve up
	// sets it.
	ownPort func(listener string) string
	// token is the join token from the environment or from pyserve up or run.
	token string
	// configFile is [agent.Options.ConfigFile]. Only pyserve run sets it.
	configFile func() (problem, notice string)
	// ownToken is [agent.Options.OwnToken]. Only pyserve run sets it.
	ownToken func(ctx context.Context, keyHash []byte) (string, error)
	// deferGossip delays gossip until the node connects to a control node.
	deferGossip bool
	// predecessor is the process that this one replaces, or nil.
	predecessor *upgrade.Predecessor
	// activated holds the listeners passed in by systemd socket activation.
	activated []*net.TCPListener
}

func newNodeCommand(log *logging.Options) *cobra.Command {
	o := nodeOptions{}
	cmd := &cobra.Command{
		Use:   "node",
		Short: "Run a node",
		Long: `Run a node, which proxies HTTP and WebSocket traffic according to the cluster's config.

The first start requires a join token: pass its file with --token-file, or set PYSERVE_JOIN_TOKEN.
Restarts require neither the token nor a running control node: the node serves its last config
while it reconnects.

SIGUSR2 upgrades the node in place. It starts the executable now installed at the same path, which
takes over the listeners and all non-TLS WebSockets. The old process finishes its in-flight requests
and keeps the remaining WebSockets until they close or --handover-timeout expires.`,
		Example: `  pyserve node --token-file ./data/control/join-token
  pyserve node --control 10.0.0.1:7400 --token-file join-token --name edge-1

  # Behind NAT, or in Docker with -p 17946:7946 -p 17946:7946/udp
  pyserve node --control 10.0.0.1:7400 --token-file join-token \
    --gossip 0.0.0.0:7946 --advertise-gossip 203.0.113.7:17946

  # "http" is the listener for server.http_port
  pyserve node --token-file join-token \
    --listen 127.0.0.1:8443,http=127.0.0.1:8080

  # Standalone, without a control node; SIGHUP reloads the file
  pyserve node --config config.yaml`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			logger, err := loggerFor(cmd, log)
			if err != nil {
				return err
			}
			if err := o.readEnvironment(cmd, logger); err != nil {
				return err
			}
			o.token = os.Getenv("PYSERVE_JOIN_TOKEN")
			if o.config.IsSet() {
				return runStandalone(cmd.Context(), o, logger)
			}
			if o.sources != (sourceOptions{}) {
				return errors.New("--consul and --kubernetes require --config; in a cluster, pass them to pyserve control")
			}
			o.warnJoinAddresses(logger)
			return runNode(cmd.Context(), o, logger)
		},
	}
	f := cmd.Flags()
	f.StringSliceVar(&o.controls, "control", []string{"127.0.0.1:7400"}, "comma-separated control node addresses")
	f.StringVar(&o.tokenFile, "token-file", "", "file containing the join token, read on first start")
	f.StringVar(&o.name, "name", defaultName(), "name of this node, unique in the cluster")
	f.StringVar(&o.dataDir, "data-dir", "", "directory for the node's identity and last config (default ./data/NAME)")
	f.StringSliceVar(&o.join, "join", nil, "comma-separated gossip addresses to join (default: provided by the control node)")
	f.BoolVar(&o.ephemeral, "ephemeral", false,
		"deregister the node as soon as it disconnects; requires the join token on every start")
	o.addServingFlags(f)
	o.sources.addFlags(f)
	f.StringVar(&o.config.Main, "config", "",
		"run standalone from this config file or directory, without a control node or gossip")
	f.StringArrayVarP(&o.config.Paths, "filename", "f", nil,
		"like --config, but can be repeated to merge files")
	o.config.RegisterVariables(f)
	return cmd
}

// addServingFlags adds the flags that pyserve node and pyserve run share.
func (o *nodeOptions) addServingFlags(f *pflag.FlagSet) {
	f.Var(&listenFlag{list: &o.listen}, "listen", "listen address, overriding server.host and server.port; "+
		"NAME=HOST:PORT for another listener or a TCP route; repeatable or comma-separated")
	f.StringVar(&o.admin, "admin", "127.0.0.1:7410", "HTTP address for metrics and health")
	f.BoolVar(&o.pprof, "pprof", false, pprofUsage)
	f.StringVar(&o.gossip, "gossip", "127.0.0.1:7946",
		"gossip address, UDP and TCP; if unset, gossip also listens on the local address that reaches the control node")
	f.StringVar(&o.advertiseGossip, "advertise-gossip", "",
		"HOST or HOST:PORT to advertise for gossip, behind NAT or a port mapping (default: the --gossip address)")
	f.StringSliceVar(&o.publicAddresses, "public-address", nil, "comma-separated IP addresses for server.dns to "+
		"publish (default: the listen address, or the source address of the control connection)")
	f.StringVar(&o.accessLog, "access-log", "", "access log file, or - for standard output (default: no access log)")
	f.StringVar(&o.accessLogFormat, "access-log-format", "text", "access log format: text or json")
	f.StringSliceVar(&o.accessLogFields, "access-log-fields", nil,
		"comma-separated access log fields, such as time,client,status,trace_id (default: all)")
	f.UintVar(&o.accessLogMaxSize, "access-log-max-size", 0,
		"size in MiB at which the access log is rotated to FILE.full.1 (default: no rotation)")
	f.UintVar(&o.accessLogKeep, "access-log-keep", 5,
		"number of rotated access logs to keep; used with --access-log-max-size")
	f.DurationVar(&o.handoverTimeout, "handover-timeout", time.Hour,
		"grace period after SIGUSR2 for tunnels that stay in the old process, such as WebSockets over TLS; 0 "+
			"closes them immediately")
	f.StringVar(&o.maxMemory, "max-memory", "",
		"memory budget for traffic, such as 1GiB (default: 5/8 of the container's limit or of the machine's memory)")
	f.StringVar(&o.eventLoops, "event-loops", string(batch.Auto),
		"serve HTTP/1.1 and HTTP/2 on one event loop per core on Linux: auto (under load), always or off")
	f.StringVar(&o.writeBatching, "write-batching", string(batch.Auto),
		"batch socket writes into fewer system calls on Linux: auto (under load), always or off")
	f.StringVar(&o.docker, "docker", "", "Docker socket, such as unix:///var/run/docker.sock; "+
		"containers labeled pyserve.service=NAME become members of that service")
	f.StringSliceVar(&o.allowFiles, "allow-files", nil, allowFilesUsage)
}

// readEnvironment completes o after the flags are parsed, and receives the sockets from systemd or the old process.
func (o *nodeOptions) readEnvironment(cmd *cobra.Command, logger *slog.Logger) (err error) {
	if o.handoverTimeout < 0 {
		return fmt.Errorf("--handover-timeout must not be negative: %s", o.handoverTimeout)
	}
	o.deriveGossip = !cmd.Flags().Changed("gossip")
	if o.predecessor, err = upgrade.NewPredecessor(version, logger); err != nil {
		return err
	}
	o.activated, err = o.predecessor.ActivatedSockets()
	return err
}

func (o *nodeOptions) validate() error {
	if o.name == "" {
		return errors.New("--name must not be empty")
	}
	if strings.ContainsAny(o.name, "/\\") || strings.HasPrefix(o.name, ".") {
		return fmt.Errorf("--name %q is invalid: use a-z A-Z 0-9 . _ - and start with a letter or digit", o.name)
	}
	if o.dataDir == "" {
		o.dataDir = filepath.Join("data", o.name)
	}
	if _, err := parseAdvertised("advertise-gossip", o.advertiseGossip); err != nil {
		return err
	}
	if err := checkPublicAddresses(o.publicAddresses); err != nil {
		return err
	}
	if len(o.controls) == 0 {
		return errors.New("--control requires at least one address")
	}
	for _, address := range o.controls {
		if err := dialer.CheckAddress(address); err != nil {
			return fmt.Errorf("--control: %w", err)
		}
	}
	if o.predecessor != nil {
		return nil // the old process holds the ports
	}
	return o.checkPorts()
}

// checkPorts fails early if a port is in use. The node binds the listener ports later, when it applies its first
// config, and the gossip port once it has gossip keys.
func (o *nodeOptions) checkPorts() error {
	main, further, err := parseListen(o.listen)
	if err != nil {
		return err
	}
	for _, address := range append(slices.Collect(maps.Values(further)), main) {
		if systemd.IsActivated(o.activated, address) {
			continue
		}
		if err := daemon.CheckPort("listen", address); err != nil {
			return err
		}
	}
	return daemon.CheckPort("gossip", o.gossip)
}

// checkListeners returns an error if the node cannot open a port of r, which may be nil.
func (o nodeOptions) checkListeners(r *model.Resources) error {
	if r == nil {
		return nil
	}
	main, overrides, err := parseListen(o.listen)
	if err != nil {
		return err
	}
	listeners := r.Listeners()
	for _, name := range slices.Sorted(maps.Keys(listeners)) {
		address := net.JoinHostPort(listeners[name].GetHost(), fmt.Sprint(listeners[name].GetPort()))
		if address = cmp.Or(overrides[name], address); name == model.ListenerName {
			address = cmp.Or(main, address)
		}
		if !systemd.IsActivated(o.activated, address) {
			err = errors.Join(err, daemon.CheckPort("", address))
		}
	}
	return err
}

func runNode(ctx context.Context, o nodeOptions, logger *slog.Logger) error {
	signals := newSignalHandler(logger)
	p, err := startNode(ctx, o, logger)
	if stoppedDuringStart(ctx, err) {
		return nil
	}
	if err != nil {
		return err
	}
	systemd.NotifyReady(logger)
	upgrader := p.newUpgrader(ctx, o, logger)
	signals.accessLog, signals.upgrade = p.accessLog, upgrader.Start
	defer daemon.RunInBackground(signals.run)(ctx) // handles signals until the drain has ended
	upgrader.Wait()
	return p.stop(logger)
}
