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
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"github.com/pyserve/pyserve/cluster"
	"github.com/pyserve/pyserve/cluster/dialer"
	"github.com/pyserve/pyserve/cmd/internal/daemon"
	"github.com/pyserve/pyserve/cmd/internal/daemon/admin"
	"github.com/pyserve/pyserve/cmd/internal/daemon/logging"
	"github.com/pyserve/pyserve/cmd/internal/daemon/systemd"
	"github.com/pyserve/pyserve/control"
	"github.com/pyserve/pyserve/control/api"
	"github.com/pyserve/pyserve/control/replication/raftnet"
	"github.com/pyserve/pyserve/control/store"
)

// controlProcess is a running control node and its servers.
type controlProcess struct {
	control      *control.Control
	cluster      *cluster.Cluster
	started      atomic.Bool // whether the fields of control are set
	listeners    controlListeners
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
	if !o.withNode {
		p.undo.Add(systemd.StartWatchdog(false, registry, logger))
	}
	if err := p.listen(o); err != nil {
		return nil, err
	}
	grpcListener, adminListener := p.listeners.grpc, p.listeners.admin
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
	peers := api.NewPeers(func() (*tls.Config, error) { return p.control.PeerTLS() }, dialer.Dial)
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

// stop stops the control node gracefully.
func (p *controlProcess) stop() error {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	return p.undo.Run(ctx)
}

// controlListeners holds the sockets of the gRPC server and the admin server.
type controlListeners struct{ grpc, admin net.Listener }

// close closes the sockets that no server has closed yet.
func (l controlListeners) close() {
	for _, socket := range []net.Listener{l.grpc, l.admin} {
		if socket != nil {
			socket.Close()
		}
	}
}

// listen opens the sockets, unless o has them.
func (p *controlProcess) listen(o controlOptions) (err error) {
	p.undo.Add(func(context.Context) error {
		p.listeners.close()
		return nil
	})
	if p.listeners = o.listeners; p.listeners.grpc == nil {
		if p.listeners.grpc, err = daemon.Listen("listen", o.listen); err != nil {
			return err
		}
		if p.listeners.admin, err = daemon.Listen("admin", o.admin); err != nil {
			return err
		}
	}
	p.adminAddress = p.listeners.admin.Addr().String()
	return nil
}

// openControl creates and starts the control node, without its servers. host is the advertised host.
func (p *controlProcess) openControl(
	ctx context.Context, o controlOptions, host string, peers *api.Peers, gossip *controlGossip, logger *slog.Logger,
) error {
	raftAddress, err := raftAdvertise(o.advertiseRaft, o.raft, host)
	if err != nil {
		return err
	}
	services, err := o.services()
	if err != nil {
		return err
	}
	p.control, err = control.New(control.Options{
		DataDir: o.dataDir, Name: o.name, Endpoint: p.endpoint, Version: version, Logger: logger,
		ClusterName: o.clusterName,
		ForgetAfter: o.forgetAfter, PresharedToken: o.presharedToken,
		DNSHook: services.dnsHook, MaxSiteBytes: services.maxSiteBytes, Consul: services.Consul, Kubernetes: services.Kubernetes,
		Addresses:     []string{o.listen, o.gossip, o.raft, p.adminAddress},
		Members:       func() []control.Member { return gossip.members(cluster.RoleNode) },
		Controls:      func() []control.Member { return gossip.members(cluster.RoleControl) },
		GossipAddress: gossip.address, GossipKeys: gossip.setKeys, GossipIssuers: gossip.setIssuers,
		Replication: control.Replication{
			Address: raftAddress, Peers: peers, Join: o.joinFunc(p.endpoint), JoinToken: o.joinToken, ForceSingle: o.forceSingle,
			Bootstrap: p.discovery.bootstrap(), JoinMember: p.discovery.join, Endpoints: o.joinAddresses(),
			Network: o.raftNetwork, Timeout: o.raftTimeout,
			OnDiskHang: func(err error) { p.diskHung(err, o.withNode, logger) },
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
	p.started.Store(true)
	p.undo.Add(func(context.Context) error { return p.control.Stop() })
	return nil
}

func (o controlOptions) raftNetwork(server, client *tls.Config) *store.Network {
	listen := func() (net.Listener, error) {
		l, err := net.Listen("tcp", o.raft)
		if err != nil {
			return nil, fmt.Errorf("--raft: cannot listen on %s: %w", o.raft, err)
		}
		return l, nil
	}
	return raftnet.New(listen, dialer.Dial, server, client)
}

func (p *controlProcess) readiness() (ok bool, note string) {
	if err := p.control.Leadership.DiskError(); err != nil {
		return false, err.Error()
	}
	return true, ""
}

// diskHung terminates the process immediately when the disk is unresponsive. Otherwise a leader that cannot write
// to its disk would keep its leadership and block all changes. Without another control node to take over, that is
// no reason to stop the node in the same process.
func (p *controlProcess) diskHung(err error, withNode bool, logger *slog.Logger) {
	if withNode && !(p.started.Load() && p.control.Leadership.Replicated()) {
		logger.Error("disk is unresponsive; the config cannot be changed", "error", err)
		return
	}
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
