package main

import (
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

	"github.com/pyserve/pyserve/cluster/dialer"
)

// nodeOptions are the flags of pyserve node.
type nodeOptions struct {
	controls                                                []string
	tokenFile, name, dataDir, listen, admin, gossip, config string
	join                                                    []string
	accessLog, accessLogFormat, advertiseGossip             string
	accessLogFields                                         []string
	accessLogMaxSize, accessLogKeep                         uint
	maxMemory                                               string
	publicAddresses                                         []string
	ephemeral, pprof                                        bool
	handoverTimeout                                         time.Duration
	// ownPort returns the addresses of further listeners that --listen does not have. Only pyserve up sets it.
	ownPort func(listener string) string
	// token is the join token itself, which only the environment and pyserve up can give.
	token string
	// predecessor is the process that this one replaces; nil: none.
	predecessor *predecessor
	// activated are the sockets of a systemd socket unit.
	activated []*net.TCPListener
}

func newNodeCommand(log *logOptions) *cobra.Command {
	o := nodeOptions{}
	cmd := &cobra.Command{
		Use:   "node",
		Short: "Run a node",
		Long: `Run a node. It forwards HTTP and WebSocket according to the cluster's configuration.

The first start needs control's join token: pass the file with --token-file, or the token itself in the environment
variable PYSERVE_JOIN_TOKEN. Later starts need neither the token nor a running control: the node serves its last
configuration while it connects.

SIGUSR2 starts the program that is now at the same path. It takes over the port and the WebSockets without TLS. This
process finishes its open requests, and keeps the other WebSockets until they end or --handover-timeout passes.`,
		Example: `  pyserve node --token-file ./data/control/join-token
  pyserve node --control 10.0.0.1:7400 --token-file join-token --name edge-1 --gossip 10.0.0.11:7946
  pyserve node --control 10.0.0.1:7400 --token-file join-token --gossip 0.0.0.0:7946 \
    --advertise-gossip 203.0.113.7:17946        # behind NAT, or in Docker with -p 17946:7946 -p 17946:7946/udp
  pyserve node --token-file join-token --listen 127.0.0.1:8443,http=127.0.0.1:8080    # http is the listener of server.http_port
  pyserve node --config config.yaml             # without a control; SIGHUP reloads the file`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			logger, err := log.loggerFor(cmd)
			if err != nil {
				return err
			}
			if o.handoverTimeout < 0 {
				return fmt.Errorf("--handover-timeout must be 0 or longer, not %s", o.handoverTimeout)
			}
			if o.predecessor, err = newPredecessor(logger); err != nil {
				return err
			}
			if o.activated, err = o.predecessor.listenActivated(); err != nil {
				return err
			}
			o.token = os.Getenv("PYSERVE_JOIN_TOKEN")
			if o.config != "" {
				return runStandalone(cmd.Context(), o, logger)
			}
			return runNode(cmd.Context(), o, logger)
		},
	}
	f := cmd.Flags()
	f.StringSliceVar(&o.controls, "control", []string{"127.0.0.1:7400"}, "control addresses, comma separated")
	f.StringVar(&o.tokenFile, "token-file", "", "file with the join token, for the first start")
	f.StringVar(&o.name, "name", defaultName(), "name of this node, unique in the cluster")
	f.StringVar(&o.dataDir, "data-dir", "", "directory for the node's identity and last configuration (default ./data/NAME)")
	f.StringVar(&o.listen, "listen", "", "address for clients, over server.host and server.port of the configuration; NAME=HOST:PORT, comma separated, for further listeners")
	f.StringVar(&o.admin, "admin", "127.0.0.1:7410", "HTTP address for metrics and health")
	f.BoolVar(&o.pprof, "pprof", false, pprofUsage)
	f.StringVar(&o.gossip, "gossip", "127.0.0.1:7946", "gossip address, UDP and TCP")
	f.StringVar(&o.advertiseGossip, "advertise-gossip", "", "HOST or HOST:PORT that others connect to for gossip, behind NAT or a mapped port (default: the address of --gossip)")
	f.StringSliceVar(&o.publicAddresses, "public-address", nil, "IP addresses for clients that server.dns publishes, comma separated (default: the address that the node listens on, or connects to control from)")
	f.StringSliceVar(&o.join, "join", nil, "gossip addresses to join, comma separated (default: from control)")
	f.BoolVar(&o.ephemeral, "ephemeral", false, "end this node's registration as soon as it disconnects, for short-lived nodes; it needs the join token at each start")
	f.StringVar(&o.accessLog, "access-log", "", "file for the access log, - for standard output (default: no access log)")
	f.StringVar(&o.accessLogFormat, "access-log-format", "text", "format of the access log: text or json")
	f.StringSliceVar(&o.accessLogFields, "access-log-fields", nil, "fields of a line in the access log, comma separated, such as time,client,status,trace_id (default: all)")
	f.UintVar(&o.accessLogMaxSize, "access-log-max-size", 0, "size of the access log in MiB at which it is renamed to FILE.full.1 (default: never)")
	f.UintVar(&o.accessLogKeep, "access-log-keep", 5, "how many files of that size stay, with --access-log-max-size")
	f.DurationVar(&o.handoverTimeout, "handover-timeout", time.Hour,
		"after SIGUSR2, how long the old process keeps tunnels that cannot move, such as WebSockets over TLS; 0: it closes them")
	f.StringVar(&o.maxMemory, "max-memory", "",
		"memory budget for traffic, such as 1GiB (default: 5/8 of the container's limit or of the machine's memory)")
	f.StringVar(&o.config, "config", "", "run with this configuration file, without control and gossip")
	return cmd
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
		return errors.New("--control must name at least one address")
	}
	for _, address := range o.controls {
		if err := dialer.CheckAddress(address); err != nil {
			return fmt.Errorf("--control: %w", err)
		}
	}
	if o.predecessor != nil {
		return nil // the old process listens on them
	}
	return o.checkPorts()
}

// checkPorts reports ports that are in use already. The node binds them later: the listener with the first
// configuration, and gossip once it has keys.
func (o *nodeOptions) checkPorts() error {
	main, further, err := parseListen(o.listen)
	if err != nil {
		return err
	}
	for _, address := range append(slices.Collect(maps.Values(further)), main) {
		if isActivated(o.activated, address) {
			continue
		}
		if err := checkPort("listen", address); err != nil {
			return err
		}
	}
	return checkPort("gossip", o.gossip)
}

func checkPort(flag, address string) error {
	if address == "" {
		return nil
	}
	l, err := listen(flag, address)
	if err != nil {
		return err
	}
	return l.Close()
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
	notifyReady(logger)
	upgrade := newUpgrader(ctx, p, logger)
	signals.accessLog, signals.upgrade = p.accessLog, upgrade.start
	defer runInBackground(signals.run)(ctx) // handles signals until the drain has ended
	upgrade.wait()
	return p.stop(logger)
}
