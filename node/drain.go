package node

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// ErrStopping is returned after Stop was called, which cannot be undone.
var ErrStopping = errors.New("the node is stopping")

const (
	// quietPeriod replaces the shutdown delay of a node that has been draining for as long as that delay: it may close its port when no
	// client has opened or closed a connection for this long.
	quietPeriod = time.Second
	// pollInterval is the time between two checks of that condition.
	pollInterval = 50 * time.Millisecond
)

// Drain moves clients to other nodes while this node keeps running. Ready returns false from now on. Every response asks the client
// to close its connection; HTTP/2 clients get a GOAWAY frame. Tunnels are closed at equal intervals over the given time, WebSockets
// with a Close frame. Tunnels for which the other nodes have no capacity (Options.PeerCapacity) stay open until there is some, or
// until the last tenth of the time.
//
// New connections are still served, because some clients do not know about the drain yet, and others have no other node. Their tunnels
// end when the time is nearly over; those that start some seconds after it stay until Stop. Generations can still be applied. Drain
// does not wait. A second call sets a new time for the remaining tunnels. The error is ErrStopping.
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

// Undrain cancels a Drain. Tunnels that are still open continue. The error is ErrStopping.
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

// Load returns the requests and tunnels in progress, for which a drain waits.
func (n *Node) Load() *fleetv1.Load {
	load := &fleetv1.Load{Requests: n.meter.RequestsInFlight(), Tunnels: uint64(n.tunnels.Len())}
	load.NoRoom = load.Tunnels > 0 && n.draining.Load() && n.peerCapacity != nil && n.peerCapacity() <= 0
	return load
}

// loggedPeerCapacity returns Options.PeerCapacity, with one warning for each drain that has to wait for capacity.
func (n *Node) loggedPeerCapacity() func() int {
	if n.peerCapacity == nil {
		return nil
	}
	var warn sync.Once
	return func() int {
		capacity := n.peerCapacity()
		if capacity <= 0 {
			warn.Do(func() {
				n.logger.Warn("the other nodes have no capacity for more tunnels; keeping tunnels open until they have, or until the drain ends",
					"tunnels", n.tunnels.Len())
			})
		}
		return capacity
	}
}

// Capacity returns how many more tunnels the node can accept. File descriptors limit it; each tunnel takes two. 0 if the node serves
// nothing.
func (n *Node) Capacity() int {
	if n.live.Load() == nil {
		return 0
	}
	return n.limit.Free()
}

// AtConnectionLimit returns the limit of client connections if it made a client wait in the last ten seconds, and otherwise 0.
func (n *Node) AtConnectionLimit() (limit int) {
	if n.live.Load() != nil && n.limit.Reached() {
		return n.limit.Max()
	}
	return 0
}

// goAway must be called with mu held, after Draining has become true.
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

// MaxStopTime returns the longest time that Stop takes, as set by server.timeouts of the live generation.
func (n *Node) MaxStopTime() time.Duration {
	t := n.live.Load().clientTimeouts()
	return t.ShutdownDelay + t.Drain
}

// Stop drains the node and releases everything:
//
//  1. Ready returns false, and clients are asked to move to other nodes. The port stays open for
//     server.timeouts.shutdown_delay, but at most for a quarter of ctx's time. See awaitShutdownDelay.
//  2. The port is closed. Requests and tunnels may continue for server.timeouts.drain, or until ctx ends. Meanwhile WebSockets are
//     closed gradually, with a Close frame to both sides.
//  3. The remaining connections are closed.
//
// The error means that requests were interrupted. Later calls wait for the first one and return nil.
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

// portDrain is the drain of all listeners, including removed ones.
type portDrain struct {
	done chan struct{} // closed when all connections have ended
	err  error         // set before done is closed
}

// startPortDrain closes the ports. Connections that remain when ctx ends are closed. live may be nil.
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
	n.generations.Wait()
	n.close()
	n.signal()
	return ports.err
}

// beginStop returns false if Stop was called before. Afterwards no generation can be prepared or applied.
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

// awaitShutdownDelay waits for the shutdown delay, in which load balancers notice that the node is not ready. It returns earlier if the
// node has had no client at all: then no load balancer uses it. If the node has been draining for as long as the delay, load balancers
// have noticed, and a quietPeriod without an opened or closed connection is enough.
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

// expectsClients reports whether further clients may come to a stopping node.
func (n *Node) expectsClients(g *Generation, now time.Time, delay time.Duration) bool {
	last := g.lastClient()
	if n.draining.Load() && now.Sub(n.drainingSince) >= delay {
		return n.hasClients(g) || now.Sub(last) < min(quietPeriod, delay)
	}
	return !last.IsZero() || n.hasClients(g)
}

// hasClients reports whether clients are connected. If the node was already draining, idle connections do not count: their clients were
// asked not to use them again.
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

// drainPorts drains all listeners at the same time.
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
