package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"

	"github.com/pyserve/pyserve/cluster/trust/preshared"
	"github.com/pyserve/pyserve/node/agent"
)

// loadOrEnroll returns the node's identity, and enrols a new node. If the identity on disk is damaged, damage describes how,
// and id is just enough to serve the last configuration. A damaged identity is never replaced automatically: the join
// token alone does not prove that this is the same node.
func loadOrEnroll(ctx context.Context, o nodeOptions, logger *slog.Logger) (id *agent.Identity, damage, err error) {
	id, err = agent.LoadIdentity(o.dataDir)
	switch {
	case err == nil && id.Name != o.name:
		id, err = enrollRenamed(ctx, o, id.Name, logger)
		return id, nil, err
	case err == nil:
		return id, nil, nil
	case errors.Is(err, agent.ErrNotEnrolled):
		id, err = enroll(ctx, o, logger)
		return id, nil, err
	}
	witness, missing := agent.DegradedIdentity(o.dataDir, o.name)
	if missing != nil {
		return nil, nil, err // the data is from an older version, or the node has never had a configuration
	}
	return witness, err, nil
}

// joinToken returns the token of --token-file or of the environment; empty: there is none.
func (o nodeOptions) joinToken() (string, error) {
	if o.tokenFile != "" {
		return readSecret("token-file", o.tokenFile)
	}
	return preshared.Clean([]byte(o.token)), nil
}

// tokenToJoinAgain returns the token with which an enrolled node can enrol again, or "". Only an ephemeral node needs one.
func (o nodeOptions) tokenToJoinAgain(logger *slog.Logger) string {
	token, err := o.joinToken()
	if o.ephemeral && (err != nil || token == "") {
		logger.Warn("this ephemeral node has no join token: if it loses the connection to control for some time, it cannot register again", "error", err)
	}
	return token
}

// enrollRenamed enrols a node whose data directory belongs to a node with another name: it was copied, or the machine was renamed. With a
// join token it becomes a new node, which keeps the last configuration.
func enrollRenamed(ctx context.Context, o nodeOptions, owner string, logger *slog.Logger) (*agent.Identity, error) {
	foreign := fmt.Errorf("--data-dir %s belongs to node %q, not to %q; give each node its own --data-dir, or pass a join token to make this a new node",
		o.dataDir, owner, o.name)
	token, err := o.joinToken()
	if err != nil || token == "" {
		return nil, errors.Join(foreign, err)
	}
	logger.Warn("the data directory belongs to another node; enrolling this one as a new node", "data_dir", o.dataDir, "owner", owner, "node", o.name)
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
		return nil, errors.New("this node has not joined a cluster: pass --token-file FILE with the join token; it is the file join-token in control's --data-dir")
	}
	return agent.Enroll(ctx, agent.EnrollOptions{
		Controls: o.controls, Token: token, Name: o.name, DataDir: o.dataDir, Logger: logger,
		// Control may start later than systemd waits. A node that control refuses ends before, and "systemctl start" fails.
		OnRetry: func() { notifyReady(logger) },
	})
}
