package node

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// ErrStopping is returned once Stop has been called.
var ErrStopping = errors.New("the node is stopping")

const (
	// quietPeriod replaces the shutdown delay once a node has been draining for longer than that delay. The
	// ports may close when no connection has opened or closed for quietPeriod.
	quietPeriod = time.Second
	// pollInterval is the interval at which a stopping node checks for remaining clients.
	pollInterval = 50 * time.Millisecond
)

// Drain moves clients to other nodes while this node keeps running. Ready becomes false, every response
// closes its connection, and HTTP/2 clients are sent GOAWAY. Tunnels are closed evenly over the given
// duration, paced by Options.PeerCapacity; see [tunnel.Set.Drain].
//
// New connections are still served, because some clients have not noticed the drain and others have no other
// node. Generations can still be applied. Drain does not wait, and a second call reschedules the remaining
// tunnels. The only possible error is ErrStopping.
func (n *Node) Drain(over time.Duration) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.stopping.Load() {
		return ErrStopping
	}
	if !n.draining.Swap(true) {
		n.drainingSince = time.Now()
		n.logger.Info("draining", "tunnels", n.tunnels.Len(), "over", over)
	}
	n.goAway()
	n.tunnels.Drain(over, n.loggedPeerCapacity())
	n.signal()
	return nil
}

// Undrain cancels a Drain, leaving the remaining tunnels open. The only possible error is ErrStopping.
func (n *Node) Undrain() error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.stopping.Load() {
		return ErrStopping
	}
	if !n.draining.Swap(false) {
		return nil
	}
	n.logger.Info("no longer draining")
	n.tunnels.Undrain()
	n.signal()
	return nil
}

// Load returns the number of in-flight requests and open tunnels.
func (n *Node) Load() *fleetv1.Load {
	load := &fleetv1.Load{Requests: n.meter.RequestsInFlight(), Tunnels: uint64(n.tunnels.Len())}
	load.NoRoom = load.Tunnels > 0 && n.draining.Load() && n.peerCapacity != nil && n.peerCapacity() <= 0
	return load
}

// loggedPeerCapacity wraps Options.PeerCapacity to warn once per drain when capacity runs out.
func (n *Node) loggedPeerCapacity() func() int {
	if n.peerCapacity == nil {
		return nil
	}
	var warn sync.Once
	return func() int {
		capacity := n.peerCapacity()
		if capacity <= 0 {
			warn.Do(func() {
				n.logger.Warn("the other nodes have no capacity for more tunnels; "+
					"keeping them open until there is capacity or the drain ends",
					"tunnels", n.tunnels.Len())
			})
		}
		return capacity
	}
}

// Capacity returns the number of additional tunnels the node can accept, at two file descriptors each. It is
// 0 if the node is not serving.
func (n *Node) Capacity() int {
	if n.live.Load() == nil {
		return 0
	}
	return n.limit.Free()
}

// AtConnectionLimit returns the connection limit if a client had to wait in the last ten seconds, and 0
// otherwise.
func (n *Node) AtConnectionLimit() (limit int) {
	if n.live.Load() != nil && n.limit.Reached() {
		return n.limit.Max()
	}
	return 0
}

// goAway sends GOAWAY on all listeners. It must be called with mu held, after Draining has become true.
func (n *Node) goAway() {
	if live := n.live.Load(); live != nil {
		for _, s := range live.services {
			s.port.GoAway()
			if s.http3 != nil {
				s.http3.GoAway()
			}
		}
	}
}

// MaxStopTime returns the maximum duration of Stop under the live generation's server.timeouts.
func (n *Node) MaxStopTime() time.Duration {
	t := n.live.Load().clientTimeouts()
	return t.ShutdownDelay + t.Drain
}

// Stop drains the node and releases its resources:
//
//  1. Ready becomes false and clients are asked to move. Ports stay open for server.timeouts.shutdown_delay.
//  2. Ports are closed. Requests and tunnels get server.timeouts.drain, while WebSockets are closed
//     gradually.
//  3. The remaining connections are closed.
//
// Step 1 takes at most a quarter of ctx's time, and step 2 ends when ctx is done. Stop returns an error if
// requests were interrupted. Later calls wait for the first and return nil.
func (n *Node) Stop(ctx context.Context) error {
	if !n.beginStop() {
		<-n.stopped
		return nil
	}
	defer close(n.stopped)
	live := n.live.Load()
	if live != nil && !n.replaced.Load() {
		n.awaitShutdownDelay(ctx, live)
	}
	ctx, cancel := context.WithTimeout(ctx, live.clientTimeouts().Drain)
	defer cancel()
	return n.finishStop(ctx, live, n.startPortDrain(ctx, live))
}

// portDrain tracks the draining of all listeners, including removed ones.
type portDrain struct {
	done chan struct{} // closed when all connections are closed
	err  error         // set before done is closed
}

// startPortDrain closes the ports. Connections that remain when ctx is done are closed. live may be nil.
func (n *Node) startPortDrain(ctx context.Context, live *Generation) *portDrain {
	d := &portDrain{done: make(chan struct{})}
	go func() {
		defer close(d.done)
		if live != nil {
			d.err = live.drainPorts(ctx)
		}
		n.oldListeners.Wait()
	}()
	return d
}

// finishStop closes the tunnels within ctx's deadline, waits for the ports, and releases everything.
func (n *Node) finishStop(ctx context.Context, live *Generation, ports *portDrain) error {
	stop := context.AfterFunc(ctx, n.endLifetime)
	defer stop()
	if ended := n.tunnels.CloseAfter(ctx, ports.done); ended > 0 {
		n.logger.Info("closed tunnels", "tunnels", ended)
	}
	<-ports.done
	if live != nil {
		n.live.Store(nil)
		for _, s := range live.services {
			s.port.serving.Store(nil)
		}
		live.unpin()
	}
	n.proxy.StopDetached()
	n.generations.Wait()
	n.close()
	n.signal()
	return ports.err
}

// beginStop marks the node as stopping, after which no generation can be prepared or applied. It returns
// false if Stop was already called.
func (n *Node) beginStop() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.stopping.Swap(true) {
		return false
	}
	if n.prepared != nil {
		n.discardPrepared()
	}
	n.goAway()
	n.signal()
	return true
}

// awaitShutdownDelay gives load balancers time to notice that the node is not ready. It returns early if the
// node never had a client. If the node has already been draining for the whole delay, a quietPeriod is
// enough.
func (n *Node) awaitShutdownDelay(ctx context.Context, g *Generation) {
	delay := g.clientTimeouts().ShutdownDelay
	end := time.Now().Add(delay)
	if deadline, ok := ctx.Deadline(); ok {
		if quarter := time.Now().Add(time.Until(deadline) / 4); quarter.Before(end) {
			end = quarter
		}
	}
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for now := time.Now(); now.Before(end) && n.expectsClients(g, now, delay); now = time.Now() {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// expectsClients reports whether a stopping node may still receive clients.
func (n *Node) expectsClients(g *Generation, now time.Time, delay time.Duration) bool {
	last := g.lastClient()
	if n.draining.Load() && now.Sub(n.drainingSince) >= delay {
		return n.hasClients(g) || now.Sub(last) < min(quietPeriod, delay)
	}
	return !last.IsZero() || n.hasClients(g)
}

// hasClients reports whether clients are connected. Idle connections do not count during a drain, since their
// clients were told not to reuse them.
func (n *Node) hasClients(g *Generation) bool {
	if n.draining.Load() {
		return n.meter.RequestsInFlight() > 0 || n.tunnels.Len() > 0
	}
	return n.tunnels.Len() > 0 || slices.ContainsFunc(g.services, func(s *service) bool { return s.connections() > 0 })
}

// lastClient returns when a client last opened or closed a connection, or the zero Time.
func (g *Generation) lastClient() (last time.Time) {
	for _, s := range g.services {
		if at := s.port.LastClient(); at.After(last) {
			last = at
		}
		if s.http3 != nil && s.http3.LastClient().After(last) {
			last = s.http3.LastClient()
		}
	}
	return last
}

// drainPorts drains all listeners concurrently.
func (g *Generation) drainPorts(ctx context.Context) error {
	failures := make([]error, 2*len(g.services))
	var draining sync.WaitGroup
	for i, s := range g.services {
		draining.Go(func() { failures[2*i] = s.port.Drain(ctx) })
		if s.http3 != nil {
			draining.Go(func() { failures[2*i+1] = s.http3.Drain(ctx) })
		}
	}
	draining.Wait()
	return errors.Join(failures...)
}
