package upstream

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/pyserve/pyserve/config/model"
)

const (
	// fallbackDelay is how long a connect may be pending before another address is tried (RFC 8305 section 5).
	fallbackDelay = 250 * time.Millisecond
	// maxFallbacks limits the other addresses that one stalled connect tests.
	maxFallbacks = 3
)

// stalledError means that a pending connect was abandoned for another address of the same host name.
type stalledError struct{ fallback *Backend }

func (e *stalledError) Error() string {
	return "no response, but " + e.fallback.Endpoint() + " is reachable"
}

// Fallback returns the endpoint for which Open abandoned a connect, or nil if err has another cause. The caller should
// try it next, since the abandoned connect might have succeeded. It shares the failed endpoint's Permit.
func Fallback(err error) *Backend {
	if stalled, ok := errors.AsType[*stalledError](err); ok {
		return stalled.fallback
	}
	return nil
}

// connectOrYield is like connect, but abandons a stalled connect once another address of the host name proves
// reachable. It does not return that address's connection, because the request would count for the wrong endpoint.
func (b *Backend) connectOrYield(ctx context.Context, port uint32) (net.Conn, error) {
	if e := b.endpoint; e == nil || !e.parent.set.feed.isHost() || len(e.parent.Endpoints()) < 2 {
		return b.connect(ctx, port)
	}
	race, cancel := context.WithCancel(ctx)
	defer cancel()
	found := make(chan *Backend, 1)
	timer := time.AfterFunc(fallbackDelay, func() {
		other := b.findFallback(race)
		if found <- other; other != nil {
			cancel()
		}
	})
	conn, err := b.connect(race, port)
	if timer.Stop() {
		return conn, err
	}
	cancel()
	if other := <-found; other != nil && err != nil && ctx.Err() == nil {
		b.endpoint.parent.set.feed.watcher.Refresh()
		return nil, &stalledError{other}
	}
	return conn, err
}

// findFallback returns another usable endpoint that accepts a connection, or nil. It prefers the other address family.
func (b *Backend) findFallback(ctx context.Context) *Backend {
	var others [2][]*Backend // other family, same family
	for _, e := range b.endpoint.parent.Endpoints() {
		switch {
		case e == b || !e.acceptsTraffic() || e.Avoided() || e.Drained() != nil || e.listedAs() != model.EndpointActive:
		case strings.HasPrefix(e.Endpoint(), "[") != strings.HasPrefix(b.Endpoint(), "["):
			others[0] = append(others[0], e)
		default:
			others[1] = append(others[1], e)
		}
	}
	for _, list := range others {
		rand.Shuffle(len(list), func(i, j int) { list[i], list[j] = list[j], list[i] })
	}
	all := slices.Concat(others[:]...)
	conn, i, err := dialStaggered(ctx, min(len(all), maxFallbacks), func(ctx context.Context, i int) (net.Conn, error) {
		if !all[i].reserveConn() {
			return nil, limitError(ctx, all[i].Endpoint())
		}
		conn, err := all[i].dial(ctx, all[i].connect, nil, 0, "")
		return counted(conn, err, all[i].connClosed)
	})
	if err != nil {
		return nil
	}
	conn.Close()
	return all[i]
}

// dialStaggered returns the first connection of n dials, and its index. Each dial starts when an earlier one has
// failed, or fallbackDelay after the previous one.
func dialStaggered(ctx context.Context, n int, dial func(context.Context, int) (net.Conn, error)) (net.Conn, int, error) {
	type result struct {
		conn  net.Conn
		index int
		err   error
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results, best := make(chan result), result{err: errNoEndpoints}
	for started, pending := 0, 0; ; {
		var delay <-chan time.Time
		if i := started; i < n && (i == 0 || ctx.Err() == nil) {
			started, pending, delay = started+1, pending+1, time.After(fallbackDelay)
			go func() {
				conn, err := dial(ctx, i)
				results <- result{conn, i, err}
			}()
		}
		if pending == 0 {
			return best.conn, best.index, best.err
		}
		select {
		case <-delay:
		case r := <-results:
			if pending--; best.err != nil {
				best = r
			} else if r.err == nil {
				r.conn.Close()
			}
			if best.err == nil {
				cancel()
			}
		}
	}
}
