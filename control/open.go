package control

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pyserve/pyserve/cluster/backoff"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/replication"
	"github.com/pyserve/pyserve/control/store"
)

// openStore locks the data directory, joins a cluster if the options request it, and opens the store.
func (c *Control) openStore(ctx context.Context) (err error) {
	o := c.options
	if err := prepareBootstrap(o); err != nil {
		return err
	}
	lock, err := store.Acquire(storeDir(o))
	if err != nil {
		return fmt.Errorf("open store: %w", err)
	}
	serverID, err := joinCluster(ctx, o)
	if err != nil {
		return errors.Join(err, lock.Close())
	}
	if err := c.openStoreAs(ctx, lock, serverID); err != nil || serverID != "" || o.Replication.Join == nil {
		return err
	}
	return c.joinAgain(ctx)
}

// openStoreAs opens the store. serverID is the ID assigned by a join that just completed, or "".
func (c *Control) openStoreAs(ctx context.Context, lock *store.Lock, serverID string) (err error) {
	o := c.options
	so := store.Options{
		Dir: storeDir(o), Name: o.Name, Key: c.openIdentity, Logger: o.Logger, Now: o.Now, Lock: lock,
		Network: c.storeNetwork(), Server: serverID, RaftTimeout: o.Replication.Timeout,
		ForceSingle: o.Replication.ForceSingle, OnDiskHang: o.Replication.OnDiskHang,
		OnBroken: o.Replication.OnBroken, BeforeWrite: o.beforeWrite, Volatile: o.Managed != nil,
	}
	if o.Replication.Peers != nil {
		so.Forward = func(ctx context.Context, leader store.Server, command []byte) error {
			return o.Replication.Peers.Write(ctx, leader, command)
		}
		so.OnNoLeader = func(s *store.Store) (int, error) {
			return replication.NewAnnouncer(c.replicationOptions(s)).SendToOthers(ctx)
		}
	}
	if c.store, err = store.Open(ctx, so); err != nil {
		return err
	}
	c.ca.SetServerID(c.store.Replica.ID())
	return nil
}

// openIdentity opens the cluster's identity and returns the storage encryption keys. It creates a missing
// identity unless used is true, which means that a store already exists.
func (c *Control) openIdentity(used bool) (seal []byte, err error) {
	o := c.options
	c.ca, err = identity.Open(identity.Options{Dir: o.DataDir, MustExist: used, Now: o.Now, Logger: o.Logger})
	if err != nil {
		return nil, err
	}
	return slices.Concat(c.ca.SealKeys()...), nil
}

// prepareDataDir finishes a join and creates the admin context and the token files.
func (c *Control) prepareDataDir(ctx context.Context) error {
	joining := hasMarker(c.options, joiningFile)
	if err := c.awaitJoined(ctx); err != nil {
		return err
	}
	if err := c.epochs.BeginAtStart(ctx, c.options.Replication.ForceSingle); err != nil {
		return err
	}
	if err := removeMarker(c.options, joiningFile); err != nil {
		return err
	}
	if err := c.admin.Init(); err != nil {
		return err
	}

	// A new control node has no token files yet, so it waits through an election. A restarted one
	// does not, because the outage may be long and its nodes need it.
	deadline := time.Now()
	if joining {
		deadline = deadline.Add(joinRetryLimit)
	}
	err := c.ensureTokenFiles(ctx)
	for errors.Is(err, store.ErrNotLeader) && time.Now().Before(deadline) {
		if err := backoff.Sleep(ctx, joinRetryDelay); err != nil {
			return err
		}
		err = c.ensureTokenFiles(ctx)
	}
	if errors.Is(err, store.ErrNotLeader) && c.Leadership.Replicated() {
		c.Tokens.DeferFiles()
		return nil
	}
	if err != nil {
		return err
	}
	return removeMarker(c.options, firstStartFile)
}

// ensureTokenFiles returns [store.ErrNotLeader] if there is no leader. The local store may then lack
// the tokens in the files.
func (c *Control) ensureTokenFiles(ctx context.Context) error {
	if len(c.store.Replica.Voters()) > 1 && !c.awaitCaughtUp(ctx) {
		return store.ErrNotLeader
	}
	return c.Tokens.EnsureFiles(ctx)
}

// catchUpTimeout is the maximum time Start waits for the leader's latest writes.
const catchUpTimeout = 5 * time.Second

// awaitCaughtUp waits until the store holds every committed write. It returns false if there is no leader.
func (c *Control) awaitCaughtUp(ctx context.Context) bool {
	for deadline := time.Now().Add(catchUpTimeout); !c.store.Replica.CaughtUp(); time.Sleep(10 * time.Millisecond) {
		if _, ok := c.store.Replica.Leader(); !ok || ctx.Err() != nil || time.Now().After(deadline) {
			return false
		}
	}
	return true
}
