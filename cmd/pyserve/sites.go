package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/pyserve/pyserve/cluster/sitestore"
	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/node/source/files"
)

const allowFilesUsage = "comma-separated local directories allowed in files.node_dir (default: none)"

// filesOptions opens the node's site store. A standalone node without --data-dir uses a temporary directory,
// created only if the config has a site.
func (p *nodeProcess) filesOptions(o nodeOptions) (files.Options, error) {
	var options files.Options
	for _, dir := range o.allowFiles {
		absolute, err := filepath.Abs(dir)
		if err != nil || dir == "" { // an empty variable must not expose the working directory
			return options, fmt.Errorf("--allow-files: invalid directory %q", dir)
		}
		options.Allowed = append(options.Allowed, absolute)
	}
	dir := filepath.Join(o.dataDir, "sites")
	if o.dataDir == "" {
		dir = filepath.Join(os.TempDir(), "pyserve-sites-"+rand.Text())
		p.undo.Add(func(context.Context) error { return os.RemoveAll(dir) })
	}
	p.sites = sitestore.New(dir)
	options.Store, options.HistoryFile = p.sites, filepath.Join(dir, "history.json")
	return options, nil
}

// importSites copies a standalone node's sites into its store, so that they change only on a reload.
func importSites(store *sitestore.Store, sites *config.Sites) error {
	for name, dir := range sites.All {
		if err := store.Import(dir); err != nil {
			return fmt.Errorf("cannot copy site %s into --data-dir or the temporary directory: %w", name, err)
		}
	}
	return nil
}

// collectSites deletes the files that a standalone node no longer serves.
func (p *nodeProcess) collectSites(logger *slog.Logger) {
	if err := p.sites.Collect(p.node.SitesInUse); err != nil {
		logger.Warn("cannot remove unused site files", "error", err)
	}
}
