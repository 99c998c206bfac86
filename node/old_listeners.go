package node

import (
	"context"
	"log/slog"
	"sync"
)

// oldListeners drains the sockets of removed and moved listeners in the background, without a timeout.
type oldListeners struct {
	logger   *slog.Logger
	draining sync.WaitGroup
}

// drain starts draining the old generation's sockets that the next generation has not taken over. Connections
// that remain when ctx is done are closed. It must be called before old is unpinned, and with Node.mu held so
// that Stop does not miss the drain.
func (o *oldListeners) drain(ctx context.Context, old, next *Generation) {
	for _, s := range old.services {
		successor := next.onPort(s.port)
		var pinned *Generation
		if successor == nil {
			pinned = old // next has no routes for the port's remaining clients
		}
		if s.http3 != nil && (successor == nil || successor.http3 != s.http3) {
			s.http3.StopAccepting()
			o.start(ctx, s.http3, pinned, "closed the remaining HTTP/3 connections of an old listener")
		}
		if successor == nil {
			o.start(ctx, s.port, pinned, "closed the remaining connections of an old listener")
		}
	}
}

// drainer is a TCP or HTTP/3 listener.
type drainer interface {
	Address() string
	Drain(context.Context) error
}

// start drains l in the background. If g is non-nil, it stays pinned until the drain ends. start logs message if
// connections had to be closed.
func (o *oldListeners) start(ctx context.Context, l drainer, g *Generation, message string) {
	if g != nil {
		g.pin()
	}
	o.draining.Go(func() {
		if g != nil {
			defer g.unpin()
		}
		if err := l.Drain(ctx); err != nil {
			o.logger.Info(message, "address", l.Address(), "error", err)
		}
	})
}

// wait blocks until all old listeners are drained.
func (o *oldListeners) wait() { o.draining.Wait() }
