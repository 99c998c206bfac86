package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"time"

	"google.golang.org/grpc"

	"github.com/pyserve/pyserve/cluster"
	"github.com/pyserve/pyserve/cmd/internal/daemon"
	"github.com/pyserve/pyserve/cmd/internal/daemon/admin"
	"github.com/pyserve/pyserve/cmd/internal/daemon/logging"
	"github.com/pyserve/pyserve/cmd/internal/daemon/memory"
	"github.com/pyserve/pyserve/cmd/internal/daemon/systemd"
	"github.com/pyserve/pyserve/control"
	"github.com/pyserve/pyserve/control/api"
	"github.com/pyserve/pyserve/control/certs/dnsrecords"
	"github.com/pyserve/pyserve/control/replication/raftnet"
	"github.com/pyserve/pyserve/control/store"
)

// controlProcess is a running control node and its servers.
type controlProcess struct {
	control      *control.Control
	cluster      *cluster.Cluster
	endpoint     string
	adminAddress string
	discovery    *discovery // runs until the control node is ready; nil if the cluster is known
	failed       chan error // receives the error if the gRPC server fails
	undo         daemon.Cleanups
}

// startControl starts a control node, undoing earlier steps if one fails. It opens the sockets first, so
// that an accidental second instance fails before it changes anything.
func startControl(ctx context.Context, o controlOptions, logger *slog.Logger) (_ *controlProcess, err error) {
	if err := o.validate(); err != nil {
		return nil, err
	}
	p := &controlProcess{failed: make(chan error, 1)}
	defer func() {
		if err != nil {
			undoing, cancel := context.WithTimeout(context.Background(), 5*time.Second)
			defer cancel()
			err = errors.Join(err, p.undo.Run(undoing))
		}
	}()
	registry := admin.NewRegistry()
	p.undo.Add(systemd.StartWatchdog(false, registry, logger))
	grpcListener, adminListener, err := p.listen(o)
	if err != nil {
		return nil, err
	}
	own, err := advertisedEndpoint(o.advertise, grpcListener.Addr())
	if err != nil {
		return nil, err
	}
	host := own.host
	p.endpoint = own.String()
	if p.discovery, err = newDiscovery(o, grpcListener, adminListener, logger); err != nil {
		return nil, err
	}
	defer p.discovery.stop()
	if p.discovery != nil {
		systemd.NotifyReady(logger) // the other control nodes may start after systemd's start timeout
	}
	peers := api.NewPeers(func() (*tls.Config, error) { return p.control.PeerTLS() })
	p.undo.Add(func(context.Context) error { return peers.Close() })
	gossip := &controlGossip{}
	if err := p.openControl(ctx, o, host, peers, gossip, logger); err != nil {
		return nil, err
	}
	if err := p.startGossip(o, host, grpcListener.Addr().(*net.TCPAddr).IP, logger); err != nil {
		return nil, err
	}
	if err := gossip.connect(p.cluster); err != nil {
		return nil, err
	}
	p.discovery.stop()
	if err := p.serve(grpcListener, peers, logger); err != nil {
		return nil, err
	}
	registry.MustRegister(p.control.Collector(), newGossipMetrics(gossip.cluster.Load))
	pages := admin.Pages{Metrics: admin.MetricsHandler(registry, nil), Ready: p.readiness, Pprof: o.pprof}
	if pages.Dashboard, err = p.startDashboard(o, peers, logger); err != nil {
		return nil, err
	}
	p.undo.Add(admin.Start(adminListener, pages, logger).Stop)
	// Add the leadership transfer last so that it runs first on shutdown, while the control node is still
	// serving.
	p.undo.Add(func(ctx context.Context) error {
		if err := p.control.HandOver(ctx); err != nil {
			logger.Warn("leadership transfer failed; the other control nodes will elect a leader after a timeout", "error", err)
		}
		return nil
	})
	return p, nil
}

// listen opens the sockets of the gRPC server and the admin server.
func (p *controlProcess) listen(o controlOptions) (grpcListener, adminListener net.Listener, err error) {
	if grpcListener, err = daemon.Listen("listen", o.listen); err != nil {
		return nil, nil, err
	}
	p.undo.Add(daemon.CloseListener(grpcListener))
	if adminListener, err = daemon.Listen("admin", o.admin); err != nil {
		return nil, nil, err
	}
	p.undo.Add(daemon.CloseListener(adminListener))
	p.adminAddress = adminListener.Addr().String()
	return grpcListener, adminListener, nil
}

// openControl creates and starts the control node, without its servers. host is the advertised host.
func (p *controlProcess) openControl(
	ctx context.Context, o controlOptions, host string, peers *api.Peers, gossip *controlGossip, logger *slog.Logger,
) error {
	raftAddress, err := raftAdvertise(o.advertiseRaft, o.raft, host)
	if err != nil {
		return err
	}
	var hook *dnsrecords.Hook
	if o.dnsHook != "" {
		if hook, err = dnsrecords.NewHook(o.dnsHook); err != nil {
			return fmt.Errorf("--dns-hook: %w", err)
		}
	}
	sources, err := o.sources.open()
	if err != nil {
		return err
	}
	maxSiteBytes, ok := memory.ParseSize(o.maxSiteStorage)
	if o.maxSiteStorage != "" && (!ok || maxSiteBytes < 1<<20) {
		return fmt.Errorf("invalid --max-site-storage %q: must be at least 1MiB, with the unit MiB or GiB", o.maxSiteStorage)
	}
	p.control, err = control.New(control.Options{
		DataDir: o.dataDir, Name: o.name, Endpoint: p.endpoint, Version: version, Logger: logger,
		ClusterName: o.clusterName,
		ForgetAfter: o.forgetAfter, PresharedToken: o.presharedToken, DNSHook: hook, MaxSiteBytes: maxSiteBytes,
		Consul: sources.Consul, Kubernetes: sources.Kubernetes,
		Addresses:     []string{o.listen, o.gossip, o.raft, p.adminAddress},
		Members:       func() []control.Member { return gossip.members(cluster.RoleNode) },
		Controls:      func() []control.Member { return gossip.members(cluster.RoleControl) },
		GossipAddress: gossip.address, GossipKeys: gossip.setKeys, GossipIssuers: gossip.setIssuers,
		Replication: control.Replication{
			Address: raftAddress, Peers: peers, Join: o.joinFunc(p.endpoint), JoinToken: o.joinToken, ForceSingle: o.forceSingle,
			Bootstrap: p.discovery.bootstrap(), JoinMember: p.discovery.join, Endpoints: o.joinAddresses(),
			Network:    func(server, client *tls.Config) *store.Network { return raftnet.New(o.raft, server, client) },
			OnDiskHang: func(err error) { exitOnDiskHang(err, logger) },
			OnBroken: func(err error) {
				select {
				case p.failed <- err:
				default: // already stopping
				}
			},
			Seeds: gossip.setSeeds,
		},
	})
	if err != nil {
		return err
	}
	if err := p.control.Start(ctx); err != nil {
		return err
	}
	p.undo.Add(func(context.Context) error { return p.control.Stop() })
	return nil
}

func (p *controlProcess) readiness() (ok bool, note string) {
	if err := p.control.Leadership.DiskError(); err != nil {
		return false, err.Error()
	}
	return true, ""
}

// exitOnDiskHang terminates the process immediately when the disk is unresponsive. Otherwise a leader that
// cannot write to its disk would keep its leadership and block all changes.
func exitOnDiskHang(err error, logger *slog.Logger) {
	logger.Error("disk is unresponsive; exiting", "error", err)
	logging.Stderr.Flush("")
	os.Exit(exitFailure)
}

// startGossip joins gossip. host is the advertised host, and listening the IP address of --listen.
func (p *controlProcess) startGossip(o controlOptions, host string, listening net.IP, logger *slog.Logger) (err error) {
	own, err := p.control.Gossip()
	if err != nil {
		return err
	}
	advertise, err := gossipAdvertise(o.advertiseGossip, o.gossip, host)
	if err != nil {
		return err
	}
	bind, extra := o.gossip, netip.Addr{}
	if o.deriveGossip {
		if bind, extra = deriveGossipBind(o.gossip, listening.String(), logger); bind != o.gossip {
			advertise = cmp.Or(advertise, host)
		}
	}
	p.cluster, err = cluster.New(cluster.Options{
		Name: o.name, Role: cluster.RoleControl, ClusterID: own.ClusterID, Logger: logger,
		Bind: bind, ExtraBind: extra, Advertise: advertise,
		Keys: own.Keys, Key: own.Signer, Issuers: own.Issuers, Voucher: own.Voucher,
		RememberFile: filepath.Join(o.dataDir, "peers.json"),
	})
	if err != nil {
		return err
	}
	p.cluster.Update(cluster.Facts{Version: version, Endpoint: p.endpoint})
	if err := p.cluster.Start(); err != nil {
		return fmt.Errorf("--gossip: %w", err)
	}
	p.undo.Add(func(context.Context) error {
		leaveGossip(p.cluster, logger)
		return nil
	})
	return nil
}

// leaveGossip notifies the other members and stops gossip. It uses its own timeout because a drain may have
// exhausted the caller's. Errors are only logged, since failure detection removes the member anyway.
func leaveGossip(c *cluster.Cluster, logger *slog.Logger) {
	ctx, cancel := context.WithTimeout(context.Background(), leaveTimeout)
	defer cancel()
	if err := c.Stop(ctx); err != nil {
		logger.Warn("left gossip without notifying the other members", "error", err)
	}
}

func (p *controlProcess) serve(l net.Listener, peers *api.Peers, logger *slog.Logger) error {
	tlsConfig, err := p.control.ServerTLS()
	if err != nil {
		return err
	}
	server := api.NewServer(p.control, tlsConfig, peers, logger)
	done := make(chan struct{})
	go func() {
		defer close(done)
		if err := server.Serve(l); err != nil && !errors.Is(err, grpc.ErrServerStopped) {
			p.failed <- fmt.Errorf("--listen: %w", err)
		}
	}()
	p.undo.Add(func(ctx context.Context) error {
		p.control.EndStreams()
		api.Stop(ctx, server)
		<-done
		return nil
	})
	return nil
}
