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
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/replication/bootstrap"
	"github.com/pyserve/pyserve/control/store"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// firstStartFile marks the data directory until a new cluster's first start completes. Pre-shared tokens are
// registered only while it exists, because afterwards an unknown token may have been revoked.
const firstStartFile = "first-start"

// Marker files for [Replication.Bootstrap].
const (
	// unsettledFile exists until the cluster has been used or can survive the loss of a control node.
	unsettledFile = "unsettled"
	// abandonedFile is created when a cluster is abandoned, and removed once the next start has moved the
	// cluster's files aside.
	abandonedFile = "abandoned"
)

// ErrAbandoned means that this control node has left a cluster that lost its quorum before it was ever used.
// The caller should restart to join or create another cluster.
var ErrAbandoned = errors.New("cluster lost quorum before its first use")

// HasCluster reports whether the data directory permanently belongs to a cluster.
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

// beginFirstStart prepares to create a cluster. It validates the pre-shared tokens before anything is
// written.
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
			return fmt.Errorf("%s token was issued by another cluster; "+
				"a new cluster requires a pre-shared token (openssl rand -hex 32)", kind)
		}
	}
	return datafile.WriteFile(filepath.Join(o.DataDir, firstStartFile), nil)
}

// prepareBootstrap sets the state reported to peers and moves aside any files left by a former cluster.
func prepareBootstrap(o Options) error {
	b := o.Replication.Bootstrap
	if b == nil {
		return nil
	}
	exists := store.Exists(storeDir(o))
	// An interrupted join may have left an identity, and the next join may be to a different cluster.
	leftover := !exists && hasMarker(o, joiningFile) && hasMarker(o, identity.DirectoryName)
	if hasMarker(o, abandonedFile) || leftover {
		aside, err := moveAway(o)
		if err == nil {
			err = errors.Join(removeMarker(o, firstStartFile), removeMarker(o, abandonedFile))
		}
		if err != nil {
			return err
		}
		o.Logger.Info("moved the previous cluster's files aside", "to", aside)
		exists = false
	}
	if exists {
		b.SetState(bootstrap.Joining)
	} else {
		b.SetState(bootstrap.Empty)
	}
	return datafile.WriteFile(filepath.Join(o.DataDir, unsettledFile), nil)
}

// findCluster joins the peers' cluster and returns this control node's server ID. It returns "" if this control
// node must create the cluster.
func findCluster(ctx context.Context, o Options) (serverID string, err error) {
	create, err := o.Replication.Bootstrap.Run(ctx, func(ctx context.Context, member bootstrap.Peer) error {
		join := func(ctx context.Context, m *fleetv1.JoinRequest) (*fleetv1.JoinResponse, error) {
			return o.Replication.JoinMember(ctx, member, m)
		}
		serverID, err = requestJoin(ctx, o, join, func() error { return nil })
		return err
	})
	if err != nil || !create {
		return serverID, err
	}
	if err := removeMarker(o, joiningFile); err != nil {
		return "", err
	}
	o.Logger.Info("all expected control nodes are present; bootstrapping a new cluster")
	return "", beginFirstStart(o)
}

// abandonAfter returns the time without a leader before an unused cluster is abandoned.
func (c *Control) abandonAfter() time.Duration { return 2 * c.Leadership.ElectionWait() }

// awaitJoined waits until this control node is a voter. It may return [ErrAbandoned].
func (c *Control) awaitJoined(ctx context.Context) error {
	if c.options.Replication.Bootstrap == nil {
		return c.store.Replica.WaitJoined(ctx)
	}
	for {
		waiting, cancel := context.WithTimeout(ctx, c.abandonAfter())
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

// abandonIfLost leaves the cluster and returns [ErrAbandoned] if the store is unused and no peer belongs to a
// working cluster.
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

// settle monitors a new cluster until the cluster has been used or can survive the loss of a control node. Until
// then, losing one disk can break the quorum, and this control node must be able to bootstrap again with its
// peers.
func (c *Control) settle(ctx context.Context) {
	b := c.options.Replication.Bootstrap
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()
	for led := c.options.Now(); ctx.Err() == nil; {
		if c.describeState() != "" || len(c.store.Replica.Voters()) >= min(3, b.Expect()) {
			b.SetState(bootstrap.Member)
			if err := removeMarker(c.options, unsettledFile); err != nil {
				c.options.Logger.Warn("cannot remove the bootstrap marker file", "error", err)
			}
			return
		}
		if _, ok := c.store.Replica.Leader(); ok {
			led = c.options.Now()
			b.SetState(bootstrap.Member)
		}
		if c.options.Now().Sub(led) >= c.abandonAfter() {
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

// BootstrapState returns the state and instance ID reported to bootstrapping peers.
func (c *Control) BootstrapState() (state bootstrap.State, instance string) {
	if b := c.options.Replication.Bootstrap; b != nil {
		return b.State(), b.Instance()
	}
	return bootstrap.Member, c.options.Name
}
