package control

import (
	"crypto"

	"github.com/pyserve/pyserve/control/access/identity"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// GossipIdentity is what this control needs to join gossip.
type GossipIdentity struct {
	ClusterID string
	// Keys decrypt; the first one also encrypts.
	Keys [][]byte
	// Signer is a new key for each call. Voucher proves that it is this control's.
	Signer  crypto.Signer
	Voucher []byte
	// Issuers verify the vouchers of other members.
	Issuers [][]byte
}

// Gossip returns the identity for this control's gossip.
func (c *Control) Gossip() (GossipIdentity, error) {
	signer, err := identity.NewGossipKey()
	if err != nil {
		return GossipIdentity{}, err
	}
	issuers, voucher, err := c.ReleaseKeys.IssueVoucher(signer.Public())
	return GossipIdentity{
		ClusterID: c.ca.ClusterID(), Keys: c.ca.GossipKeys(), Signer: signer, Voucher: voucher, Issuers: issuers,
	}, err
}

// maxSeeds bounds the gossip seeds that a node receives. With a single seed, a large cluster converges slowly.
const maxSeeds = 5

// welcome returns the first message to a node.
func (c *Control) welcome() *fleetv1.Welcome {
	m := &fleetv1.Welcome{
		ControlName: c.options.Name, GossipKeys: c.fleet.GossipKeys(), ReleaseKeys: c.fleet.ReleaseKeys(), Controls: c.Leadership.Endpoints(),
	}
	if c.options.GossipAddress != nil {
		if own := c.options.GossipAddress(); own != "" {
			m.GossipSeeds = append(m.GossipSeeds, own)
		}
	}
	m.GossipSeeds = append(m.GossipSeeds, c.Leadership.GossipSeeds()...)
	if c.options.Members == nil {
		return m
	}
	for _, member := range c.options.Members() {
		if member.State == "alive" && len(m.GossipSeeds) < maxSeeds {
			m.GossipSeeds = append(m.GossipSeeds, member.Address)
		}
	}
	return m
}
