package main

import (
	"errors"
	"sync"
	"sync/atomic"

	"github.com/pyserve/pyserve/cluster"
	"github.com/pyserve/pyserve/control"
)

// controlGossip connects a control node to gossip, which starts later because it needs the control node's
// keys. Until connect is called, it buffers keys and seeds and reports no members.
type controlGossip struct {
	cluster atomic.Pointer[cluster.Cluster]

	// mu guards the fields below. It is held while they are passed to gossip, so that updates arrive in
	// order.
	mu    sync.Mutex
	keys  [][]byte
	seeds []string
	// issuers and voucher are nil unless setIssuers was called.
	issuers [][]byte
	voucher []byte
}

// connect attaches the gossip cluster c and applies the updates that were buffered before gossip started.
func (g *controlGossip) connect(c *cluster.Cluster) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.cluster.Store(c)
	if g.seeds != nil {
		c.SetSeeds(g.seeds)
	}
	if g.issuers != nil {
		if err := errors.Join(c.SetIssuers(g.issuers), c.SetVoucher(g.voucher)); err != nil {
			return err
		}
	}
	return c.SetKeys(g.keys)
}

func (g *controlGossip) setIssuers(issuers [][]byte, voucher []byte) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.issuers, g.voucher = issuers, voucher
	if c := g.cluster.Load(); c != nil {
		return errors.Join(c.SetIssuers(issuers), c.SetVoucher(voucher))
	}
	return nil
}

func (g *controlGossip) setKeys(keys [][]byte) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.keys = keys
	if c := g.cluster.Load(); c != nil {
		return c.SetKeys(keys)
	}
	return nil
}

func (g *controlGossip) setSeeds(addresses []string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.seeds = addresses
	if c := g.cluster.Load(); c != nil {
		c.SetSeeds(addresses)
	}
}

// address returns the advertised gossip address, or "" if gossip has not started.
func (g *controlGossip) address() string {
	if c := g.cluster.Load(); c != nil {
		return c.Address()
	}
	return ""
}

// members returns the gossip members that have the given role.
func (g *controlGossip) members(role cluster.Role) []control.Member {
	c := g.cluster.Load()
	if c == nil {
		return nil
	}
	var out []control.Member
	for _, m := range c.Members() {
		if m.Role == role {
			out = append(out, control.Member{
				Name: m.Name, Address: m.Address, State: m.State.String(), Endpoint: m.Facts.Endpoint,
			})
		}
	}
	return out
}
