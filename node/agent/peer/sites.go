package peer

import (
	"context"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pyserve/pyserve/cluster/sitestore"
	"github.com/pyserve/pyserve/config/site"
	sitev1 "github.com/pyserve/pyserve/proto/pyserve/site/v1"
)

// siteServer serves the sites of the bundle that peers may fetch.
type siteServer struct {
	sitev1.UnimplementedSitesServer
	server *Server
}

func (s siteServer) Fetch(m *sitev1.FetchRequest, stream sitev1.Sites_FetchServer) error {
	release, _ := s.server.options.Bundle()
	b, end, err := s.server.startTransfer(release.GetDigest())
	if err != nil {
		return err
	}
	defer end()
	if !slices.Contains(b.Sites(), site.ID(m.GetSite())) {
		return status.Error(codes.NotFound, "site not found on this node")
	}
	return s.server.options.Sites.Serve(m, stream)
}

// WithSites connects to a peer and calls fetch with a Sender that downloads site files from that peer.
func WithSites(ctx context.Context, id Identity, node Node, now func() time.Time, fetch func(sitestore.Sender) error) error {
	conn, err := dial(id, node, now)
	if err != nil {
		return err
	}
	defer conn.Close()
	return fetch(sitestore.Remote(ctx, sitev1.NewSitesClient(conn).Fetch))
}
