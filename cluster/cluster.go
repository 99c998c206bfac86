// Package cluster implements cluster membership. It finds the other members, publishes the release that this
// process serves, and lists all members with their states.
//
// The package decides which members to join and when, and remembers peers across restarts; package gossip
// implements the protocol. Members need the gossip key and a voucher from the control plane. Their reports
// are used only for display and as hints.
//
// Call [New] and [Cluster.Start], then any other methods, and finally [Cluster.Stop].
package cluster

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"

	"github.com/pyserve/pyserve/cluster/gossip"
	"github.com/pyserve/pyserve/cluster/state"
)

// Types re-exported from package state.
type (
	Role     = state.Role
	Facts    = state.Facts
	Member   = state.Member
	Liveness = state.Liveness
	Capacity = state.Capacity
)

// Member roles.
const (
	RoleNode    = state.RoleNode
	RoleControl = state.RoleControl
)

// Cluster is this process's membership in the cluster. It is safe for concurrent use.
type Cluster struct {
	options Options
	changed chan struct{}
	// rejoinNow and announceNow wake rejoinLoop and announceLoop.
	rejoinNow   chan struct{}
	announceNow chan struct{}
	// cancel stops the background loops, and the loops WaitGroup tracks their goroutines. Only Start and Stop
	// use these fields.
	cancel context.CancelFunc
	loops  sync.WaitGroup
	// starting tracks the startLater goroutine.
	starting sync.WaitGroup

	// lifecycle serializes Start and Stop. Lock order: lifecycle, then mu.
	lifecycle sync.Mutex
	stopped   bool

	// mu guards the fields below. Never call package gossip while holding it.
	mu     sync.Mutex
	gossip *gossip.Gossip // nil until started
	later  string         // unresolved advertise address, while startLater runs
	facts  Facts
	// seeds is set by SetSeeds and supplements Options.Seeds.
	seeds []string
	keys  [][]byte
	// voucher is the current voucher, and sequence is the latest metadata's sequence number.
	voucher  []byte
	sequence uint64
	// sendsFields is set while all other members support metadata layout 2.
	sendsFields bool
	roster      *state.Roster
	peers       *peerList
	unreachable []string // see probeLoop

	messages *messageLog
	verifier *verifier
}

// New validates the options and returns a Cluster. Errors name the invalid option.
func New(options Options) (*Cluster, error) {
	if err := options.validate(); err != nil {
		return nil, fmt.Errorf("cluster: %w", err)
	}
	options.Logger = cmp.Or(options.Logger, slog.New(slog.DiscardHandler))
	options.RejoinInterval = cmp.Or(options.RejoinInterval, defaultRejoinInterval)
	return &Cluster{
		options:     options,
		changed:     make(chan struct{}, 1),
		rejoinNow:   make(chan struct{}, 1),
		announceNow: make(chan struct{}, 1),
		roster:      state.NewRoster(goneRetention, maxGone),
		peers:       newPeerList(),
		messages:    newMessageLog(),
		verifier:    newVerifier(options.Issuers, options.ClusterID),
		voucher:     bytes.Clone(options.Voucher),
		keys:        options.Keys,
	}, nil
}

// run starts the background loops.
func (c *Cluster) run(ctx context.Context, g *gossip.Gossip) {
	peers := c.loadPeers()
	c.mu.Lock()
	c.gossip, c.peers = g, peers
	c.mu.Unlock()
	c.updateMembers(g)

	c.loops.Go(func() { c.watchMembers(ctx, g) })
	c.loops.Go(func() { c.announceLoop(ctx, g) })
	c.loops.Go(func() { c.savePeersLoop(ctx) })
	if c.options.ProbeMembers {
		c.loops.Go(func() { c.probeLoop(ctx, g) })
	}
	c.loops.Go(func() { c.rejoinLoop(ctx, g, rand.New(rand.NewPCG(rand.Uint64(), rand.Uint64()))) })
}

// Stop notifies the other members, closes the sockets and waits for all goroutines. It returns an error if no
// member could be notified within four seconds or before ctx was done, but always cleans up. It is a no-op
// before Start and after a previous Stop.
func (c *Cluster) Stop(ctx context.Context) error {
	c.lifecycle.Lock()
	defer c.lifecycle.Unlock()
	if c.stopped || c.cancel == nil {
		c.stopped = true
		c.loops.Wait() // loops may still be running after Abandon
		return nil
	}
	c.stopped = true
	if !c.endStart() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, leaveTimeout)
	defer cancel()
	// memberlist does not distinguish a graceful leave from a failure, so set Leaving in this member's last
	// announcement.
	facts := c.currentFacts()
	facts.Leaving = true
	err := errors.Join(c.leave(ctx, facts), c.gossip.Shutdown())
	c.loops.Wait()
	c.savePeers()
	return err
}

// Abandon closes the sockets without notifying the other members, so that a new process can take over. The
// handover goes unnoticed if the new process starts on the same address within a second, so unlike Stop,
// Abandon does not wait for calls in progress.
func (c *Cluster) Abandon() error {
	c.lifecycle.Lock()
	defer c.lifecycle.Unlock()
	if c.stopped || c.cancel == nil {
		return nil
	}
	c.stopped = true
	if !c.endStart() {
		return nil
	}
	return c.gossip.Shutdown()
}

func (c *Cluster) leave(ctx context.Context, facts Facts) error {
	metadata, err := c.metadata(facts, c.gossip.AddrPort())
	if err != nil {
		return err
	}
	return c.gossip.Leave(ctx, metadata)
}

// Address returns the advertised host:port, or "" before Start. The host is a name until it has been resolved.
func (c *Cluster) Address() string {
	c.mu.Lock()
	g, later := c.gossip, c.later
	c.mu.Unlock()
	if g != nil {
		return g.Address()
	}
	return later
}

func (c *Cluster) started() *gossip.Gossip {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.gossip
}

// SetSeeds sets the seeds learned from the control plane, in addition to Options.Seeds. A member without
// peers tries them immediately. Invalid addresses are logged and skipped.
func (c *Cluster) SetSeeds(seeds []string) {
	var valid []string
	for _, seed := range seeds {
		if err := validateHostPort(seed); err != nil {
			c.options.Logger.Warn("ignoring an invalid seed address from the control node", "seed", seed, "reason", err)
			continue
		}
		valid = append(valid, seed)
	}
	c.mu.Lock()
	c.seeds = valid
	g := c.gossip
	c.mu.Unlock()
	if g != nil && g.Alone() {
		wake(c.rejoinNow)
	}
}

// Update replaces the Facts that this member announces. It does not block. Updates are coalesced and sent about
// twice a second.
func (c *Cluster) Update(facts Facts) {
	c.mu.Lock()
	same := c.facts == facts
	c.facts = facts
	c.mu.Unlock()
	if !same {
		wake(c.announceNow)
	}
}

func (c *Cluster) currentFacts() Facts {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.facts
}

// Members returns a copy of the member list, sorted by name. It includes this member, and members that died
// or left within the last hour.
func (c *Cluster) Members() []Member {
	c.mu.Lock()
	members := c.roster.Members()
	c.mu.Unlock()
	for i, m := range members {
		// memberlist ignores a control node's new address while it still considers the old one alive.
		if endpoint := c.verifier.endpoint(Origin{Role: m.Role, Name: m.Name}); endpoint != "" {
			members[i].Facts.Endpoint = endpoint
		}
	}
	return members
}

// Changed signals changes to Members. Signals are coalesced, and only one goroutine may receive them.
func (c *Cluster) Changed() <-chan struct{} { return c.changed }

// wake signals a channel of capacity 1 without blocking.
func wake(ch chan struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}

// announceLoop announces this member's facts whenever they change.
func (c *Cluster) announceLoop(ctx context.Context, g *gossip.Gossip) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.announceNow:
			metadata, err := c.metadata(c.currentFacts(), g.AddrPort())
			if err == nil {
				err = g.Announce(ctx, metadata)
			}
			if err != nil && ctx.Err() == nil {
				c.options.Logger.Error("cannot announce this member's state", "error", err)
			}
		}
	}
}

func (c *Cluster) aliveAddresses() []string {
	var addresses []string
	for _, m := range c.Members() {
		if !m.State.Gone() {
			addresses = append(addresses, m.Address)
		}
	}
	return addresses
}
