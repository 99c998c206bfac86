package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"

	"github.com/pyserve/pyserve/cmd/internal/configsource"
	"github.com/pyserve/pyserve/cmd/internal/daemon"
	"github.com/pyserve/pyserve/cmd/internal/daemon/admin"
	"github.com/pyserve/pyserve/cmd/internal/daemon/systemd"
	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/source"
	"github.com/pyserve/pyserve/control/assertion"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// firstRevision is a standalone node's initial revision. Each reload increments it.
const firstRevision = 1

// runStandalone runs a node from a config file, without a control node, gossip or a data directory.
func runStandalone(ctx context.Context, o nodeOptions, logger *slog.Logger) error {
	signals := newSignalHandler(logger)
	registry := admin.NewRegistry()
	p := &nodeProcess{}
	err := p.openNode(o, registry, nil, logger)
	if err == nil {
		err = p.useOwnSessionKey(o, logger)
	}
	var local *localDiscovery
	if err == nil {
		local, err = newLocalDiscovery(p.node, o.sources, p.docker, logger)
	}
	if err == nil {
		local.upgrading = o.predecessor != nil
		p.undo.Add(daemon.RunInBackground(local.run))
		p.undo.Add(p.drain(logger))
		err = p.serveFile(ctx, local, o.config, firstRevision, logger)
	}
	if err == nil {
		err = o.predecessor.TakeOver(p.node)
		p.undo.Add(o.predecessor.Stop)
	}
	upgrader := p.newUpgrader(ctx, o, logger)
	signals.accessLog, signals.upgrade = p.accessLog, upgrader.Start
	signals.reload = upgrader.WrapReload(p.reloader(ctx, local, o.config, logger))
	defer daemon.RunInBackground(signals.run)(ctx)
	if err == nil {
		p.collectSites(logger) // must come after the takeover: a predecessor may still need its files
		systemd.NotifyReady(logger)
		upgrader.Wait()
	}
	return errors.Join(err, p.stop(logger))
}

// reloader returns a function that reloads the config file. If the file is invalid, the current config stays in
// effect. Once ctx is done, the function skips the reload.
func (p *nodeProcess) reloader(
	ctx context.Context, local *localDiscovery, file configsource.Source, logger *slog.Logger,
) func() {
	revision := uint64(firstRevision)
	return func() {
		if ctx.Err() != nil {
			logger.Info("skipping config reload: the node is stopping", "file", file.String())
			return
		}
		revision++
		defer p.collectSites(logger)
		if err := p.serveFile(ctx, local, file, revision, logger); err != nil {
			logger.Error("config rejected; keeping the current config", "error", err)
			systemd.NotifyStatus("Reload failed; serving the previous config. See the log for details.", logger)
			return
		}
		systemd.NotifyStatus("Serving "+file.String(), logger)
	}
}

// parseFile parses a config file and logs its warnings. A starting node has no previous config to keep, so
// it falls back to the more lenient rules of 0.1.0.
func parseFile(c *source.Config, starting bool, logger *slog.Logger) (*model.Resources, error) {
	resources, problems := c.Parse(c.ReadFile)
	if resources == nil && starting {
		if tolerated, warnings := c.Parse(c.ReadFile, config.AcceptedBefore); tolerated != nil {
			logger.Warn("config loaded in compatibility mode; a reload will reject it", "error",
				&configsource.InvalidError{Problems: problems})
			resources, problems = tolerated, warnings
		}
	}
	for _, p := range problems {
		if p.Warning {
			logger.Warn(p.String())
		}
	}
	if resources == nil {
		return nil, &configsource.InvalidError{Problems: problems}
	}
	return resources, nil
}

const singleMachineACME = "to get certificates on a single machine, use `pyserve run FILE`"

// issuerKeys returns the config's keys that need a control node to issue certificates.
func issuerKeys(r *model.Resources) (keys []string) {
	if r.ACME != nil {
		keys = append(keys, "ssl.acme")
	}
	if r.LocalCA() != nil {
		keys = append(keys, "ssl.local_ca")
	}
	return keys
}

func (p *nodeProcess) serveFile(
	ctx context.Context, local *localDiscovery, file configsource.Source, revision uint64, logger *slog.Logger,
) error {
	c, err := file.Load()
	if err != nil {
		return err
	}
	resources, err := parseFile(c, revision == firstRevision, logger)
	if err != nil {
		return err
	}
	for _, key := range issuerKeys(resources) {
		if resources.Listener.GetCertificate() == "" {
			return fmt.Errorf("%s: %s: requires a control node; %s. Alternatively, set ssl.cert_file and ssl.key_file",
				file, key, singleMachineACME)
		}
		logger.Warn(file.String() + ": " + key + ": ignored on a standalone node; " + singleMachineACME)
	}
	b, err := bundle.Encode(resources)
	if err != nil {
		return err
	}
	if err := importSites(p.sites, c.Sites); err != nil {
		return err
	}
	digest := b.Digest()
	test := func() error { return local.test(ctx, c, resources, digest[:], logger) }
	if err := local.apply(ctx, &fleetv1.Release{Revision: revision, Digest: digest[:]}, b, test); err != nil {
		return err
	}
	if local.served = resources; len(resources.Assertions) == 0 {
		local.served = &model.Resources{} // the routes can be large
	}
	logger.Info("serving", "file", file.String(), "listen", local.node.ListenAddress(), "digest", digest.Short())
	return nil
}

// test runs the assertions of a prepared config, unless the node is starting. It returns an error for those
// that fail, and did not for the served config.
func (d *localDiscovery) test(
	ctx context.Context, c *source.Config, next *model.Resources, digest []byte, logger *slog.Logger,
) error {
	if d.served == nil {
		return nil
	}
	run := assertion.Run{
		Nodes: []string{""}, Config: next, Prepared: digest, Assertions: next.Assertions, Secrets: next.Secrets,
		Active: d.served, ActiveAssertions: d.served.Assertions,
		Send: func(ctx context.Context, _ string, m *fleetv1.NodeCommand) (result *fleetv1.NodeResult,
			_ error) {
			d.node.RunAssertions(ctx, m, func(r *fleetv1.NodeResult) { result = r })
			return result, nil
		},
	}
	results, err := run.Do(ctx)

	for _, r := range results {
		p := c.Locate(config.Problem{
			Line: int(r.Assertion.GetLine()), Path: r.Message().GetPath(), Message: r.String(),
			Warning: r.FailedBefore,
		})
		if r.FailedBefore {
			logger.Warn(p.String() + "; the active config fails it too")
		} else if r.Failure != "" {
			err = errors.Join(err, errors.New(p.String()))
		}
	}
	return err
}
