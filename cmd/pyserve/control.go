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

	"github.com/pyserve/pyserve/cluster/dialer"
	"github.com/pyserve/pyserve/cluster/trust/preshared"
	"github.com/pyserve/pyserve/control"
)

// controlOptions are the flags of pyserve control.
type controlOptions struct {
	dataDir, name, listen, admin, gossip, raft, advertise, join, tokenFile string
	joinTokenFile, controlTokenFile                                        string
	advertiseGossip, advertiseRaft                                         string
	bootstrapExpect                                                        int
	forceSingle, pprof                                                     bool
	dnsHook, dashboard                                                     string
	forgetAfter                                                            time.Duration
}

func newControlCommand(log *logOptions) *cobra.Command {
	o := controlOptions{}
	cmd := &cobra.Command{
		Use:   "control",
		Short: "Run a control",
		Long: `Run a control. It stores the configuration, registers nodes and distributes each new configuration to them.

The first start creates three files in --data-dir that only you can read:
  join-token     lets nodes join
  control-token  lets further controls join
  admin.yaml     the context for pyservectl

With --join, the control becomes a replica of a running one. Three controls tolerate the loss of one, five the loss of
two. After a replica has joined, it needs neither --join nor the token to start again.

With --bootstrap-expect N, the same command starts every control: --join lists them all, and --control-token-file has a
token that you choose (openssl rand -hex 32). When N controls are there and none has a cluster, one of them creates it, and
the others join. A control that finds a cluster always joins it.

--force-single is for emergencies: if most controls are lost for good, the remaining ones refuse changes. This flag
makes the started control the only one. Data that only the lost controls had is lost. Never start them again with
their old data.`,
		Example: `  pyserve control
  pyserve control --listen 10.0.0.1:7400 --gossip 10.0.0.1:7402 --raft 10.0.0.1:7403 --data-dir /var/lib/pyserve
  pyserve control --listen 10.0.0.2:7400 --gossip 10.0.0.2:7402 --raft 10.0.0.2:7403 --data-dir /var/lib/pyserve \
    --join 10.0.0.1:7400 --token-file control-token
  pyserve control --listen 0.0.0.0:7400 --gossip 0.0.0.0:7402 --raft 0.0.0.0:7403 \
    --advertise host1.example:17400 --advertise-gossip host1.example:17402 --advertise-raft host1.example:17403  # mapped ports
  pyserve control --listen 0.0.0.0:7400 --gossip 0.0.0.0:7402 --raft 0.0.0.0:7403 --advertise "$(hostname -f)" \
    --join c0.example:7400,c1.example:7400,c2.example:7400 --bootstrap-expect 3 \
    --control-token-file control-secret --join-token-file join-secret`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			logger, err := log.loggerFor(cmd)
			if err != nil {
				return err
			}
			if o.forgetAfter <= 0 {
				return fmt.Errorf("--forget-after must be longer than 0, not %s; to keep absent nodes listed, use a long time such as 8760h", o.forgetAfter)
			}
			return runControl(cmd.Context(), o, logger)
		},
	}
	f := cmd.Flags()
	f.StringVar(&o.dataDir, "data-dir", "./data/control", "directory for all durable state")
	f.StringVar(&o.name, "name", defaultName(), "name of this control, unique in the cluster")
	f.StringVar(&o.listen, "listen", "127.0.0.1:7400", "gRPC address for nodes and pyservectl")
	f.StringVar(&o.admin, "admin", "127.0.0.1:7401", "HTTP address for metrics, health and the dashboard")
	f.StringVar(&o.dashboard, "dashboard", dashboardLogin, "login: pyservectl dashboard shows it; open: also at --admin, to everyone who reaches that")
	f.BoolVar(&o.pprof, "pprof", false, pprofUsage)
	f.StringVar(&o.gossip, "gossip", "127.0.0.1:7402", "gossip address, UDP and TCP")
	f.StringVar(&o.raft, "raft", "127.0.0.1:7403", "address for replication between controls; used only if there is more than one")
	f.StringVar(&o.advertise, "advertise", "", "HOST or HOST:PORT that nodes and other controls connect to (default: the address of --listen)")
	f.StringVar(&o.advertiseGossip, "advertise-gossip", "", "the same for gossip, if its port is mapped to another one (default: the host of --advertise, the port of --gossip)")
	f.StringVar(&o.advertiseRaft, "advertise-raft", "", "the same for replication (default: the host of --advertise, the port of --raft)")
	f.StringVar(&o.join, "join", "", "addresses of other controls, comma separated; join one of them as a replica")
	f.StringVar(&o.tokenFile, "token-file", "", "file with the control token, for --join")
	f.IntVar(&o.bootstrapExpect, "bootstrap-expect", 0, "number of controls that are started with this command; one of them creates the cluster (--join may include this control)")
	f.StringVar(&o.joinTokenFile, "join-token-file", "", "file with a join token for nodes that you choose, for the first start; create one with: openssl rand -hex 32")
	f.StringVar(&o.controlTokenFile, "control-token-file", "", "file with a control token that you choose, for the first start")
	f.DurationVar(&o.forgetAfter, "forget-after", time.Hour, "time after which a disconnected node is no longer listed in status and no longer counts; it can return at any time")
	f.StringVar(&o.dnsHook, "dns-hook", "", "program that changes DNS records, for hook: true in the configuration: PROGRAM present|cleanup NAME VALUE, PROGRAM set NAME TYPE TTL VALUE...")
	f.BoolVar(&o.forceSingle, "force-single", false, "make this control the only one, after most controls are lost for good")
	return cmd
}

// The values of --dashboard.
const (
	dashboardLogin = "login"
	dashboardOpen  = "open"
)

func runControl(ctx context.Context, o controlOptions, logger *slog.Logger) error {
	defer runInBackground(newSignalHandler(logger).run)(ctx)
	for {
		err := runControlOnce(ctx, o, logger)
		if !errors.Is(err, control.ErrAbandoned) {
			return err
		}
		logger.Warn("starting again", "reason", err)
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
	notifyReady(logger)
	select {
	case <-ctx.Done():
		logger.Info("stopping")
		notifyStopping(logger)
	case err = <-p.failed:
	}
	stopping, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	return errors.Join(err, p.undo.run(stopping))
}

func (o controlOptions) validate() error {
	switch {
	case o.join == "" && o.tokenFile != "":
		return errors.New("--token-file needs --join")
	case o.dashboard != dashboardLogin && o.dashboard != dashboardOpen:
		return fmt.Errorf("--dashboard must be login or open, not %q", o.dashboard)
	case o.bootstrapExpect < 0:
		return errors.New("--bootstrap-expect is the number of controls, and cannot be negative")
	case o.bootstrapExpect > 1 && o.join == "":
		return errors.New("--bootstrap-expect needs --join with the addresses of all controls; this one may be included")
	case o.join != "" && o.forceSingle:
		return errors.New("--force-single and --join exclude each other")
	}
	for _, address := range o.joinAddresses() {
		if err := dialer.CheckAddress(address); err != nil {
			return fmt.Errorf("--join: %w", err)
		}
	}
	return nil
}

// leaveTimeout bounds the notification of the other members.
const leaveTimeout = 5 * time.Second

// missingError is [fs.ErrNotExist] in words that fit into a sentence.
type missingError struct{}

func (missingError) Error() string        { return "does not exist" }
func (missingError) Is(target error) bool { return target == fs.ErrNotExist }

// readSecret reads a token file.
func readSecret(flag, path string) (string, error) {
	data, err := os.ReadFile(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return "", fmt.Errorf("--%s: %s %w; control creates it in its --data-dir at the first start", flag, path, missingError{})
	case err != nil:
		return "", fmt.Errorf("--%s: %w", flag, err)
	case len(data) == 0 || len(data) > 4096:
		return "", fmt.Errorf("--%s: %s contains no token", flag, path)
	}
	return preshared.Clean(data), nil
}
