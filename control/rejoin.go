package control

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/pyserve/pyserve/cluster/trust/preshared"
	"github.com/pyserve/pyserve/control/access"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/store"
)

// joinAgain handles --join when a store already exists, which usually means that the control node has already
// joined. A control node first started without --join has a standalone cluster instead. joinAgain replaces that
// cluster if it is empty, and otherwise returns an error that explains how to keep its config. c.store must be
// open, and is closed on error.
func (c *Control) joinAgain(ctx context.Context) error {
	o := c.options
	if !c.hasOwnCluster() {
		o.Logger.Info("this control node has already joined; --join and --token-file are no longer needed")
		return nil
	}
	token, err := o.Replication.JoinToken()
	if err != nil {
		o.Logger.Warn("--join has no effect: this control node already has a cluster, "+
			"and the other cluster cannot be identified without its control token", "error", err)
		return nil
	}
	id := identity.TokenID(token)
	if shared, err := preshared.Parse(preshared.Control, token); err == nil {
		id = shared.ID
	}
	if _, known := c.store.Token(id); known || c.ca.HasPin(token) {
		o.Logger.Info("--join has no effect: the control token belongs to this control node's own cluster")
		return nil
	}
	if state := c.describeState(); state != "" {
		err := fmt.Errorf("--join: this control node already has a cluster, with %s; nothing was changed. "+
			"To keep its config, start it without --join, "+
			"run `pyservectl get config > config.yaml`, and stop it. Then move %s away and start it again with --join and --token-file. "+
			"Apply config.yaml to the joined cluster, and enroll the nodes there", state, o.DataDir)
		return errors.Join(err, c.store.Close())
	}
	if err := c.store.Close(); err != nil {
		return err
	}
	lock, err := store.Acquire(storeDir(o))
	if err != nil {
		return err
	}
	var fresh *store.Lock
	serverID, err := requestJoin(ctx, o, o.joinWithRetries, func() error {
		aside, err := moveAway(o)
		if err == nil {
			o.Logger.Info("moved this control node's empty cluster aside", "to", aside)
			fresh, err = store.Acquire(storeDir(o))
		}
		return err
	})
	err = errors.Join(err, lock.Close())
	if err != nil {
		if fresh != nil {
			err = errors.Join(err, fresh.Close())
		}
		return err
	}
	return c.openStoreAs(ctx, fresh, serverID)
}

// hasOwnCluster reports whether this control node created its cluster and is the only voter. IDs assigned by
// a join contain a slash.
func (c *Control) hasOwnCluster() bool {
	voters := c.store.Replica.Voters()
	return len(voters) == 1 && voters[0] == c.store.Replica.ID() && !strings.Contains(c.store.Replica.ID(), "/")
}

// describeState summarizes the user data in the store, or returns "" if there is none.
func (c *Control) describeState() string {
	var parts []string
	if active := c.store.Active(); active != nil {
		parts = append(parts, fmt.Sprintf("revision %d", active.Number))
	}
	if n := len(c.store.Nodes()); n > 0 {
		parts = append(parts, fmt.Sprintf("%d registered nodes", n))
	}
	for _, issued := range c.store.Contexts() {
		if issued.Name != access.AdminName {
			parts = append(parts, "context "+issued.Name)
		}
	}
	return strings.Join(parts, ", ")
}

// asidePattern matches the subdirectories that hold a former cluster's files.
const asidePattern = "before-join-*"

// moveAway moves the current cluster's files to a new subdirectory. The store moves first, so that finishMove
// can resume after a crash.
func moveAway(o Options) (aside string, err error) {
	aside = filepath.Join(o.DataDir, strings.TrimSuffix(asidePattern, "*")+o.Now().UTC().Format("20060102T150405Z"))
	if err := os.Mkdir(aside, 0o700); err != nil {
		return "", err
	}
	if err := os.Rename(storeDir(o), filepath.Join(aside, filepath.Base(storeDir(o)))); err != nil {
		return "", err
	}
	return aside, finishMove(o)
}

// finishMove completes an interrupted move of a previous cluster's store by moving the remaining files into the
// same directory.
func finishMove(o Options) error {
	all, err := filepath.Glob(filepath.Join(o.DataDir, asidePattern))
	if err != nil {
		return err
	}
	for _, aside := range all {
		if _, err := os.Stat(filepath.Join(aside, identity.DirectoryName)); err == nil {
			continue
		}
		for _, name := range []string{JoinTokenFile, ControlTokenFile, AdminFile, "peers.json", identity.DirectoryName} {
			err := os.Rename(filepath.Join(o.DataDir, name), filepath.Join(aside, name))
			if err != nil && !errors.Is(err, fs.ErrNotExist) {
				return fmt.Errorf("cannot move the previous cluster's files aside: %w", err)
			}
		}
	}
	return nil
}
