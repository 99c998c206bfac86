package peer

import (
	"context"
	"io"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pyserve/pyserve/cluster/sitestore"
	"github.com/pyserve/pyserve/config/site"
	sitev1 "github.com/pyserve/pyserve/proto/pyserve/site/v1"
)

// siteServer serves the sites of the bundle that peers may fetch. A control node may fetch any stored site.
type siteServer struct {
	sitev1.UnimplementedSitesServer
	server *Server
}

func (s siteServer) Fetch(m *sitev1.FetchRequest, stream sitev1.Sites_FetchServer) error {
	role, _, _ := callerOf(stream.Context(), s.server.options.Identity().ClusterID)
	if role == roleControl {
		return sitestore.Serve(s.server.options.Sites.Send, m, stream)
	}
	release, _ := s.server.options.Bundle()
	b, end, err := s.server.startTransfer(stream.Context(), release.GetDigest())
	if err != nil {
		return err
	}
	defer end()
	if !slices.Contains(b.Sites(), site.ID(m.GetSite())) {
		return status.Error(codes.NotFound, "site not found on this node")
	}
	return sitestore.Serve(s.server.options.Sites.Send, m, stream)
}

// SiteSource returns a peer as a source of site files.
func SiteSource(ctx context.Context, id Identity, node Node, now func() time.Time) sitestore.Peer {
	return sitestore.Peer{Name: "node " + node.Name, Send: func(to io.Writer, siteID site.ID, files site.Selection) error {
		conn, err := dial(id, node, now)
		if err != nil {
			return err
		}
		defer conn.Close()
		return sitestore.Remote(ctx, sitev1.NewSitesClient(conn).Fetch)(to, siteID, files)
	}}
}
