package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pyserve/pyserve/cluster/sitestore"
	"github.com/pyserve/pyserve/cmd/internal/daemon"
	"github.com/pyserve/pyserve/cmd/internal/daemon/admin"
	"github.com/pyserve/pyserve/cmd/internal/daemon/memory"
	"github.com/pyserve/pyserve/cmd/internal/daemon/systemd"
	"github.com/pyserve/pyserve/cmd/internal/daemon/upgrade"
	"github.com/pyserve/pyserve/node"
	"github.com/pyserve/pyserve/node/agent"
	"github.com/pyserve/pyserve/node/agent/docker"
	"github.com/pyserve/pyserve/node/agent/inspect"
	"github.com/pyserve/pyserve/node/agent/peer"
	"github.com/pyserve/pyserve/node/telemetry/accesslog"
	"github.com/pyserve/pyserve/node/wire/batch"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// stopMargin is added to the drain timeout to give gossip and the access log time to shut down.
const stopMargin = 10 * time.Second

// stop drains and stops the node, within the time that server.timeouts allows.
func (p *nodeProcess) stop(logger *slog.Logger) error {
	limit := stopMargin
	if p.node != nil {
		limit += p.node.MaxStopTime()
	}
	systemd.ExtendStopTimeout(limit, logger)
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	return p.undo.Run(ctx)
}

// drain returns the cleanup that stops the node. Aborting requests at the drain timeout is not an error,
// because supervisors treat a nonzero exit code as a crash.
func (p *nodeProcess) drain(logger *slog.Logger) func(context.Context) error {
	return func(ctx context.Context) error {
		err := p.node.Stop(ctx)
		if errors.Is(err, context.DeadlineExceeded) {
			daemon.LogDrainTimeout(logger, err)
			return nil
		}
		return err
	}
}

// nodeProcess is a running node and its servers.
type nodeProcess struct {
	node         *node.Node
	accessLog    *accesslog.Log // nil if disabled
	sites        *sitestore.Store
	docker       *docker.Watcher // nil if disabled
	undo         daemon.Cleanups
	stopWatchdog func(context.Context) error
	// copied is set while another process uses the node's identity.
	copied atomic.Bool
	// offered passes the arrival of a bundle to memory.TuneGC.
	offered chan struct{}

	unlockDataDir func() error // idempotent; nil without a data directory
	admin         *admin.Server
	adminPort     uint32
	membership    *membership // nil on a standalone node
	handover      upgrade.Process
	onRelease     daemon.Cleanups // frees other resources of the process after a handover
}

// newUpgrader returns the SIGUSR2 handler.
func (p *nodeProcess) newUpgrader(ctx context.Context, o nodeOptions, logger *slog.Logger) *upgrade.Upgrader {
	p.handover.Node, p.handover.Activated, p.handover.Timeout = p.node, o.activated, o.handoverTimeout
	p.handover.Release = func() { p.release(logger) }
	return upgrade.New(ctx, p.handover, o.predecessor, logger)
}

// release frees the resources that only one process can hold. It is called after a handover.
func (p *nodeProcess) release(logger *slog.Logger) {
	if err := p.stopWatchdog(context.Background()); err != nil { // it would mask a hang in the new process
		logger.Debug("stopped the watchdog", "error", err)
	}
	if err := p.admin.Stop(context.Background()); err != nil {
		logger.Debug("closed the admin server", "error", err)
	}
	if p.handover.Agent == nil {
		return
	}
	p.handover.Agent.Replace()
	// The new process shares the data directory lock. Holding it here too would block a node restart while this
	// process still has open tunnels.
	if err := p.unlockDataDir(); err != nil {
		logger.Warn("cannot release the data directory", "error", err)
	}
	if err := p.onRelease.Run(context.Background()); err != nil { // first, since a control node leaves through gossip
		logger.Warn("cannot release a resource", "error", err)
	}
	if err := p.membership.abandon(); err != nil {
		logger.Warn("cannot close gossip", "error", err)
	}
}

// startNode starts a node, undoing earlier steps if one fails. For a new node it blocks until the node is
// enrolled or ctx is done, with the admin server already running.
func startNode(ctx context.Context, o nodeOptions, logger *slog.Logger) (_ *nodeProcess, err error) {
	if err := o.validate(); err != nil {
		return nil, err
	}
	p := &nodeProcess{}
	defer func() {
		if err != nil {
			undoing, cancel := context.WithTimeout(context.Background(), 5*time.Second)
			defer cancel()
			err = errors.Join(err, p.undo.Run(undoing))
		}
	}()
	dataDir, err := o.predecessor.OpenDataDir(o.dataDir)
	if err != nil {
		return nil, err
	}
	p.unlockDataDir = sync.OnceValue(dataDir.Close)
	p.undo.Add(func(context.Context) error { return p.unlockDataDir() })
	agent.RestrictSecrets(logger, o.dataDir)
	if err := checkWritable(dataDir, o.dataDir, logger); err != nil {
		return nil, err
	}
	registry := admin.NewRegistry()
	m := &membership{options: o, logger: logger}
	if inherited := o.predecessor.GossipAddress(); o.deriveGossip {
		m.onLoopback = inherited == o.gossip
	} else {
		m.options.gossip = cmp.Or(inherited, o.gossip)
	}
	if err := p.openNode(o, registry, m, logger); err != nil {
		return nil, err
	}
	m.node = p.node
	id, corruption, err := loadOrEnroll(ctx, o, logger)
	if err != nil {
		return nil, err
	}
	p.node.SetSharedSecrets(id.GossipKeys)
	p.undo.Add(m.stop)
	registry.MustRegister(newGossipMetrics(m.joined))
	a, err := p.newAgent(o, id, m, logger)
	if err != nil {
		return nil, err
	}
	registry.MustRegister(newPeerMetrics(a, p.servePeers(a, o.name, m, logger)))
	stopping := func(context.Context) error {
		a.Stopping()
		return nil
	}
	a.Boot()
	p.undo.Add(stopping) // in case a later step fails
	if corruption != nil && p.node.Applied() == nil {
		return nil, corruption
	}
	if err := p.replacePredecessor(o, id, m); err != nil {
		return nil, err
	}
	p.membership = m
	p.handover.Agent, p.handover.DataDir, p.handover.GossipAddress = a, dataDir, m.boundAddress
	run := a.Run
	if corruption != nil {
		run = func(ctx context.Context) { a.RunDegraded(ctx, corruption) }
	}
	p.undo.Add(daemon.RunInBackground(run))
	p.undo.Add(p.drain(logger))
	p.undo.Add(stopping) // runs before the drain, which a second signal may interrupt
	return p, nil
}

func (p *nodeProcess) newAgent(o nodeOptions, id *agent.Identity, m *membership, logger *slog.Logger) (*agent.Agent, error) {
	return agent.New(agent.Options{
		Node: p.node, Identity: id, Controls: o.controls, GossipControls: m.controls, DataDir: o.dataDir,
		Version: version, BootID: o.predecessor.BootID(), AdminPort: p.adminPort, Sites: p.sites,
		Ephemeral: o.ephemeral, PublicAddresses: o.publicAddresses, Token: o.reenrollToken(logger),
		OnCopied: func(copied bool) {
			p.copied.Store(copied)
			if copied {
				m.suspend() // two members with the same name would evict each other
			}
		},
		Gossip: m.address, OnIdentity: m.updateIdentity, Peers: m.servingPeers, Logger: logger,
		ControlAlive: m.controlAlive, Unreachable: m.unreachable,
		Docker: p.docker, ConfigFile: o.configFile, OwnToken: o.ownToken, Offered: p.offered,
	})
}

// replacePredecessor takes over from the old process, if any, and joins gossip.
func (p *nodeProcess) replacePredecessor(o nodeOptions, id *agent.Identity, m *membership) error {
	if err := o.predecessor.TakeOver(p.node); err != nil {
		return err
	}
	p.undo.Add(o.predecessor.Stop)
	if o.deferGossip {
		return nil
	}
	// An enrolled node has stored gossip keys and seeds. A new node gets them from a control node.
	if err := m.start(id); err != nil {
		if o.predecessor == nil {
			return err
		}
		m.logFailure(err)
	}
	p.undo.Add(daemon.RunInBackground(m.moveFromLoopback))
	return nil
}

// checkWritable returns an error if the node must enroll but its data directory is not writable.
func checkWritable(dataDir *agent.DataDir, path string, logger *slog.Logger) error {
	if dataDir.ReadOnly == nil {
		return nil
	}
	_, err := agent.LoadIdentity(path)
	switch {
	case !errors.Is(err, agent.ErrNotEnrolled):
		logger.Error("--data-dir is not writable: serving the last config and rejecting new revisions",
			"data_dir", path, "error", dataDir.ReadOnly)
	case !errors.Is(dataDir.ReadOnly, syscall.ENOSPC): // on a full disk, wait for space
		return fmt.Errorf("--data-dir %s is not writable: %w", path, dataDir.ReadOnly)
	}
	return nil
}

// servePeers creates the quota client and the peer server, which serves nodes and operators on the gossip port.
func (p *nodeProcess) servePeers(a *agent.Agent, name string, m *membership, logger *slog.Logger) *peer.Server {
	operators := inspect.New(inspect.Options{
		Name: name, Version: version, Node: p.node, Serving: a.Served, Gossip: m.address, Members: m.members,
		Controls: a.Controls, Connected: a.Control, StaleEndpoints: a.StaleEndpoints,
		Sample: func(ctx context.Context, member inspect.Member, routes uint32) (*fleetv1.Sample, error) {
			return peer.Sample(ctx, a.PeerIdentity(), peer.Node{Name: member.Name, Address: member.Address}, routes)
		},
	})
	m.quotas = peer.NewQuotaClient(a.PeerIdentity)
	p.undo.Add(m.quotas.Stop)
	server := peer.NewServer(peer.ServerOptions{
		Identity: a.PeerIdentity, Bundle: a.Served, MayFetch: a.MayFetch, Operators: operators,
		AllocateQuota: p.node.AllocateQuota, Sites: p.sites, Logger: logger,
	})
	p.undo.Add(server.Stop)
	m.acceptTLS = server.Serve
	return server
}

// openNode creates the node, its access log and its admin server.
func (p *nodeProcess) openNode(o nodeOptions, registry *prometheus.Registry, m *membership, logger *slog.Logger) (err error) {
	batching, err := batch.ParseMode(o.writeBatching)
	if err != nil {
		return fmt.Errorf("--write-batching: %w", err)
	}
	eventLoops, err := batch.ParseMode(o.eventLoops)
	if err != nil {
		return fmt.Errorf("--event-loops: %w", err)
	}
	memoryBudget, err := memory.NewBudget(o.maxMemory, os.DirFS("/"), logger)
	if err != nil {
		return err
	}
	p.offered = make(chan struct{}, 1)
	p.undo.Add(daemon.RunInBackground(func(ctx context.Context) {
		memory.TuneGC(ctx, memoryBudget, p.offered)
	}))
	if o.docker != "" {
		if p.docker, err = docker.New(o.docker, m == nil, logger); err != nil {
			return fmt.Errorf("--docker: %w", err)
		}
		p.undo.Add(daemon.RunInBackground(p.docker.Run))
	}
	p.stopWatchdog = systemd.StartWatchdog(o.predecessor != nil, registry, logger)
	p.undo.Add(p.stopWatchdog)
	adminListener, err := o.predecessor.Listen("admin", o.admin)
	if err != nil {
		return err
	}
	p.undo.Add(daemon.CloseListener(adminListener))
	inherited, err := o.predecessor.ClientSockets()
	if err != nil {
		return err
	}
	p.handover.Admin = adminListener
	if address, ok := adminListener.Addr().(*net.TCPAddr); ok {
		p.adminPort = uint32(address.Port)
	}
	if p.accessLog, err = p.openAccessLog(o, logger); err != nil {
		return err
	}
	main, further, err := parseListen(o.listen)
	if err != nil {
		return err
	}
	files, err := p.filesOptions(o)
	if err != nil {
		return err
	}
	p.node, err = node.New(node.Options{
		Name: o.name, Listen: main, ListenAt: further, OwnPort: o.ownPort, Logger: logger, Registerer: registry,
		AccessLog: p.accessLog, Memory: memoryBudget, Files: files, WriteBatching: batching, EventLoops: eventLoops,
		PublishVotes: m.publishVotes, PeerCapacity: m.peerCapacity, RequestQuota: m.requestQuota,
		Inherited: inherited, InheritedHTTP3: o.predecessor.HTTP3Sockets(), Activated: o.activated,
	})
	if err != nil {
		return err
	}
	p.undo.Add(p.node.Stop) // needed only if startup fails; otherwise the drain runs first
	pages := admin.Pages{Metrics: admin.MetricsHandler(registry, p.node.Tracing), Ready: p.readiness, Pprof: o.pprof}
	p.admin = admin.Start(adminListener, pages, logger)
	p.undo.Add(p.admin.Stop)
	return nil
}

// openAccessLog opens the access log. It returns nil if the log is disabled.
func (p *nodeProcess) openAccessLog(o nodeOptions, logger *slog.Logger) (*accesslog.Log, error) {
	if err := accesslog.ParseFields(o.accessLogFields); err != nil {
		return nil, fmt.Errorf("--access-log-fields: %w", err)
	}
	options := accesslog.Options{Logger: logger, Fields: o.accessLogFields}
	switch o.accessLogFormat {
	case "json":
		options.Format = accesslog.JSON
	case "", "text":
	default:
		return nil, fmt.Errorf("--access-log-format must be text or json, not %q", o.accessLogFormat)
	}
	switch o.accessLog {
	case "":
		return nil, nil
	case "-":
		options.Writer = os.Stdout
	default:
		file, err := accesslog.OpenFile(o.accessLog)
		if err != nil {
			return nil, fmt.Errorf("--access-log: %w", err)
		}
		p.undo.Add(func(context.Context) error { return file.Close() })
		if o.accessLogMaxSize > 0 {
			file.RotateAt(int64(min(o.accessLogMaxSize, 1<<30))<<20, int(min(max(o.accessLogKeep, 1), 1000)))
		}
		options.Writer = file
	}
	requests, err := accesslog.New(options)
	if err != nil {
		return nil, err
	}
	p.undo.Add(requests.Close) // runs after the node has stopped, so that the last requests are logged
	return requests, nil
}

// readiness implements /readyz. A node at its connection limit stays ready: it still serves new clients,
// and removing it from a load balancer would overload the other nodes.
func (p *nodeProcess) readiness() (ok bool, note string) {
	limit := p.node.AtConnectionLimit()
	switch {
	case p.node.Draining():
		return false, "draining"
	case p.copied.Load():
		return false, "another process uses this node's identity: was its data directory copied? Start this node " +
			"with a unique --name and a join token"
	case p.node.Ready() && limit > 0:
		return true, fmt.Sprintf(", at the limit of %d client connections", limit)
	case p.node.Ready():
		return true, ""
	}
	return false, "no configuration to serve yet"
}
