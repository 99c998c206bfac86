package node

import (
	"context"
	"errors"
	"time"

	"github.com/pyserve/pyserve/node/downstream/connserver"
)

// maxCloseInterval is the maximum interval between tunnel closes in Retire.
const maxCloseInterval = 100 * time.Millisecond

// Retire is like Stop, for a node that another process has replaced. It closes the ports immediately and gives
// requests up to server.timeouts.drain to finish. Tunnels that could not be handed over stay open for at most
// the duration keep, and are then closed evenly over a period no longer than server.timeouts.drain. If ctx is
// done earlier, the tunnels are closed as in Stop.
//
// Retire returns an error if requests were interrupted.
func (n *Node) Retire(ctx context.Context, keep time.Duration) error {
	return n.shutDown(func(s *shutdown) error { return s.retire(ctx, keep) })
}

func (s *shutdown) retire(ctx context.Context, keep time.Duration) error {
	n, live := s.node, s.live
	drain := live.clientTimeouts().Drain
	needsVerdicts := live != nil && live.closesUnhealthy
	if needsVerdicts {
		n.prober.SetMembers(nil) // votes now go to the new process, so probe alone
	}
	// The ports drain without a deadline, because HTTP/2 and HTTP/3 connections must outlive the tunnels in
	// their streams.
	s.closePorts(n.lifetime)
	idle := make(chan struct{}) // closed when no request remains that could become a tunnel
	var interrupted error
	n.background.Go(func() {
		defer close(idle)
		timer := time.NewTimer(drain)
		defer timer.Stop()
		select {
		case <-s.drained:
		case <-timer.C:
			if n.meter.RequestsInFlight() > 0 {
				interrupted = context.DeadlineExceeded
			}
			live.cutRequests()
		}
		if !needsVerdicts {
			n.prober.Close() // no more backends will be selected
		}
	})
	if kept := n.tunnels.Len(); kept > 0 {
		n.logger.Info("waiting for the remaining tunnels, which cannot be handed over", "tunnels", kept, "handover_timeout", keep)
	}
	s.awaitTunnels(ctx, keep, idle)
	if left := n.tunnels.Len(); left > 0 && ctx.Err() == nil {
		over := min(drain, time.Duration(left)*maxCloseInterval)
		n.logger.Info("handover timeout: closing the remaining tunnels", "tunnels", left, "over", over)
		n.tunnels.Drain(over, nil)
		s.awaitTunnels(ctx, over, idle)
	}
	closing, cancel := context.WithTimeout(context.Background(), drain)
	defer cancel()
	err := s.finish(closing)
	<-idle
	return errors.Join(interrupted, err)
}

// awaitTunnels waits until idle is closed and no tunnels remain, limit passes, or ctx is done.
func (s *shutdown) awaitTunnels(ctx context.Context, limit time.Duration, idle <-chan struct{}) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	select {
	case <-idle:
	case <-ctx.Done():
	}
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for s.node.tunnels.Len() > 0 && ctx.Err() == nil {
		select {
		case <-tick.C:
		case <-ctx.Done():
		}
	}
}

// cutRequests interrupts the requests on all listeners. Tunnels are not affected.
func (g *Generation) cutRequests() {
	for _, s := range g.services {
		s.port.server.CutRequests()
		if s.http3 != nil {
			s.http3.Server.(*connserver.Server).CutRequests()
		}
	}
}
