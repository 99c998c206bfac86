package gossip

import (
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/memberlist"
)

// delegate implements memberlist's callbacks. Most run under memberlist's lock, so they must not block, log
// or call memberlist. All fields are set before memberlist starts.
type delegate struct {
	self      string
	accept    func(name string, address netip.AddrPort, metadata []byte) error
	metadata  atomic.Value // []byte, at most MaxMetadata bytes, immutable
	changed   chan struct{}
	conflicts chan Conflict
	state     func() []byte
	inbox     *inbox
	outbox    *outbox

	// mu guards members. Lock order: memberlist's own lock, then mu.
	mu      sync.Mutex
	members map[string]*record
}

// record is an immutable copy of memberlist's latest report on a member.
type record struct {
	name, address string
	metadata      []byte
	gone          bool
}

var (
	_ memberlist.Delegate         = (*delegate)(nil)
	_ memberlist.EventDelegate    = (*delegate)(nil)
	_ memberlist.ConflictDelegate = (*delegate)(nil)
	_ memberlist.AliveDelegate    = (*delegate)(nil)
)

func newDelegate(o Options) *delegate {
	return &delegate{
		self:      o.Name,
		accept:    o.Accept,
		changed:   make(chan struct{}, 1),
		conflicts: make(chan Conflict, 16),
		state:     o.State,
		inbox:     newInbox(),
		outbox:    newOutbox(),
		members:   make(map[string]*record),
	}
}

func (d *delegate) records() []*record {
	d.mu.Lock()
	defer d.mu.Unlock()
	records := make([]*record, 0, len(d.members))
	for _, r := range d.members {
		records = append(records, r)
	}
	return records
}

// forget removes a departed member's record, unless the member has returned.
func (d *delegate) forget(r *record) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.members[r.name] == r {
		delete(d.members, r.name)
	}
}

// update stores a copy of n, because memberlist later modifies it.
func (d *delegate) update(n *memberlist.Node, gone bool) {
	r := &record{name: n.Name, address: n.Address(), metadata: slices.Clone(n.Meta), gone: gone}
	d.mu.Lock()
	d.members[n.Name] = r
	d.mu.Unlock()
	select {
	case d.changed <- struct{}{}:
	default:
	}
}

// NotifyJoin implements memberlist.EventDelegate.
func (d *delegate) NotifyJoin(n *memberlist.Node) { d.update(n, false) }

// NotifyUpdate implements memberlist.EventDelegate.
func (d *delegate) NotifyUpdate(n *memberlist.Node) { d.update(n, false) }

// NotifyLeave implements memberlist.EventDelegate. It is called for members that left and for members that died.
func (d *delegate) NotifyLeave(n *memberlist.Node) { d.update(n, true) }

// NotifyConflict implements memberlist.ConflictDelegate. It is called for every packet that reveals a member
// name conflict.
func (d *delegate) NotifyConflict(existing, other *memberlist.Node) {
	select {
	case d.conflicts <- Conflict{Name: existing.Name, Holder: existing.Address(), Claimant: other.Address()}:
	default:
	}
}

// NotifyAlive implements memberlist.AliveDelegate. It rejects invalid or hostile members: memberlist itself
// accepts names, addresses and metadata of any size.
func (d *delegate) NotifyAlive(n *memberlist.Node) error {
	if n.Name == d.self {
		return nil
	}
	if len(n.Meta) > MaxMetadata {
		return fmt.Errorf("metadata too large: %d bytes (limit %d)", len(n.Meta), MaxMetadata)
	}
	addr, ok := netip.AddrFromSlice(n.Addr)
	if !ok {
		return fmt.Errorf("invalid address length: %d bytes", len(n.Addr))
	}
	if d.accept == nil {
		return nil
	}
	return d.accept(n.Name, netip.AddrPortFrom(addr.Unmap(), n.Port), slices.Clone(n.Meta))
}

// NodeMeta implements memberlist.Delegate.
func (d *delegate) NodeMeta(int) []byte { return slices.Clone(d.metadata.Load().([]byte)) }

// NotifyMsg implements memberlist.Delegate.
func (d *delegate) NotifyMsg(message []byte) { d.inbox.putMessage(message) }

// GetBroadcasts implements memberlist.Delegate.
func (d *delegate) GetBroadcasts(overhead, limit int) [][]byte {
	return d.outbox.take(overhead, limit)
}

// memberCount returns the number of live members, including this one.
func (d *delegate) memberCount() (n int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, r := range d.members {
		if !r.gone {
			n++
		}
	}
	return n
}

// LocalState implements memberlist.Delegate. memberlist does not hold its lock here.
func (d *delegate) LocalState(bool) []byte {
	if d.state == nil {
		return nil
	}
	state := d.state()
	if len(state) > MaxState {
		d.inbox.count(func(drops *Drops) { drops.Unsent++ })
		return nil
	}
	return state
}

// MergeRemoteState implements memberlist.Delegate.
func (d *delegate) MergeRemoteState(state []byte, _ bool) { d.inbox.putState(state) }
