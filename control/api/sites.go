package api

import (
	"context"
	"fmt"
	"io"

	website "github.com/pyserve/pyserve/config/site"
	"github.com/pyserve/pyserve/control"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/sites"
	"github.com/pyserve/pyserve/control/store"
	sitev1 "github.com/pyserve/pyserve/proto/pyserve/site/v1"
)

// siteService transfers site files.
type siteService struct {
	sitev1.UnimplementedSitesServer
	control *control.Control
}

func (s *siteService) Upload(stream sitev1.Sites_UploadServer) error {
	first, err := stream.Recv()
	if err != nil {
		return err
	}
	if first.GetManifestBytes() > website.MaxManifestBytes {
		return fmt.Errorf("site manifest exceeds %d MiB: %w", website.MaxManifestBytes>>20, errTooLarge)
	}
	r := &uploadReader{stream: stream, data: first.GetData()}
	manifest, err := io.ReadAll(io.LimitReader(r, int64(first.GetManifestBytes())))
	if err != nil {
		return err
	}
	ctx := stream.Context()
	by := sites.Uploader{Team: teamOf(ctx), Planner: !caller(ctx).Role.Includes(identity.RoleEditor)}
	return s.control.Sites.Upload(by, manifest, func(missing website.Selection) error {
		return stream.Send(&sitev1.UploadResponse{Missing: missing})
	}, r)
}

// uploadReader reads the data of an Upload stream.
type uploadReader struct {
	stream sitev1.Sites_UploadServer
	data   []byte
}

func (r *uploadReader) Read(p []byte) (int, error) {
	for len(r.data) == 0 {
		m, err := r.stream.Recv()
		if err != nil {
			return 0, err
		}
		r.data = m.GetData()
	}
	n := copy(p, r.data)
	r.data = r.data[n:]
	return n, nil
}

func (s *siteService) Fetch(m *sitev1.FetchRequest, stream sitev1.Sites_FetchServer) error {
	if err := s.control.Nodes.CheckRegistered(caller(stream.Context())); err != nil {
		return err
	}
	return s.control.Sites.ServeNode(stream.Context(), m, stream)
}

func (s *siteService) Copy(m *sitev1.FetchRequest, stream sitev1.Sites_CopyServer) error {
	return s.control.Sites.ServeControl(m, stream)
}

func (s *siteService) Replicate(ctx context.Context, m *sitev1.ReplicateRequest) (*sitev1.ReplicateResponse, error) {
	return &sitev1.ReplicateResponse{}, s.control.Sites.EnsureLocal(ctx, website.ID(m.GetSite()))
}

// Sites implements [sites.Peers].
func (p *Peers) Sites(server store.Server) (sitev1.SitesClient, error) {
	conn, err := p.conn(targetOf(server))
	if err != nil {
		return nil, err
	}
	return sitev1.NewSitesClient(conn), nil
}
