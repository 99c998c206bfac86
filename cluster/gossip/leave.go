package gossip

import (
	"context"
	"fmt"
	"slices"
	"time"
)

const (
	// spreadRounds is the delay, in gossip intervals, between the final metadata and memberlist's leave message.
	// The leave message carries no metadata, evicts the metadata from peers' queues, and makes receivers reject
	// later metadata. In clusters of 10 to 30 members, one member in 1,000 misses the metadata with a
	// three-round delay, versus one in 50 with no delay.
	spreadRounds = 3
	// leaveRounds is the time allowed for the leave message, in gossip intervals, before members are notified
	// directly. It suffices unless memberlist's queue lost the message, there are ten or more members, or a
	// single peer must receive all four transmissions.
	leaveRounds = 2
	// maxDirectNotifications is the number of concurrent direct notifications.
	maxDirectNotifications = 3
)

// Leave announces the final metadata and a graceful departure, and waits until some members are notified or ctx
// is done. It takes up to five gossip intervals, or ten if an Announce call is in progress, and returns
// immediately if there are no peers. It must not be called after Shutdown.
func (g *Gossip) Leave(ctx context.Context, metadata []byte) error {
	err := g.announceLeaving(ctx, metadata)
	if err == nil && g.list.Leave(leaveRounds*g.interval) != nil {
		err = g.notifyDirectly(ctx)
	}
	if err != nil {
		return fmt.Errorf("cannot notify the other members of the shutdown: %w", err)
	}
	return nil
}

// announceLeaving spreads the final metadata. It also notifies some members directly, because the queue may
// lose the metadata and members ignore it after the leave message.
func (g *Gossip) announceLeaving(ctx context.Context, metadata []byte) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	// Queue the metadata without waiting for it to be sent; the wait follows below.
	if err := g.announce(ctx, metadata, time.Nanosecond, 1); err != nil {
		return err
	}
	if g.Alone() {
		return nil
	}
	spread, cancel := context.WithTimeout(ctx, spreadRounds*g.interval)
	defer cancel()
	if err := g.notifyDirectly(spread); err != nil {
		g.options.Logger.Debug("cannot notify any member of the shutdown directly", "reason", err)
	}
	<-spread.Done()
	return ctx.Err()
}

// notifyDirectly exchanges member lists with a few peers at a time until one exchange succeeds or ctx is
// done. Shutdown must follow to abort the remaining exchanges.
func (g *Gossip) notifyDirectly(ctx context.Context) (err error) {
	for some := range slices.Chunk(g.others(), maxDirectNotifications) {
		if err = g.joinAny(ctx, some); err == nil || ctx.Err() != nil {
			break
		}
	}
	return err
}

// Shutdown closes the sockets, aborts running Joins, and waits for a running Receive or Merge. It does not
// wait for memberlist's current probe, which finishes harmlessly within a few probe intervals. Later calls
// are no-ops.
func (g *Gossip) Shutdown() error {
	g.log.close()
	g.stop()
	g.stopDelivery()
	defer g.delivering.Wait()
	defer g.joins.Wait()
	if err := g.list.Shutdown(); err != nil {
		return fmt.Errorf("cannot stop gossip: %w", err)
	}
	return nil
}
