package selection

import (
	"math/bits"
	"sync/atomic"

	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/upstream/balance"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// split distributes a route's requests among pools by weight.
type split struct {
	parts      []part
	selections atomic.Uint64
}

type part struct {
	pool   *upstream.Pool
	weight uint32
	counts *PartCounts
}

// PartCounts are the completed requests of a part by the first digit of their status; index 0 counts those without a status.
type PartCounts [6]atomic.Uint64

// Split distributes the route's requests among pools, one for each part. Call it before the route has a request.
func (p *Policy) Split(parts []*resourcev1.Part, pools []*upstream.Pool) {
	p.split = &split{parts: make([]part, len(parts))}
	if p.sticky != nil {
		p.sticky.pools = pools
	}
	for i, one := range parts {
		p.split.parts[i] = part{pool: pools[i], weight: one.GetWeight(), counts: new(PartCounts)}
	}
}

// inherit continues the counters of before. Either may be nil.
func (s *split) inherit(before *split) {
	if s == nil || before == nil {
		return
	}
	s.selections.Store(before.selections.Load())
	for i := range min(len(s.parts), len(before.parts)) {
		s.parts[i].counts = before.parts[i].counts
	}
}

// EachPool yields the route's pools. The number of a part begins at 1; without a split it is 0.
func (p *Policy) EachPool(yield func(part int, pool *upstream.Pool) bool) {
	if p.split == nil {
		yield(0, p.pool)
		return
	}
	for i := range p.split.parts {
		if !yield(i+1, p.split.parts[i].pool) {
			return
		}
	}
}

// EachPart yields the counters of each part of a split by its number, from 1.
func (p *Policy) EachPart(yield func(number int, counts *PartCounts) bool) {
	if p.split == nil {
		return
	}
	for i, one := range p.split.parts {
		if !yield(i+1, one.counts) {
			return
		}
	}
}

// Weights returns the weights of the parts of a split; nil: there is none.
func (p *Policy) Weights() (weights []uint32) {
	if p.split != nil {
		for _, one := range p.split.parts {
			weights = append(weights, one.weight)
		}
	}
	return weights
}

const (
	// golden is 2^64 divided by the golden ratio. However many multiples of it there are, they are spread evenly modulo 2^64, so
	// that a part with a twentieth of the weight gets about every twentieth request.
	golden = 0x9E3779B97F4A7C15
	// partRehash makes the part independent of the backend within it: pools rehash by small numbers.
	partRehash = 1 << 20
)

// point returns the place of a request between 0 and 2^64: by its hash, or by its number if the route has no hash.
func (p *Policy) point(hash, number uint64) uint64 {
	if p.hash != nil {
		return balance.Rehash(hash, partRehash)
	}
	return number * golden
}

// partAt returns the part at a point; nil: no part has a weight. If that part has no healthy backend, the other parts share its
// requests, and keep their own: their clients do not move. Unhealthy backends are used if no part has a healthy one.
func (s *split) partAt(point uint64) *part {
	p := s.at(point, nil)
	if p == nil || p.pool.HasHealthy() {
		return p
	}
	if other := s.at(balance.Rehash(point, 1), (*upstream.Pool).HasHealthy); other != nil {
		return other
	}
	if p.pool.HasEligible() {
		return p
	}
	if other := s.at(balance.Rehash(point, 1), (*upstream.Pool).HasEligible); other != nil {
		return other
	}
	return p
}

// healthyElsewhere reports whether p has no healthy backend, but another part has.
func (s *split) healthyElsewhere(p *upstream.Pool) bool {
	return s != nil && !p.HasHealthy() && s.at(0, (*upstream.Pool).HasHealthy) != nil
}

// at divides the range of points by the weights of the parts whose pool is usable; nil: of all parts.
func (s *split) at(point uint64, usable func(*upstream.Pool) bool) *part {
	var total uint64
	counts := func(p *part) bool { return p.weight > 0 && (usable == nil || usable(p.pool)) }
	for i := range s.parts {
		if p := &s.parts[i]; counts(p) {
			total += uint64(p.weight)
		}
	}
	offset, _ := bits.Mul64(point, total)
	var last *part
	for i := range s.parts {
		p := &s.parts[i]
		if !counts(p) {
			continue
		}
		if last = p; offset < uint64(p.weight) {
			return p
		}
		offset -= uint64(p.weight)
	}
	return last // a backend has become unhealthy since the sum was made
}

func (p *part) count(status int) {
	class := status / 100
	if uint(class) >= uint(len(p.counts)) {
		class = 0
	}
	p.counts[class].Add(1)
}
