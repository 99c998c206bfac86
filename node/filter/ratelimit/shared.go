package ratelimit

import (
	"time"
)

// sharedKeys is the maximum number of keys that a node tracks per cluster-wide rate limit. It applies separately
// to the Allocator and the Quotas.
const sharedKeys = 1 << 16

// Shared is one node's side of a cluster-wide rate limit. It spends quota (Quotas), and allocates the quota of the
// keys that the node owns (Allocator).
type Shared struct {
	*Quotas
	*Allocator
	id uint64
}

// NewShared returns this node's state for a cluster-wide rate limit, with an initial node count of 1. id
// identifies the limit and is the same on every node.
func NewShared(id uint64, r Rate) *Shared {
	s := &Shared{Quotas: NewQuotas(r, sharedKeys), Allocator: NewAllocator(r, sharedKeys), id: id}
	s.nodes.Store(1)
	return s
}

// ID returns the ID passed to NewShared.
func (s *Shared) ID() uint64 { return s.id }

// SetNodes sets the number of nodes that share the rate, including this one.
func (s *Shared) SetNodes(n int) { s.nodes.Store(int32(n)) }

// Allow calls Quotas.Allow with the node count set by SetNodes.
func (s *Shared) Allow(key uint64, now time.Duration) (Result, bool) {
	return s.Quotas.Allow(key, int(s.nodes.Load()), now)
}

// Requests calls Quotas.Requests with the node count set by SetNodes.
func (s *Shared) Requests(now time.Duration, requests []QuotaRequest) []QuotaRequest {
	return s.Quotas.Requests(int(s.nodes.Load()), now, requests)
}

// Tidy frees the memory of idle keys.
func (s *Shared) Tidy(now time.Duration) {
	s.Quotas.Tidy(now)
	s.Allocator.Tidy(now)
}
