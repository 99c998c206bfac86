package main

import (
	"errors"
	"fmt"
	"maps"

	"github.com/spf13/cobra"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
	"github.com/pyserve/pyserve/cmd/internal/ctl/upload"
)

// withManifests returns a copy of d with sites represented by their manifests, for calls that upload nothing.
func (d *document) withManifests() *document {
	described := *d
	described.files = maps.Clone(d.files)
	for name := range d.files {
		if manifest := d.source.Sites.Manifest(name); manifest != nil {
			described.files[name] = manifest
		}
	}
	return &described
}

// uploadSites uploads the config's site directories. It must precede every Apply call. It uploads nothing if
// the config names a different cluster, which will reject the Apply.
func (s *settings) uploadSites(cmd *cobra.Command, d *document) error {
	for name, dir := range d.source.Sites.All {
		connecting, cancel := s.dialer.WithTimeout(cmd.Context())
		err := s.dialer.Retry(connecting, cmd.ErrOrStderr(), func(c *client.Conn) error {
			if d.cluster != "" {
				if name, err := clusterName(connecting, c); err != nil || name != d.cluster {
					return err
				}
			}
			return upload.Site(cmd.Context(), c.Sites(), name, dir, s.dialer.Timeout, cmd.ErrOrStderr())
		})
		cancel()
		if errors.Is(err, upload.ErrRefused) {
			fmt.Fprintln(cmd.ErrOrStderr(), "refused:", err)
			return report.ErrNegative
		}
		if err != nil {
			return err
		}
	}
	return nil
}
