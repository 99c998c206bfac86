package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/pyserve/pyserve/cluster/dialer"
	"github.com/pyserve/pyserve/cluster/trust/preshared"
	"github.com/pyserve/pyserve/cmd/internal/daemon"
	"github.com/pyserve/pyserve/cmd/internal/daemon/logging"
	"github.com/pyserve/pyserve/cmd/internal/daemon/memory"
	"github.com/pyserve/pyserve/cmd/internal/daemon/systemd"
	"github.com/pyserve/pyserve/control"
	"github.com/pyserve/pyserve/control/certs/dnsrecords"
	endpoints "github.com/pyserve/pyserve/control/discovery"
	"github.com/pyserve/pyserve/control/store"
)

type controlOptions struct {
	clusterName                                                            string
	dataDir, name, listen, admin, gossip, raft, advertise, join, tokenFile string
	joinTokenFile, controlTokenFile                                        string
	advertiseGossip, advertiseRaft                                         string
	bootstrapExpect                                                        int
	forceSingle, pprof                                                     bool
	dnsHook, dashboard                                                     string
	maxSiteStorage                                                         string
	forgetAfter, raftTimeout                                               time.Duration
	sources                                                                sourceOptions

	deriveGossip bool // whether --gossip is unset

	// localDashboard lifts the restrictions on the unauthenticated dashboard, but accepts only requests with a
	// loopback Host header.
	localDashboard bool
	// checkHost makes the restricted dashboard also require a loopback Host header, against DNS rebinding.
	checkHost bool
	// withNode is set if a node in the same process serves traffic and runs the watchdog.
	withNode bool
	// listeners, if set, holds the open sockets of listen and admin. startControl takes ownership.
	listeners controlListeners
}

func newControlCommand(log *logging.Options) *cobra.Command {
	o := controlOptions{}
	cmd := &cobra.Command{
		Use:   "control",
		Short: "Run a control node",
		Long: `Run a control node. It stores the config, registers nodes and distributes each new revision to them.

The first start creates three files in --data-dir, readable only by their owner:
  join-token     lets nodes join
  control-token  lets additional control nodes join
  admin.yaml     the context file for pyservectl

With --join, the control node joins an existing cluster as a replica. Three control nodes tolerate
one failure, five tolerate two. Restarts require neither --join nor the token.

With --bootstrap-expect N, all control nodes start with the same command: list them in --join, and
put a pre-shared token (openssl rand -hex 32) in --control-token-file. Once N are running, one
creates the cluster and the others join. A control node that finds an existing cluster always joins
it.

--force-single is for disaster recovery. After the permanent loss of a majority of control nodes,
the survivors reject changes; this flag makes one survivor the only control node. Data that was not
replicated to it is lost. Never restart the other control nodes with their old data.`,
		Example: `  pyserve control
  pyserve control --listen 10.0.0.1:7400 --raft 10.0.0.1:7403
  pyserve control --listen 10.0.0.2:7400 --raft 10.0.0.2:7403 \
    --join 10.0.0.1:7400 --token-file control-token

  # With mapped ports
  pyserve control --listen 0.0.0.0:7400 --raft 0.0.0.0:7403 \
    --advertise host1.example:17400 --advertise-gossip host1.example:17402 \
    --advertise-raft host1.example:17403

  # The same command on every machine
  pyserve control --listen 0.0.0.0:7400 --raft 0.0.0.0:7403 \
    --advertise "$(hostname -f)" --bootstrap-expect 3 \
    --join c0.example:7400,c1.example:7400,c2.example:7400 \
    --control-token-file control-secret --join-token-file join-secret`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			logger, err := loggerFor(cmd, log)
			if err != nil {
				return err
			}
			if o.forgetAfter <= 0 {
				return fmt.Errorf("--forget-after must be positive, not %s; to keep disconnected nodes listed, use "+
					"a long duration such as 8760h", o.forgetAfter)
			}
			o.deriveGossip = !cmd.Flags().Changed("gossip")
			return runControl(cmd.Context(), o, logger)
		},
	}
	f := cmd.Flags()
	f.StringVar(&o.dataDir, "data-dir", "./data/control", "directory for persistent state")
	f.StringVar(&o.clusterName, "cluster-name", "",
		"initial cluster name, such as production; see pyservectl cluster rename")
	f.StringVar(&o.name, "name", defaultName(), "name of this control node, unique in the cluster")
	f.StringVar(&o.listen, "listen", "127.0.0.1:7400", "gRPC address for nodes and pyservectl")
	f.StringVar(&o.admin, "admin", "127.0.0.1:7401", "HTTP address for metrics, health and the dashboard")
	f.StringVar(&o.dashboard, "dashboard", dashboardLogin,
		"dashboard access: login (through pyservectl dashboard) or open (also on --admin, without authentication)")
	f.BoolVar(&o.pprof, "pprof", false, pprofUsage)
	f.StringVar(&o.gossip, "gossip", "127.0.0.1:7402",
		"gossip address, UDP and TCP; if unset, gossip also listens on the host of --listen")
	f.StringVar(&o.raft, "raft", "127.0.0.1:7403", "replication address; used only with more than one control node")
	f.StringVar(&o.advertise, "advertise", "",
		"HOST or HOST:PORT to advertise to nodes and other control nodes (default: the --listen address)")
	f.StringVar(&o.advertiseGossip, "advertise-gossip", "",
		"HOST or HOST:PORT to advertise for gossip (default: the --advertise host and the --gossip port)")
	f.StringVar(&o.advertiseRaft, "advertise-raft", "",
		"HOST or HOST:PORT to advertise for replication (default: the --advertise host and the --raft port)")
	f.StringVar(&o.join, "join", "", "comma-separated addresses of control nodes to join as a replica")
	f.StringVar(&o.tokenFile, "token-file", "", "file containing the control token, used with --join")
	f.IntVar(&o.bootstrapExpect, "bootstrap-expect", 0,
		"number of control nodes to wait for before creating the cluster (--join may include this control node)")
	f.StringVar(&o.joinTokenFile, "join-token-file", "",
		"file containing a pre-shared join token, read on first start; generate it with: openssl rand -hex 32")
	f.StringVar(&o.controlTokenFile, "control-token-file", "",
		"file containing a pre-shared control token, read on first start")
	f.DurationVar(&o.forgetAfter, "forget-after", time.Hour,
		"time until a disconnected node is omitted from status and convergence checks; it can still reconnect")
	o.addServiceFlags(f)
	f.BoolVar(&o.forceSingle, "force-single", false, "make this the only control node, after the permanent loss of a majority")
	return cmd
}

// addServiceFlags adds the flags that pyserve control and pyserve run share.
func (o *controlOptions) addServiceFlags(f *pflag.FlagSet) {
	f.StringVar(&o.maxSiteStorage, "max-site-storage", "10GiB",
		"disk quota for uploaded sites; sites from the oldest revisions are evicted first")
	f.StringVar(&o.dnsHook, "dns-hook", "", "program that updates DNS records if the config sets hook: true; "+
		"called as PROGRAM present|cleanup NAME VALUE or PROGRAM set NAME TYPE TTL VALUE...")
	f.DurationVar(&o.raftTimeout, "raft-timeout", store.DefaultRaftTimeout,
		"silence after which control nodes replace their leader; raise it for slow or distant machines")
	o.sources.addFlags(f)
}

// controlServices holds the values of the flags from addServiceFlags.
type controlServices struct {
	endpoints.Sources
	dnsHook      *dnsrecords.Hook // nil if unset
	maxSiteBytes int64
}

func (o controlOptions) services() (s controlServices, err error) {
	if o.dnsHook != "" {
		if s.dnsHook, err = dnsrecords.NewHook(o.dnsHook); err != nil {
			return s, fmt.Errorf("--dns-hook: %w", err)
		}
	}
	if s.Sources, err = o.sources.open(); err != nil {
		return s, err
	}
	size, ok := memory.ParseSize(o.maxSiteStorage)
	if s.maxSiteBytes = size; o.maxSiteStorage != "" && (!ok || size < 1<<20) {
		return s, fmt.Errorf("invalid --max-site-storage %q: must be at least 1MiB, with the unit MiB or GiB", o.maxSiteStorage)
	}
	return s, nil
}

// Values of --dashboard.
const (
	dashboardLogin = "login"
	dashboardOpen  = "open"
)

func runControl(ctx context.Context, o controlOptions, logger *slog.Logger) error {
	defer daemon.RunInBackground(newSignalHandler(logger).run)(ctx)
	for {
		err := runControlOnce(ctx, o, logger)
		if !errors.Is(err, control.ErrAbandoned) {
			return err
		}
		logger.Warn("restarting", "reason", err)
	}
}

func runControlOnce(ctx context.Context, o controlOptions, logger *slog.Logger) error {
	p, err := startControl(ctx, o, logger)
	if stoppedDuringStart(ctx, err) {
		return nil
	}
	if err != nil {
		return err
	}
	logger.Info("control is ready", "grpc", p.endpoint, "admin", p.adminAddress, "gossip", p.cluster.Address(),
		"join_token", filepath.Join(o.dataDir, control.JoinTokenFile), "context", filepath.Join(o.dataDir, control.AdminFile))
	systemd.NotifyReady(logger)
	select {
	case <-ctx.Done():
		logger.Info("stopping")
		systemd.NotifyStopping(logger)
	case err = <-p.failed:
	}
	return errors.Join(err, p.stop())
}

// The range of --raft-timeout. A shorter timeout expires during an ordinary disk write. With a longer
// one, an election can outlast the default timeout of pyservectl.
const (
	minRaftTimeout = 100 * time.Millisecond
	maxRaftTimeout = 10 * time.Second
)

func (o controlOptions) validate() error {
	switch {
	case o.join == "" && o.tokenFile != "":
		return errors.New("--token-file requires --join")
	case o.dashboard != dashboardLogin && o.dashboard != dashboardOpen:
		return fmt.Errorf("--dashboard must be login or open, not %q", o.dashboard)
	case o.raftTimeout < minRaftTimeout || o.raftTimeout > maxRaftTimeout:
		return fmt.Errorf("--raft-timeout must be between %s and %s, not %s",
			minRaftTimeout, maxRaftTimeout, o.raftTimeout)
	case o.bootstrapExpect < 0:
		return errors.New("--bootstrap-expect must not be negative")
	case o.bootstrapExpect > 1 && o.join == "":
		return errors.New("--bootstrap-expect requires --join with the addresses of all control nodes, optionally " +
			"including this one")
	case o.join != "" && o.forceSingle:
		return errors.New("--force-single and --join are mutually exclusive")
	}
	for _, address := range o.joinAddresses() {
		if err := dialer.CheckAddress(address); err != nil {
			return fmt.Errorf("--join: %w", err)
		}
	}
	return nil
}

// leaveTimeout bounds the gossip leave broadcast.
const leaveTimeout = 5 * time.Second

// missingError is [fs.ErrNotExist] with a message that can follow a file name.
type missingError struct{}

func (missingError) Error() string        { return "does not exist" }
func (missingError) Is(target error) bool { return target == fs.ErrNotExist }

func readSecret(flag, path string) (string, error) {
	data, err := os.ReadFile(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return "", fmt.Errorf("--%s: %s %w; a control node creates it in its --data-dir on first start",
			flag, path, missingError{})
	case err != nil:
		return "", fmt.Errorf("--%s: %w", flag, err)
	case len(data) == 0 || len(data) > 4096:
		return "", fmt.Errorf("--%s: %s contains no token", flag, path)
	}
	return preshared.Clean(data), nil
}
