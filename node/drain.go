package node

import (
	"errors"
	"sync"
	"time"

	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// ErrStopping is returned once Stop has been called.
var ErrStopping = errors.New("the node is stopping")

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
	n.live.Load().goAway()
	n.tunnels.Drain(over, n.loggedPeerCapacity())
	n.changed.signal()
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
	n.logger.Info("drain canceled")
	n.tunnels.Undrain()
	n.changed.signal()
	return nil
}

// Load returns the number of in-flight requests and open tunnels.
func (n *Node) Load() *fleetv1.Load {
	load := &fleetv1.Load{Requests: n.meter.RequestsInFlight(), Tunnels: uint64(n.tunnels.Len())}
	load.NoRoom = load.Tunnels > 0 && n.draining.Load() && n.peerCapacity != nil && n.peerCapacity() <= 0
	return load
}

// loggedPeerCapacity wraps Options.PeerCapacity to log a warning once per drain when the other nodes run out of
// capacity.
func (n *Node) loggedPeerCapacity() func() int {
	if n.peerCapacity == nil {
		return nil
	}
	var warn sync.Once
	return func() int {
		capacity := n.peerCapacity()
		if capacity <= 0 {
			warn.Do(func() {
				n.logger.Warn("other nodes are at capacity; "+
					"keeping tunnels open until capacity is available or the drain ends",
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

// AtConnectionLimit returns the connection limit if that limit made a client wait in the last ten seconds, and 0
// otherwise.
func (n *Node) AtConnectionLimit() (limit int) {
	if n.live.Load() != nil && n.limit.Reached() {
		return n.limit.Max()
	}
	return 0
}

// goAway sends GOAWAY on all listeners. g may be nil. The caller holds Node.mu, and Draining is already true.
func (g *Generation) goAway() {
	if g == nil {
		return
	}
	for _, s := range g.services {
		s.port.GoAway()
		if s.http3 != nil {
			s.http3.GoAway()
		}
	}
}
