package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"

	"github.com/pyserve/pyserve/cluster/trust/preshared"
	"github.com/pyserve/pyserve/cmd/internal/daemon/systemd"
	"github.com/pyserve/pyserve/node/agent"
)

// loadOrEnroll returns the node's identity, enrolling the node if it is new. If the stored identity is
// corrupt, corruption holds the cause and id suffices only to serve the last config. A corrupt identity is
// never replaced automatically, because a join token does not prove that this is the same node. The exception
// is the node of pyserve run, whose agent enrolls it while it serves.
func loadOrEnroll(ctx context.Context, o nodeOptions, logger *slog.Logger) (id *agent.Identity, corruption, err error) {
	id, err = agent.LoadIdentity(o.dataDir)
	switch {
	case err == nil && id.Name != o.name:
		id, err = enrollRenamed(ctx, o, id.Name, logger)
		return id, nil, err
	case err == nil:
		return id, nil, nil
	case o.ownToken != nil && (errors.Is(err, agent.ErrNotEnrolled) || errors.Is(err, agent.ErrCorrupt)):
		if id, err = agent.DegradedIdentity(o.dataDir, o.name); err != nil {
			id, err = enroll(ctx, o, logger)
		}
		return id, nil, err
	case errors.Is(err, agent.ErrNotEnrolled):
		id, err = enroll(ctx, o, logger)
		return id, nil, err
	}
	degraded, missing := agent.DegradedIdentity(o.dataDir, o.name)
	if missing != nil {
		return nil, nil, err // the data is from an older version, or the node never had a config
	}
	return degraded, err, nil
}

// joinToken returns the token from --token-file or the environment, or "" if neither is set.
func (o nodeOptions) joinToken() (string, error) {
	if o.tokenFile != "" {
		return readSecret("token-file", o.tokenFile)
	}
	return preshared.Clean([]byte(o.token)), nil
}

// reenrollToken returns the join token for re-enrollment, or "" if none is available. Only ephemeral nodes need
// to re-enroll.
func (o nodeOptions) reenrollToken(logger *slog.Logger) string {
	token, err := o.joinToken()
	if o.ephemeral && (err != nil || token == "") {
		logger.Warn("ephemeral node has no join token and cannot re-enroll after a long disconnection from the "+
			"control node", "error", err)
	}
	return token
}

// enrollRenamed handles a data directory that belongs to another node, because it was copied or the host
// was renamed. Given a join token, it enrolls a new node that keeps the last config.
func enrollRenamed(ctx context.Context, o nodeOptions, owner string, logger *slog.Logger) (*agent.Identity, error) {
	foreign := fmt.Errorf("--data-dir %s belongs to node %q, not to %q; give each node its own --data-dir, or pass "+
		"a join token to enroll a new node",
		o.dataDir, owner, o.name)
	token, err := o.joinToken()
	if err != nil || token == "" {
		return nil, errors.Join(foreign, err)
	}
	logger.Warn("data directory belongs to another node; enrolling as a new node", "data_dir", o.dataDir,
		"owner", owner, "node", o.name)
	id, err := enroll(ctx, o, logger)
	if err != nil && ctx.Err() == nil {
		return nil, fmt.Errorf("%w: %w", foreign, err)
	}
	return id, err
}

func enroll(ctx context.Context, o nodeOptions, logger *slog.Logger) (*agent.Identity, error) {
	token, err := o.joinToken()
	if err != nil {
		return nil, err
	}
	if token == "" {
		return nil, errors.New("this node has not joined a cluster: pass --token-file FILE with the join token; " +
			"see the file join-token in a control node's --data-dir")
	}
	return agent.Enroll(ctx, agent.EnrollOptions{
		Controls: o.controls, Token: token, Name: o.name, DataDir: o.dataDir, Logger: logger,
		// Report readiness on retry, because the control node may not start within systemd's start timeout. A
		// rejected node exits before any retry, so "systemctl start" still fails.
		OnRetry: func() { systemd.NotifyReady(logger) },
	})
}
