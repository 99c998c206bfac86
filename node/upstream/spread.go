package upstream

import (
	"bytes"
	"context"
	"errors"
	"math"
	"time"

	"github.com/pyserve/pyserve/node/pausable"
)

const (
	// busyStreams is the number of streams at which requests prefer another HTTP/2 connection. Below it, requests
	// gain more from sharing writes than they lose to the connection's lock.
	busyStreams = 64
	// extraDialPause is the minimum time between extra dials, in case the server closes each new connection.
	extraDialPause = 20 * time.Millisecond
	// extraDialBackoff is the time between a failed extra dial and the next one.
	extraDialBackoff = 10 * time.Second
)

var errChoseHTTP1 = errors.New("backend selected HTTP/1.1")

// spreads reports whether streams are spread over several connections before the server's stream limit requires it.
// A PROXY protocol header already gives each client its own connection.
func (b *Backend) spreads(as Identity) bool {
	return b.registry.parallelConns > 1 && b.shared.maxStreams.Load() > busyStreams && as.ProxyHeader == ""
}

// preferredConn returns the oldest connection that is not busy, so that surplus connections expire. If all are busy,
// it returns the least busy one with capacity, or nil, and reports whether another connection is allowed. It takes no
// lock, so the connection may turn out to be unusable.
func (b *Backend) preferredConn(as Identity) (best *sharedConn, wantsMore bool) {
	least := b.shared.maxStreams.Load()
	left := b.registry.parallelConns
	for _, c := range b.shared.conns() {
		if !c.key.matches(as) || c.unusable.Load() {
			continue
		}
		streams := c.streams.Load()
		if streams < busyStreams {
			return c, false
		}
		if streams < least {
			best, least = c, streams
		}
		if left--; left == 0 {
			return best, false
		}
	}
	return best, true
}

// dialIfBusy starts an extra dial if all connections were busy when stream was opened. No request waits for the
// dial, and its failure does not count against the backend. idle is the new connection's idle timeout, as in Keep.
func (b *Backend) dialIfBusy(stream *Conn, as Identity, idle time.Duration) {
	if stream.stream.Concurrency() <= busyStreams || idle < 0 || !b.spreads(as) {
		return
	}
	if _, wantsMore := b.preferredConn(as); !wantsMore {
		return
	}

	// An optional connection must not displace idle connections, or take a slot that a request needs.
	r := b.registry
	if limit := int64(r.options.MaxConns); limit > 0 && r.open.Load() >= limit/2 {
		return
	}
	next := b.shared.nextExtraDial.Load()
	if r.sweeper.current() < next || !b.shared.nextExtraDial.CompareAndSwap(next, math.MaxInt64) {
		return
	}
	b.startExtraDial(Identity{Name: bytes.Clone(as.Name), Accepted: as.Accepted, offer: stream.on.offer}, idle)
}

func (b *Backend) startExtraDial(as Identity, idle time.Duration) {
	r := b.registry
	ctx, cancel := pausable.WithTimeout(Unobserved(context.Background()), r.options.ConnectTimeout)
	r.finishInBackground(cancel, func() {
		defer cancel()
		pause := extraDialPause
		if err := b.dialExtra(ctx, as, idle); err != nil {
			r.options.Logger.Debug("cannot open another HTTP/2 connection", "endpoint", b.Endpoint(), "error", err)
			pause = extraDialBackoff
		}
		b.shared.nextExtraDial.Store(r.sweeper.current() + int64(pause))
	})
}

// dialExtra adds an idle HTTP/2 connection.
func (b *Backend) dialExtra(ctx context.Context, as Identity, idle time.Duration) error {
	c, err := b.dialShared(ctx, as)
	if err != nil {
		return err
	}

	b.conns.dialStarted() // balances Close or Keep; the dial itself is no request, so drains do not wait for it
	if !c.IsStream() {
		c.Close()
		return errChoseHTTP1
	}
	c.Keep(idle)
	return nil
}
