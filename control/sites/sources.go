package sites

import (
	"context"
	"io"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"

	"github.com/pyserve/pyserve/cluster/sitestore"
	"github.com/pyserve/pyserve/config/site"
	sitev1 "github.com/pyserve/pyserve/proto/pyserve/site/v1"
)

const (
	// maxNodeSources limits the nodes that are asked in one attempt. Each attempt selects others.
	maxNodeSources  = 8
	nodeDialTimeout = 5 * time.Second
)

// controlSources returns the other control nodes, starting with the leader, which receives the uploads.
func (m *Manager) controlSources(ctx context.Context) (sources []sitestore.Peer) {
	leader, _ := m.options.Store.Replica.Leader()
	for _, server := range m.others() {
		client, err := m.options.Peers.Sites(server)
		send := func(io.Writer, site.ID, site.Selection) error { return err }
		if err == nil {
			send = sitestore.Remote(ctx, client.Copy)
		}
		at := len(sources)
		if server.ID == leader.ID {
			at = 0
		}
		sources = slices.Insert(sources, at, sitestore.Peer{Name: "control node " + server.Name, Send: send})
	}
	return sources
}

// sources returns the other control nodes, followed by a random sample of the nodes.
func (m *Manager) sources(ctx context.Context) []sitestore.Peer {
	sources, addresses := m.controlSources(ctx), m.options.Nodes()
	names := slices.Collect(maps.Keys(addresses))
	rand.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
	names = names[:min(len(names), maxNodeSources)]
	slices.Sort(names) // keeps the error stable in a small cluster
	for _, name := range names {
		sources = append(sources, sitestore.Peer{Name: "node " + name, Send: m.nodeSender(ctx, addresses[name])})
	}
	return sources
}

func (m *Manager) nodeSender(ctx context.Context, address string) sitestore.Sender {
	return func(to io.Writer, id site.ID, files site.Selection) error {
		config, err := m.options.NodeTLS()
		if err != nil {
			return err
		}
		conn, err := grpc.NewClient("passthrough:///"+address, grpc.WithTransportCredentials(credentials.NewTLS(config)),
			grpc.WithConnectParams(grpc.ConnectParams{Backoff: backoff.DefaultConfig, MinConnectTimeout: nodeDialTimeout}),
			grpc.WithNoProxy())
		if err != nil {
			return err
		}
		defer conn.Close()
		return sitestore.Remote(ctx, sitev1.NewSitesClient(conn).Fetch)(to, id, files)
	}
}
