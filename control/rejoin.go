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
	"github.com/pyserve/pyserve/control/access/identity"
	"github.com/pyserve/pyserve/control/store"
)

// joinAgain handles --join for a control that has a store. Usually it has joined before. But a control that was first
// started without --join has a cluster of its own: that is replaced if it is empty, and otherwise an error says how to
// keep what it holds. c.store is open, and is closed after an error.
func (c *Control) joinAgain(ctx context.Context) error {
	o := c.options
	if !c.hasOwnCluster() {
		o.Logger.Info("this control has joined before; --join and --token-file are no longer needed")
		return nil
	}
	token, err := o.Replication.JoinToken()
	if err != nil {
		o.Logger.Warn("--join has no effect: this control has a cluster of its own, and the other cluster is unknown without its control token", "error", err)
		return nil
	}
	id := identity.TokenID(token)
	if chosen, err := preshared.Parse(preshared.Control, token); err == nil {
		id = chosen.ID
	}
	if _, known := c.store.Token(id); known || c.ca.HasPin(token) {
		o.Logger.Info("--join has no effect: the control token is of this control's own cluster")
		return nil
	}
	if state := c.describeState(); state != "" {
		err := fmt.Errorf("--join: this control has a cluster of its own, with %s, and changed nothing. To keep its configuration, start it without --join, "+
			"run `pyservectl get config > config.yaml`, and stop it. Then move %s away and start it again with --join and --token-file. "+
			"Apply config.yaml to the joined cluster, and enrol the nodes there", state, o.DataDir)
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
	serverID, err := requestJoin(ctx, o, func() error {
		aside, err := moveAway(o)
		if err == nil {
			o.Logger.Info("moved this control's own, empty cluster away", "to", aside)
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

// hasOwnCluster reports whether this control is the only one and was started without --join. The id of a control that
// has joined contains a slash.
func (c *Control) hasOwnCluster() bool {
	voters := c.store.Replica.Voters()
	return len(voters) == 1 && voters[0] == c.store.Replica.ID() && !strings.Contains(c.store.Replica.ID(), "/")
}

// describeState names what users have stored here; empty: nothing.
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
			parts = append(parts, "the context of "+issued.Name)
		}
	}
	return strings.Join(parts, ", ")
}

// asidePattern names the directories in the data directory that hold a control's own cluster after it has joined another.
const asidePattern = "before-join-*"

// moveAway moves the files of this control's own cluster into a new directory in the data directory. The store is the
// first, so that finishMove can continue after a crash.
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

// finishMove moves the files that belong to a store that was moved away.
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
				return fmt.Errorf("move this control's own cluster away: %w", err)
			}
		}
	}
	return nil
}
