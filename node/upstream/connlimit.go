package upstream

import (
	"context"
	"errors"
	"math"
	"net"
	"sync/atomic"
	"syscall"
	"time"
)

const (
	// retryOpen is the time between two attempts of a waiting Open to get a connection slot.
	retryOpen = 10 * time.Millisecond
	// maxShare bounds the connections of one backend to a multiple of the free ones. A single busy backend gets 8/9 of all
	// connections. If it hangs, the last ninth remains for the others. A backend without others gets all.
	maxShare = 8
)

// dialWithin is dialAs within Options.MaxConns. At the limit, or if the process has no file descriptor left, it closes idle connections
// of any backend, and waits up to the connect timeout for others to close. If there is still no room the error is EMFILE, for which
// [IsLocal] returns true. The caller counts each returned connection out with connClosed.
func (b *Backend) dialWithin(ctx context.Context, as Identity) (net.Conn, error) {
	retry := func() bool { return b.reserveConn() || b.conns.closeOldest() && b.reserveConn() }
	if !b.reserveConn() && !b.registry.await(ctx, b.awaiting, retry) {
		return nil, limitError(ctx, b.Address())
	}
	conn, err := b.dialAs(ctx, as)
	if errors.Is(err, syscall.EMFILE) && b.registry.closeIdle(true) {
		conn, err = b.dialAs(ctx, as)
	}
	if err != nil {
		b.connClosed()
	}
	return conn, err
}

// reserveConn counts one more connection, unless the registry's limit or the backend's share of it is reached.
func (b *Backend) reserveConn() bool {
	r, share := b.registry, int64(0)
	if r.several.Load() {
		share = maxShare
	}
	return reserve(&r.open, &b.open, int64(r.options.MaxConns), share)
}

// reserve increments total and own, unless total has reached limit, or own has reached share times the free slots. A limit or share of 0
// does not apply. Concurrent calls may exceed the share by a few, but never the limit.
func reserve(total, own *atomic.Int64, limit, share int64) bool {
	for {
		n := total.Load()
		if limit > 0 && (n >= limit || share > 0 && own.Load() >= share*(limit-n)) {
			return false
		}
		if total.CompareAndSwap(n, n+1) {
			own.Add(1)
			return true
		}
	}
}

// connClosed counts out a connection that reserveConn has counted.
func (b *Backend) connClosed() {
	b.open.Add(-1)
	b.registry.open.Add(-1)
}

// await calls retry until it succeeds, ctx ends or the connect timeout has passed. Only the caller that holds the slot of awaiting
// retries, and the others wait in line: with hundreds of them, the timers alone would cost too much CPU.
func (r *Registry) await(ctx context.Context, awaiting chan struct{}, retry func() bool) bool {
	ctx, cancel := context.WithTimeout(ctx, r.options.ConnectTimeout)
	defer cancel()
	select {
	case awaiting <- struct{}{}:
		defer func() { <-awaiting }()
	case <-ctx.Done():
		return false
	}
	tick := time.NewTicker(retryOpen)
	defer tick.Stop()
	for {
		r.makeRoom()
		if retry() {
			return true
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return false
		}
	}
}

// makeRoom closes idle connections. After a call that found none, it does nothing for retryOpen: looking for them locks every backend,
// which would cost too much CPU if each waiting request did it.
func (r *Registry) makeRoom() {
	now, next := r.sweeper.current(), r.nextLook.Load()
	if now < next || !r.nextLook.CompareAndSwap(next, now+int64(retryOpen)) {
		return
	}
	// Only once a second, or a hanging backend would cost a healthy service a new connection for each request.
	if next := r.nextServiceLook.Load(); now >= next && r.nextServiceLook.CompareAndSwap(next, now+int64(time.Second)) {
		r.options.CloseIdleServices()
	}
	if r.closeIdle(r.open.Load() >= int64(r.options.MaxConns)) {
		r.nextLook.Store(0)
	}
}

// closeIdle closes all connections that have been idle for a second. If there are none and all is set, it closes every idle connection.
// It reports whether it closed any.
func (r *Registry) closeIdle(all bool) (closed bool) {
	backends := r.appendBackends(nil)
	limits := []int64{r.sweeper.now.Load() - int64(time.Second), math.MaxInt64}
	if !all {
		limits = limits[:1]
	}
	for _, limit := range limits {
		for _, b := range backends {
			closed = b.conns.expire(limit, limit) > 0 || closed
			closed = b.expireShared(limit) || closed
		}
		if closed {
			break
		}
	}
	return closed
}
