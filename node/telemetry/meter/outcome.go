package meter

import (
	"hash/maphash"
	"math/bits"
	"sync/atomic"
	"time"
)

// Outcome is the result of a request as its client sees it. The control plane judges changes by it.
type Outcome uint8

// Outcomes. See the message Outcomes in fleet.proto.
const (
	Success Outcome = iota
	Redirected
	Rejected
	Unanswered
	Failed
	numOutcomes
)

// Outcomes holds counters by outcome.
type Outcomes struct {
	Count [numOutcomes]uint64
	// Known counts the subset of Count that [Paths.Observe] has reported.
	Known [numOutcomes]uint64
	// Denied counts the subset of Count that an access rule or a rate limit has caused.
	Denied uint64
	// Silent counts the successful TCP connections that ended without a reply.
	Silent uint64
	// Waiting is the number of requests that are waiting for a backend's response headers.
	Waiting int64
	// ActiveSeconds is the number of seconds with a success.
	ActiveSeconds uint64
	// Buckets counts the successes that came from a backend by duration.
	Buckets [len(bounds) + 1]uint64
}

// outcomeCounters is the part of shardCounters that is not exported as metrics. It fills four cache
// lines.
type outcomeCounters struct {
	waiting   atomic.Int64
	others    [numOutcomes]atomic.Uint64 // all but the successes in forwarded
	known     [numOutcomes]atomic.Uint64
	forwarded [len(bounds) + 1]atomic.Uint64
	denied    atomic.Uint64
	_         [4]uint64
}

// AddWaiting adds delta to the number of requests that are waiting for a backend's response headers.
func (r *Route) AddWaiting(shard uint32, delta int64) {
	r.shardCounters(shard).outcomes.waiting.Add(delta)
}

// Succeeded counts a success that began at a time. took is negative unless a backend responded.
func (r *Route) Succeeded(shard uint32, at time.Time, took time.Duration) {
	if c := &r.shardCounters(shard).outcomes; took < 0 {
		c.others[Success].Add(1)
	} else {
		c.forwarded[bucket(took)].Add(1)
	}

	all, second := r.counters.Load(), at.Unix()
	if last := all.lastSuccess.Load(); second > last && all.lastSuccess.CompareAndSwap(last, second) {
		all.activeSeconds.Add(1)
	}
}

// Unsuccessful counts another outcome than Success. known is set if the request was expected to succeed.
func (r *Route) Unsuccessful(shard uint32, o Outcome, known bool) {
	c := &r.shardCounters(shard).outcomes
	c.others[o].Add(1)
	if known {
		c.known[o].Add(1)
	}
}

// Denied counts an outcome that an access rule or a rate limit has caused.
func (r *Route) Denied(shard uint32, o Outcome) {
	r.Unsuccessful(shard, o, false)
	r.shardCounters(shard).outcomes.denied.Add(1)
}

// EndedSilently counts a successful TCP connection that has ended without a reply.
func (r *Route) EndedSilently() { r.ensure(0).silent.Add(1) }

func (r *Route) outcomes() Outcomes {
	all := r.counters.Load()
	o := Outcomes{Silent: all.silent.Load(), ActiveSeconds: all.activeSeconds.Load()}
	for i := range all.shards {
		if c := all.shards[i].Load(); c != nil {
			o.Waiting += c.outcomes.waiting.Load()
			o.Denied += c.outcomes.denied.Load()
			addEach(o.Count[:], c.outcomes.others[:])
			addEach(o.Known[:], c.outcomes.known[:])
			addEach(o.Buckets[:], c.outcomes.forwarded[:])
		}
	}

	for _, n := range o.Buckets {
		o.Count[Success] += n
	}
	return o
}

func (o *Outcomes) add(more *Outcomes) {
	for i := range o.Count {
		o.Count[i] += more.Count[i]
		o.Known[i] += more.Known[i]
	}
	for i, n := range more.Buckets {
		o.Buckets[i] += n
	}
	o.Denied += more.Denied
	o.Silent += more.Silent
	o.Waiting += more.Waiting
}

// Paths remembers which paths have succeeded, to tell a broken site from a scanner. It stores only
// hashes, and a later path may displace an earlier one. The zero value is ready to use. It is safe for
// concurrent use; a lost update is harmless.
type Paths struct {
	slots   [1 << 16]atomic.Uint32    // the upper bits of a key, and the flags below
	changed atomic.Pointer[time.Time] // when the config last changed
}

// A path may redirect or reject some clients, and succeed for others. Such an outcome is first seen,
// and becomes usual with the path's next success under the same config.
const (
	usualRedirect = 1 << iota
	usualRejection
	seenRedirect
	seenRejection
	occupied

	seenFlags = seenRedirect | seenRejection
	pathFlags = occupied - 1
)

var pathSeed = maphash.MakeSeed()

// PathKey identifies the requests that are expected to have the same outcome. kind distinguishes, for
// example, their methods.
func PathKey(kind uint8, host, path []byte) uint64 {
	return bits.RotateLeft64(maphash.Bytes(pathSeed, host), int(kind%63)+1) ^ maphash.Bytes(pathSeed, path)
}

// Observe records an outcome, and reports whether it is unusual for a path that has succeeded. With
// trial, it makes no outcome usual.
func (p *Paths) Observe(key uint64, o Outcome, trial bool) (unusual bool) {
	slot, tag := &p.slots[key%uint64(len(p.slots))], uint32(key>>32)&^pathFlags|occupied
	old := slot.Load()
	next, known := old, old&^pathFlags == tag

	switch {
	case !known && o == Success:
		next = tag
	case !known && o == Redirected && !trial:
		next = tag | usualRedirect
	case !known:
	case o == Success && trial:
	case o == Success:
		next = old&^seenFlags | old&seenFlags>>2
	case o == Redirected, o == Rejected:
		flag := uint32(usualRedirect) << (o - Redirected)
		if unusual = old&flag == 0; unusual && !trial {
			next |= flag << 2
		}
	default:
		unusual = true
	}

	if next != old {
		slot.Store(next)
	}
	return unusual
}

// ConfigChanged keeps the outcomes of the previous config from becoming usual.
func (p *Paths) ConfigChanged() {
	p.changed.Store(new(time.Now()))
	for i := range p.slots {
		if p.slots[i].Load()&seenFlags != 0 {
			p.slots[i].And(^uint32(seenFlags))
		}
	}
}

// IsOutdated reports whether a request that began at a time was served by an earlier config.
func (p *Paths) IsOutdated(began time.Time) bool {
	changed := p.changed.Load()
	return changed != nil && began.Before(*changed)
}
