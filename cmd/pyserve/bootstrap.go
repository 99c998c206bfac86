package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"

	"github.com/pyserve/pyserve/cluster/dialer"
	"github.com/pyserve/pyserve/cluster/trust/preshared"
	"github.com/pyserve/pyserve/cmd/internal/daemon"
	"github.com/pyserve/pyserve/cmd/internal/daemon/admin"
	"github.com/pyserve/pyserve/control"
	"github.com/pyserve/pyserve/control/api"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/replication/bootstrap"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

func (o controlOptions) joinAddresses() []string {
	var out []string
	for address := range strings.SplitSeq(o.join, ",") {
		if address = strings.TrimSpace(address); address != "" {
			out = append(out, address)
		}
	}
	return out
}

// joinFunc returns a function that joins the cluster through one of the --join addresses, excluding this control
// node's own address. It returns nil if --join is unset or the cluster is discovered with --bootstrap-expect.
func (o controlOptions) joinFunc(own string) control.JoinFunc {
	if o.join == "" || o.bootstrapExpect > 0 {
		return nil
	}
	return func(ctx context.Context, m *fleetv1.JoinRequest) (*fleetv1.JoinResponse, error) {
		token, err := o.joinToken()
		if err != nil {
			return nil, err
		}
		others := slices.DeleteFunc(o.joinAddresses(), func(address string) bool {
			return address == own || isOwnAddress(ctx, address, own, o.listen)
		})
		if len(others) == 0 {
			return nil, errors.New("--join lists only this control node. To start all control nodes with the same " +
				"command, list them all, set --bootstrap-expect to the node count, and pass a pre-shared token " +
				"(openssl rand -hex 32) in --control-token-file")
		}
		var problems []error
		for _, address := range others {
			response, err := api.Join(ctx, dialer.Dial, address, token, m)
			if err == nil {
				return response, nil
			}
			problems = append(problems, err)
		}
		return nil, errors.Join(problems...)
	}
}

// isOwnAddress reports whether address has the same port as own, and resolves to this machine's addresses that
// listen covers.
func isOwnAddress(ctx context.Context, address, own, listen string) bool {
	host, port, err := net.SplitHostPort(address)
	_, ownPort, _ := net.SplitHostPort(own)
	if err != nil || port != ownPort {
		return false
	}
	resolved, err := net.DefaultResolver.LookupHost(ctx, host)
	if bound, err := netip.ParseAddrPort(listen); err == nil && !bound.Addr().IsUnspecified() {
		return slices.Contains(resolved, bound.Addr().String())
	}
	local, _ := net.InterfaceAddrs()
	return err == nil && !slices.ContainsFunc(resolved, func(ip string) bool {
		return !slices.ContainsFunc(local, func(a net.Addr) bool { n, ok := a.(*net.IPNet); return ok && n.IP.String() == ip })
	})
}

// joinToken returns the control token for --join.
func (o controlOptions) joinToken() (string, error) {
	switch {
	case o.tokenFile != "":
		return readSecret("token-file", o.tokenFile)
	case o.controlTokenFile != "":
		return readSecret("control-token-file", o.controlTokenFile)
	}
	return "", errors.New("--join requires --token-file FILE with the control token; see the file control-token in " +
		"any control node's --data-dir")
}

// presharedToken returns the pre-shared token of the given kind, or nil if there is none.
func (o controlOptions) presharedToken(kind identity.TokenKind) (*preshared.Token, error) {
	flag, file := "control-token-file", o.controlTokenFile
	if file == "" && o.bootstrapExpect > 0 {
		flag, file = "token-file", o.tokenFile
	}
	nodes, errNodes := readPreshared("join-token-file", o.joinTokenFile, preshared.Join)
	controls, errControls := readPreshared(flag, file, preshared.Control)
	if nodes != nil && controls != nil && nodes.SameSource(*controls) {
		return nil, fmt.Errorf("--join-token-file and --%s contain the same token, so any node could become a "+
			"control node and read all secrets; use two different tokens", flag)
	}
	if kind == identity.TokenJoin {
		return nodes, errNodes
	}
	return controls, errControls
}

func readPreshared(flag, file string, kind preshared.Kind) (*preshared.Token, error) {
	if file == "" {
		return nil, nil
	}
	text, err := readSecret(flag, file)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("--%s: %s does not exist; create it with: openssl rand -hex 32 > %s", flag, file, file)
	}
	if err != nil {
		return nil, err
	}
	token, err := preshared.ParseAny(kind, text)
	if err != nil {
		return nil, fmt.Errorf("--%s: %s: %w", flag, file, err)
	}
	return &token, nil
}

// discovery finds the cluster for a new control node started with --bootstrap-expect. Meanwhile, it responds to
// other control nodes and health checks on the addresses that the control node will later serve on. The methods
// of a nil discovery do nothing.
type discovery struct {
	addresses []string
	token     preshared.Token
	find      *bootstrap.Bootstrap
	servers   daemon.Cleanups
}

func newDiscovery(o controlOptions, grpcListener, adminListener net.Listener, logger *slog.Logger) (*discovery, error) {
	if o.bootstrapExpect == 0 || o.join == "" || control.HasCluster(o.dataDir) {
		return nil, nil
	}
	token, err := o.presharedToken(identity.TokenControl)
	if err != nil {
		return nil, err
	}
	if token == nil {
		return nil, errors.New("--bootstrap-expect requires --control-token-file with a pre-shared token, the same " +
			"on every control node; generate it with: openssl rand -hex 32")
	}
	s := &discovery{addresses: o.joinAddresses(), token: *token}
	s.find = bootstrap.New(bootstrap.Options{
		Name: o.name, Instance: rand.Text(), Expect: o.bootstrapExpect, JoinOnly: token.Issued, Logger: logger,
		Peers: func(ctx context.Context) []bootstrap.Peer {
			return api.Controls(ctx, dialer.Dial, s.token, s.addresses)
		},
	})
	server, err := api.NewStartingServer(o.name, *token, s.find)
	if err != nil {
		return nil, err
	}
	s.serve(server, grpcListener, logger)
	lent := lend(adminListener)
	starting := func() (bool, string) { return false, strings.TrimSuffix("starting: "+s.find.Waiting(), ": ") }
	health := admin.Start(lent, admin.Pages{Metrics: admin.MetricsHandler(admin.NewRegistry(), nil),
		Ready: starting, Pprof: o.pprof}, logger)
	s.servers.Add(func(ctx context.Context) error { return errors.Join(health.Stop(ctx), lent.reclaim()) })
	return s, nil
}

func (s *discovery) serve(server *grpc.Server, l net.Listener, logger *slog.Logger) {
	lent, done := lend(l), make(chan struct{})
	go func() {
		defer close(done)
		if err := server.Serve(lent); err != nil {
			logger.Error("bootstrap server failed", "error", err)
		}
	}()
	s.servers.Add(func(context.Context) error {
		server.Stop()
		<-done
		return lent.reclaim()
	})
}

// stop stops the servers but leaves the listeners open. It is idempotent.
func (s *discovery) stop() {
	if s != nil {
		_ = s.servers.Run(context.Background()) // close errors are harmless
		s.servers = daemon.Cleanups{}
	}
}

func (s *discovery) bootstrap() *bootstrap.Bootstrap {
	if s == nil {
		return nil
	}
	return s.find
}

// join joins the cluster through a discovered member.
func (s *discovery) join(ctx context.Context, member bootstrap.Peer, m *fleetv1.JoinRequest) (*fleetv1.JoinResponse, error) {
	return api.Join(ctx, dialer.Dial, member.Address, s.token.Pinned(member.CAHash), m)
}

// lentListener lends a listener to a temporary server. Close only interrupts Accept, so the port stays open
// and no client is refused before the real server starts.
type lentListener struct{ *net.TCPListener }

func lend(l net.Listener) lentListener { return lentListener{l.(*net.TCPListener)} }

// Close implements [net.Listener].
func (l lentListener) Close() error { return l.SetDeadline(time.Now()) }

func (l lentListener) reclaim() error { return l.SetDeadline(time.Time{}) }
