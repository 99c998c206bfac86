package control

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/pyserve/pyserve/config/datafile"
	"github.com/pyserve/pyserve/control/access"
	"github.com/pyserve/pyserve/control/access/identity"
	"github.com/pyserve/pyserve/control/replication/bootstrap"
	"github.com/pyserve/pyserve/control/store"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// firstStartFile exists in the data directory until the first start of a new cluster is complete. Only then are tokens
// registered that the user has chosen: later, a token that the store does not know may be a revoked one.
const firstStartFile = "first-start"

// Files of a control that was started with [Replication.Bootstrap].
const (
	// unsettledFile exists until the cluster has been used, or has enough controls to survive the loss of one.
	unsettledFile = "unsettled"
	// abandonedFile exists when this control has left its cluster, until the next start has moved the files away.
	abandonedFile = "abandoned"
)

// ErrAbandoned means that this control has left its cluster, which had lost its majority before anybody used it. Start again: the
// next start joins or creates another cluster.
var ErrAbandoned = errors.New("this control's cluster was lost before it was used")

// HasCluster reports whether the control with this data directory belongs to a cluster for good.
func HasCluster(dataDir string) bool {
	o := Options{DataDir: dataDir}
	return store.Exists(storeDir(o)) && !hasMarker(o, joiningFile) && !hasMarker(o, unsettledFile)
}

func hasMarker(o Options, name string) bool {
	_, err := os.Stat(filepath.Join(o.DataDir, name))
	return err == nil
}

func removeMarker(o Options, name string) error {
	err := os.Remove(filepath.Join(o.DataDir, name))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// beginFirstStart is called before a new cluster is created. It checks the chosen tokens, so that a wrong one is reported
// before anything exists.
func beginFirstStart(o Options) error {
	for _, kind := range access.TokenFiles {
		if o.PresharedToken == nil {
			break
		}
		token, err := o.PresharedToken(kind)
		switch {
		case err != nil:
			return err
		case token != nil && token.Issued:
			return fmt.Errorf("the %s token was issued by another cluster, and a new cluster needs one that you choose: openssl rand -hex 32", kind)
		}
	}
	return datafile.WriteFile(filepath.Join(o.DataDir, firstStartFile), nil)
}

// prepareBootstrap sets the state that this control reports to the others, and moves away what is left of a cluster that it
// does not belong to any more.
func prepareBootstrap(o Options) error {
	b := o.Replication.Bootstrap
	if b == nil {
		return nil
	}
	exists := store.Exists(storeDir(o))
	// A join that ended before the store was created has left an identity. The next join may be to another cluster.
	leftover := !exists && hasMarker(o, joiningFile) && hasMarker(o, identity.DirectoryName)
	if hasMarker(o, abandonedFile) || leftover {
		aside, err := moveAway(o)
		if err == nil {
			err = errors.Join(removeMarker(o, firstStartFile), removeMarker(o, abandonedFile))
		}
		if err != nil {
			return err
		}
		o.Logger.Info("moved the files of a cluster that is gone away", "to", aside)
		exists = false
	}
	if exists {
		b.SetState(bootstrap.Joining)
	} else {
		b.SetState(bootstrap.Empty)
	}
	return datafile.WriteFile(filepath.Join(o.DataDir, unsettledFile), nil)
}

// findCluster joins the cluster of the other controls, or returns "" if this control must create it.
func findCluster(ctx context.Context, o Options) (serverID string, err error) {
	create, err := o.Replication.Bootstrap.Run(ctx, func(ctx context.Context, member bootstrap.Peer) error {
		at := o
		at.Replication.Join = func(ctx context.Context, m *fleetv1.JoinRequest) (*fleetv1.JoinResponse, error) {
			return o.Replication.JoinMember(ctx, member, m)
		}
		serverID, err = requestJoin(ctx, at, func() error { return nil })
		return err
	})
	if err != nil || !create {
		return serverID, err
	}
	if err := removeMarker(o, joiningFile); err != nil {
		return "", err
	}
	o.Logger.Info("all controls are there and none has a cluster; this one creates it")
	return "", beginFirstStart(o)
}

// abandonAfter is how long a cluster must be without a leader before this control leaves it. An election takes a few seconds.
const abandonAfter = 10 * time.Second

// awaitJoined waits until this control has its vote. It fails with [ErrAbandoned].
func (c *Control) awaitJoined(ctx context.Context) error {
	if c.options.Replication.Bootstrap == nil {
		return c.store.Replica.WaitJoined(ctx)
	}
	for {
		waiting, cancel := context.WithTimeout(ctx, abandonAfter)
		err := c.store.Replica.WaitJoined(waiting)
		cancel()
		if err == nil || ctx.Err() != nil {
			return err
		}
		if err := c.abandonIfLost(ctx); err != nil {
			return err
		}
		c.options.Logger.Info("still waiting for the cluster's data")
	}
}

// abandonIfLost returns [ErrAbandoned] if this control has left its cluster: nothing is stored in it, and no other control
// belongs to one that works.
func (c *Control) abandonIfLost(ctx context.Context) error {
	b := c.options.Replication.Bootstrap
	b.SetState(bootstrap.Joining)
	if c.describeState() != "" || !b.Abandoned(ctx) {
		return nil
	}
	if err := datafile.WriteFile(filepath.Join(c.options.DataDir, abandonedFile), nil); err != nil {
		return err
	}
	return ErrAbandoned
}

// settle runs until the cluster of a first start has been used or tolerates the loss of a control. Until then, the loss of one
// disk may take the majority, and this control must be able to start over with the others.
func (c *Control) settle(ctx context.Context) {
	b := c.options.Replication.Bootstrap
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()
	for led := c.options.Now(); ctx.Err() == nil; {
		if c.describeState() != "" || len(c.store.Replica.Voters()) >= min(3, b.Expect()) {
			b.SetState(bootstrap.Member)
			if err := removeMarker(c.options, unsettledFile); err != nil {
				c.options.Logger.Warn("cannot remove a file of the first start", "error", err)
			}
			return
		}
		if _, ok := c.store.Replica.Leader(); ok {
			led = c.options.Now()
			b.SetState(bootstrap.Member)
		}
		if c.options.Now().Sub(led) >= abandonAfter {
			if err := c.abandonIfLost(ctx); err != nil {
				c.options.Replication.OnBroken(err)
				return
			}
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
		}
	}
}

// BootstrapState returns what this control reports to controls that look for a cluster, and what identifies its process.
func (c *Control) BootstrapState() (state bootstrap.State, instance string) {
	if b := c.options.Replication.Bootstrap; b != nil {
		return b.State(), b.Instance()
	}
	return bootstrap.Member, c.options.Name
}
