package listener

import (
	"context"
	"fmt"
	"time"
)

// drainRetryInterval is the interval between ConnServer.Drain calls while connections remain.
const drainRetryInterval = time.Second

// Drain stops accepting connections and lets the ConnServer drain the open ones, closing any that remain when
// ctx is done. Handshakes in progress may complete within their timeout and are then served. Drain waits for
// all connections except upgraded ones, and returns ctx's error if any were interrupted.
func (l *Listener) Drain(ctx context.Context) error {
	l.drainOnce.Do(func() {
		close(l.draining)
		for i := range l.shards {
			l.shards[i].idleWorkers.close()
		}
		l.server.DisableKeepAlives() // before closing the socket, so that no client keeps a connection to a closed port
		l.socket.Close()             // fails only if it is already closed
	})
	l.accepts.Wait()
	ended := make(chan struct{})
	go func() {
		l.conns.Wait()
		l.workers.Wait()
		for i := range l.shards {
			l.shards[i].parked.stop()
		}
		close(ended)
	}()
	err := l.drainServer(ctx, ended)
	l.limit.remove(l.server)
	if err != nil {
		return fmt.Errorf("drain %s: %w", l.Address(), err)
	}
	return nil
}

// drainServer calls ConnServer.Drain repeatedly. A single call would miss connections that reach the
// ConnServer later: those in a TLS handshake, and those whose goroutine has not run yet.
func (l *Listener) drainServer(ctx context.Context, ended <-chan struct{}) error {
	ticker := time.NewTicker(drainRetryInterval)
	defer ticker.Stop()
	expired := ctx.Done()
	interrupted := l.server.Drain(ctx)
	for {
		select {
		case <-ended:
			return interrupted
		case <-expired:
			expired = nil
			if l.pendingHandshakes.closeAll() > 0 {
				interrupted = ctx.Err()
			}
		case <-ticker.C:
		}
		if err := l.server.Drain(ctx); err != nil {
			interrupted = err
		}
	}
}
